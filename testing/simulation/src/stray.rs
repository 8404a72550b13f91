//! Transactional handlers that end the transaction of their completion, or begin another one instead.

use keylane::{
    HandlerError,
    memory::{MemoryConnection, MemoryPool, MemoryTransaction},
};
use keylane_checker::What;
use uuid::Uuid;

use crate::{
    fate::Stray,
    node::{Process, lock},
};

/// A transaction of the library that a handler has replaced by another, with its effects.
pub(crate) struct Kept {
    tx: MemoryTransaction,
    effects: Vec<(Uuid, String)>,
}

/// What a handler is about to do to its transaction.
pub(crate) struct Misuse<'a> {
    pub(crate) stray: Stray,
    pub(crate) process: &'a Process,
    /// The effects that it has written so far.
    pub(crate) effects: Vec<(Uuid, String)>,
    pub(crate) has_ended_transaction: &'a mut bool,
}

impl Misuse<'_> {
    pub(crate) async fn in_memory(
        self,
        pool: &MemoryPool,
        conn: &mut MemoryConnection,
    ) -> Result<(), HandlerError> {
        let Self { stray, process, effects, has_ended_transaction } = self;
        if stray == Stray::LeavesOpen {
            std::mem::forget(conn.begin().await);
            process.note(What::Saw { what: "savepoint left open".to_owned() });
            return Ok(());
        }
        let mut tx = pool.begin().await.map_err(HandlerError::new)?;
        std::mem::swap(conn, &mut tx);
        *has_ended_transaction = true;
        process.note(What::Saw { what: "transaction replaced".to_owned() });
        let given = Kept { tx, effects };
        match stray {
            Stray::Commits => given.commit(process).await,
            Stray::Keeps => {
                let before = lock(&process.kept).replace(given);
                if let Some(before) = before {
                    before.commit(process).await;
                }
            }
            Stray::RollsBack | Stray::LeavesOpen => drop(given),
        }
        Ok(())
    }
}

impl Kept {
    async fn commit(self, process: &Process) {
        for (event, handler) in self.effects {
            process.note(What::EffectApart { event, handler });
        }
        // Whether the commit succeeds or not, each of the effects may exist.
        drop(self.tx.commit().await);
    }
}
