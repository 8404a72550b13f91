//! After the faults: the cluster is at rest, and one member leaves, by a shutdown or a crash, and joins
//! again. All bounds in time are judged.

use std::{sync::Arc, time::Duration};

use fastrand::Rng;
use keylane::Outbox;
use keylane_checker::What;

use super::World;
use crate::{
    backend::Backend,
    client::Client,
    node::{Node, Process},
    plan::Plan,
    writer,
};

impl<DB: Backend> World<'_, DB> {
    /// Waits until shares are equal. Then a node leaves and comes back.
    pub(super) fn rest(&mut self) {
        self.shared.recorder.note("world", What::Settling);
        self.shared.rests();
        self.hire_writer(writer::trickle);
        self.pass(self.plan.bounds().settled);
        if self.nodes.len() > 1 {
            let node = self.dice.usize(..self.nodes.len());
            self.go_away(node);
            self.pass(self.plan.bounds().settled);
            self.start(node);
            self.pass(self.plan.bounds().settled);
        }
        self.shared.rested();
    }

    /// Uses every key once more, which shows whether the faults have left anything behind in the processes.
    pub(super) fn revisit_keys(&mut self) {
        self.shared.rests();
        self.hire_writer(writer::revisit);
        while self.shared.is_resting() && !self.shared.recorder.has_failed() {
            self.turns();
        }
    }

    /// Starts a writer of few events.
    fn hire_writer<F>(
        &self,
        write: impl FnOnce(Arc<Process>, Outbox<DB>, DB::Pool, Plan, Rng) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let (world, process) = (&self.shared, Arc::clone(&self.producer.process));
        let dice = |what: &str| Rng::with_seed(world.seed_of(what));
        let client = Client::new(world, self.plan, None, None, dice("the trickler's calls"));
        let (dice, plan) = (dice("the trickler"), self.plan.clone());
        self.producer.spawn(async move {
            let pool = DB::pool(client);
            if let Ok(outbox) = Outbox::builder(pool.clone()).config(plan.config.clone()).build().await {
                write(process, outbox, pool, plan, dice).await;
            }
        });
    }

    /// Ends a node by a shutdown or by a crash.
    fn go_away(&mut self, node: usize) {
        if self.dice.bool() {
            let Some(crashed) = self.nodes[node].take() else { return };
            let (fault, instance) = ("crash".to_owned(), Some(crashed.process.identity.instance()));
            self.shared.recorder.note("world", What::FaultBegan { fault, instance });
            return crashed.kill();
        }
        self.nodes[node].iter().for_each(Node::leave);
        while !self.nodes[node].as_ref().is_none_or(Node::has_left) && !self.shared.recorder.has_failed() {
            self.turns();
        }
        self.nodes[node].take().into_iter().for_each(Node::exit);
    }

    fn pass(&mut self, time: Duration) {
        // The judge checks a bound at the next event after it.
        let until = self.now + time + Duration::from_secs(1);
        while self.now < until && !self.shared.recorder.has_failed() {
            self.turns();
        }
    }
}
