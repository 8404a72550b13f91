//! Handlers in the transaction of their completion.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;

use super::{
    claims::complete_claims,
    completion::{Completion, events},
    connection::{
        call::within,
        link::answering,
        work::{Fence, begin, begin_marked, check_depth, take_mark},
    },
    dialect::Family,
    driver::{Driver, Role, Session},
    ignored,
    release::resume_lanes_of_work,
    reused_ids::{after_collision, renumber_archived},
    snapshots::unchecked,
    statements::{Statements, Unchecked, list, safe},
};
use crate::{
    handler::{FailureKind, HandlerError, TransactionalBatchCall, guarded},
    model::{instance::InstanceId, record::RecordId},
    store::{
        ENDED, ErrorClass, FenceRow, NESTED, OTHER_SERVER, StoreError, StoreSettings, Transacted,
        TransactionalRun, Work,
    },
    support::naming::with_names,
    telemetry::trace::traced,
};

/// What refuses the completions of a stale instance.
#[derive(Clone, Copy)]
enum Right {
    /// The counter of a fence row.
    Fence(FenceRow),
    /// The tokens of the claims of this owner.
    Claims(FenceRow),
}

/// Runs a transactional handler on connections from the pool of the user.
pub(crate) struct SqlTransactional<D: Driver> {
    pool: D::Pool,
    settings: StoreSettings,
    sql: Arc<Statements>,
    unchecked: Unchecked,
    /// Whether the server may keep named statements of the pool's connections.
    named: bool,
    completion: Completion,
    call: Arc<dyn TransactionalBatchCall<D>>,
}

impl<D: Driver> SqlTransactional<D> {
    pub(crate) fn new(
        pool: D::Pool,
        settings: StoreSettings,
        call: Arc<dyn TransactionalBatchCall<D>>,
    ) -> Self {
        let sql = Arc::new(Statements::render(&D::DIALECT, D::FAMILY, &settings.tables));
        let completion = Completion::new::<D>(Arc::clone(&sql), settings.completed);
        let named = D::may_name(&pool);
        Self { pool, settings, sql, unchecked: Unchecked::new(), named, completion, call }
    }

    async fn open(&self) -> Result<D::Lent, StoreError> {
        within::<D, _>("begin", self.settings.call_timeout, async {
            let mut conn = D::lend(&self.pool).await?;
            begin_marked::<D>(&mut conn).await?;
            Ok(conn)
        })
        .await
    }

    /// Rolls back, and returns the connection to the pool if it is clean and its server still accepts writes.
    async fn take_back(&self, mut conn: D::Lent) -> Result<(), StoreError> {
        within::<D, _>("transaction", self.settings.call_timeout, async {
            // If the handler has left an inner transaction open, the rollback would end only that one: the
            // connection is closed.
            if D::depth(&mut conn).await? == 1 {
                D::roll_back_work(&mut conn).await?;
                self.probe(&mut conn).await?;
                D::return_connection(conn);
            }
            Ok(())
        })
        .await
    }

    /// Fails unless the server accepts writes. A demoted primary keeps its connections open and answers pings.
    async fn probe(&self, conn: &mut D::Connection) -> Result<(), sqlx::Error> {
        if D::FAMILY == Family::Sqlite {
            return Ok(());
        }
        let probe = format!("{}; {}; ROLLBACK", D::DIALECT.begin, self.sql.probe_primary);
        D::script(conn, safe(&probe.into())).await
    }

    /// The outcome of a call that lost its connection or timed out. A handler can cause either by itself, so the
    /// attempt counts unless a new connection shows an outage or a failover.
    async fn interrupted(&self, right: Right, error: HandlerError) -> Transacted {
        if D::FAMILY == Family::Sqlite {
            return Transacted::Failed(error);
        }
        let session = Session { role: Role::Plain, timeout: self.settings.call_timeout, async_commit: false };
        let probed = within::<D, _>("transaction", session.timeout, async {
            let mut conn = D::open_session(&self.pool, session).await?;
            let (Right::Fence(joined) | Right::Claims(joined)) = right;
            if answering::<D>(&mut conn).await? != joined.server {
                return Err(sqlx::Error::Io(std::io::Error::other(OTHER_SERVER)));
            }
            self.probe(&mut conn).await?;
            drop(D::close(conn).await);
            Ok(())
        });
        match probed.await {
            Err(outage) if matches!(outage.class, ErrorClass::Reconnect | ErrorClass::WrongNode) => {
                Transacted::Aborted(outage)
            }
            _ => Transacted::Failed(error),
        }
    }

