//! The end of a run: once the faults are over, every key must drain in time, and all processes must shut down.

use std::time::Duration;

use keylane_checker::{Invariant, Violation, What};

use super::World;
use crate::{backend::Backend, node::Node};

/// The longest time until the world is at rest after the faults.
const TO_REST: Duration = Duration::from_secs(180);

impl<DB: Backend> World<'_, DB> {
    /// Ends the faults. All builds get all handlers, so that no record is left over.
    pub(super) fn settle(&mut self) {
        while !self.leaving.is_empty() || !self.to_deploy.is_empty() {
            if self.shared.recorder.has_failed() || self.now > self.plan.run + TO_REST {
                break;
            }
            self.see_to_departures();
            self.turns();
        }
        self.shared.settle();
        (0..self.nodes.len()).for_each(|node| self.replace(node));
        let until = self.now + TO_REST;
        // A process that could not leave is evicted by then, by members of the cluster.
        let to_evict = 2 * self.plan.longest(|config| config.cluster.stale_instance_timeout);
        let mut evicted = self.now + to_evict;
        while !self.shared.is_done() || self.now < evicted {
            // A process that was told to leave during a fault may leave late. It must be back before the cluster is
            // at rest, because nobody starts it again then.
            if !self.leaving.is_empty() || !self.nodes.iter().flatten().all(Node::has_joined) {
                evicted = self.now + to_evict;
            }
            if self.shared.recorder.has_failed() {
                return;
            }
            if self.now > until {
                return self.never_done("not all was done");
            }
            self.see_to_departures();
            self.turns();
        }
        match self.plan.rests {
            true => self.rest(),
            false => self.revisit_keys(),
        }
        if self.comes_to_an_end(self.now + TO_REST) {
            self.part(self.now + TO_REST);
        }
    }

    /// Whether all work is done in time.
    fn comes_to_an_end(&mut self, until: Duration) -> bool {
        while !self.shared.is_done() {
            if self.shared.recorder.has_failed() {
                return false;
            }
            if self.now > until {
                self.never_done("not all was done");
                return false;
            }
            self.turns();
        }
        true
    }

    /// A process that can deliver everything keeps running, because a restart would hide whatever it is stuck on.
    fn replace(&mut self, node: usize) {
        match &self.nodes[node] {
            Some(running) if self.plan.has_equal_builds() && (running.is_latest || !self.second) => {}
            Some(_) => self.leave(node),
            None => self.start(node),
        }
    }

    /// Shuts all nodes down.
    fn part(&mut self, until: Duration) {
        for node in self.nodes.iter().flatten() {
            node.leave();
        }
        while !self.nodes.iter().flatten().all(Node::has_left) {
            if self.shared.recorder.has_failed() {
                return;
            }
            if self.now > until {
                return self.never_done("not all instances had left");
            }
            self.turns();
        }
        self.dump_effects();
        self.shared.recorder.note("world", What::Finished);
    }

    fn never_done(&self, what: &str) {
        self.shared.recorder.object(Violation {
            invariant: Invariant::NoLoss,
            text: format!("{TO_REST:?} after the faults {what}"),
            excerpt: Vec::new(),
        });
    }

    fn dump_effects(&self) {
        for effect in self.shared.pool.effects() {
            let Some((event, handler)) = effect.split_once(' ') else { continue };
            let (Ok(event), handler) = (event.parse(), handler.to_owned()) else { continue };
            self.shared.recorder.note("database", What::Effect { event, handler });
        }
    }
}