    /// Writes the fence row and the completions, directly before the commit so that the fence row is locked
    /// briefly.
    async fn complete(
        &self,
        conn: &mut D::Connection,
        fence: FenceRow,
        work: &Work<'_>,
    ) -> Result<Fence, sqlx::Error> {
        let moved = self.completion.write::<D>(conn, fence, work.records).await?;
        if moved == Fence::Moved {
            let sql = unchecked::<D>(conn, &self.sql, &self.unchecked).await?;
            resume_lanes_of_work::<D>(conn, sql, &work.stopping.iter().copied().collect()).await?;
        }
        Ok(moved)
    }

    /// Writes the completions of claims, if each record is still claimed under its token.
    async fn complete_claims(
        &self,
        conn: &mut D::Connection,
        owner: InstanceId,
        work: &Work<'_>,
    ) -> Result<Fence, sqlx::Error> {
        if let Some(problem) = check_depth::<D>(conn).await? {
            return Ok(problem);
        }
        if let Some(problem) = take_mark::<D>(conn).await? {
            return Ok(problem);
        }
        let mut ids: BTreeMap<i64, Vec<RecordId>> = BTreeMap::new();
        for record in work.records {
            ids.entry(record.delivery.generation.0).or_default().push(record.delivery.id);
        }
        let sql = unchecked::<D>(conn, &self.sql, &self.unchecked).await?;
        let completed = complete_claims::<D>(
            conn,
            sql,
            self.settings.completed,
            owner,
            &ids,
            Some(&events(work.records)),
        )
        .await?;
        if (completed as usize) < work.records.len() && D::FAMILY != Family::MySql {
            let deliveries = work.records.iter().map(|record| &record.delivery);
            let claims = deliveries.map(|of| (of.id, of.generation.0, Some(of.event_id))).collect();
            ignored::check_claims::<D>(conn, &self.sql, owner, claims).await?;
        }
        Ok(if completed as usize == work.records.len() { Fence::Moved } else { Fence::Lost })
    }

    /// Frees the ids of these records in the archive, if they are the cause of the error.
    async fn free_archive(&self, error: StoreError, work: &Work<'_>) -> StoreError {
        let ids = list(work.records.iter().map(|record| record.delivery.id));
        after_collision::<D>(&self.settings, error, async {
            let mut conn = D::lend(&self.pool).await?;
            begin::<D>(&mut conn).await?;
            let moved = renumber_archived::<D>(&mut conn, &self.sql, ids).await?;
            D::commit_work(&mut conn).await?;
            D::return_connection(conn);
            Ok(moved)
        })
        .await
    }
}

#[async_trait]
impl<D: Driver> TransactionalRun for SqlTransactional<D> {
    async fn run(&self, fence: FenceRow, work: &Work<'_>) -> Transacted {
        self.run_under(Right::Fence(fence), work).await
    }

    async fn run_claimed(&self, owner: FenceRow, work: &Work<'_>) -> Transacted {
        self.run_under(Right::Claims(owner), work).await
    }
}

impl<D: Driver> SqlTransactional<D> {
    async fn run_under(&self, right: Right, work: &Work<'_>) -> Transacted {
        let Work { records, states, timeout, may_start, .. } = *work;
        let mut conn = match self.open().await {
            Ok(conn) => conn,
            Err(error) => return Transacted::Aborted(error),
        };
        // Until the commit, dropping the connection rolls back the whole transaction.
        if !may_start() {
            drop(self.take_back(conn).await);
            return Transacted::Untried;
        }
        match guarded(timeout, || traced(records, || self.call.call(records, states, &mut conn))).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                // The server is asked, because the handler's error may be plain text or come from another database.
                return match self.take_back(conn).await {
                    Err(demoted) if demoted.class == ErrorClass::WrongNode => Transacted::Aborted(demoted),
                    Err(lost) if lost.class == ErrorClass::Reconnect => self.interrupted(right, error).await,
                    _ => Transacted::Failed(error),
                };
            }
            Err(error) if error.kind() == FailureKind::Timeout => {
                drop(conn);
                return self.interrupted(right, error).await;
            }
            Err(error) => return Transacted::Failed(error),
        }
        let limit = self.settings.call_timeout;
        let completing = with_names(self.named, async {
            match right {
                Right::Fence(fence) => self.complete(&mut conn, fence, work).await,
                Right::Claims(owner) => self.complete_claims(&mut conn, owner.instance, work).await,
            }
        });
        match within::<D, _>("complete", limit, completing).await {
            Ok(Fence::Moved) => {}
            Ok(Fence::Lost) => return Transacted::Fenced,
            Ok(Fence::Ended) => return Transacted::Failed(HandlerError::permanent(ENDED)),
            Ok(Fence::Nested) => return Transacted::Failed(HandlerError::permanent(NESTED)),
            Err(error) => {
                drop(conn);
                return Transacted::Aborted(self.free_archive(error, work).await);
            }
        }
        match within::<D, _>("commit", limit, D::commit_work(&mut conn)).await {
            Ok(()) => {
                D::return_connection(conn);
                Transacted::Committed
            }
            Err(error) => Transacted::Unknown(error),
        }
    }
}
