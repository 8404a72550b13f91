//! One stay of an instance in the cluster: from its join until it leaves, is evicted, or finds another
//! server.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::readiness::pauses_of_session;
use crate::{
    model::{instance::InstanceId, name::Name},
    rules::fetch::horizon::Server,
    state::context::InstanceContext,
    store::{ErrorClass, FenceRow, Mode, NewInstance, Store, StoreError},
    support::clock::Clock,
};

/// The parts of one stay. Fixed at the join.
pub(crate) struct Membership {
    pub(crate) me: InstanceId,
    /// The store, bound to the server on which the instance has joined.
    pub(crate) store: Arc<dyn Store>,
    pub(crate) context: InstanceContext,
    pub(crate) server: Server,
    /// The handlers that were paused at the join.
    pub(crate) paused: BTreeSet<Name>,
}

impl Membership {
    /// Joins. Asks for the server first, so that the rows are written on the server to which this stay is
    /// bound. `tried` is the server on which an earlier try without a reply may have written the rows.
    pub(crate) async fn begin(
        store: &dyn Store,
        instance: &mut NewInstance,
        report: Option<&str>,
        tried: &mut Option<Server>,
    ) -> Result<Self, StoreError> {
        let server = store.server().await?;
        let (unbound, store) = (store, store.bound_to(server));
        unbound.close_idle(Duration::ZERO).await;
        if tried.is_some_and(|before| before != server) {
            // An identity belongs to one server. This server may have a copy of the rows of the earlier try.
            store.leave(instance.id).await?;
            instance.id = InstanceId::generate();
        }
        *tried = Some(server);
        match store.join_with_report(instance, report).await {
            // The identity is new, so the earlier try has written the row.
            Err(error) if error.class == ErrorClass::Duplicate => {}
            joined => joined?,
        }
        // From now on the mode cannot change, and a command that waits for a pause waits for this instance too.
        let paused = match pauses_of_session(&*store, Mode::Partitioned).await {
            Err(error) if error.class == ErrorClass::Setup => {
                store.leave(std::mem::replace(&mut instance.id, InstanceId::generate())).await?;
                return Err(error);
            }
            paused => paused?,
        };
        let clock = if store.own_thread() { Clock::Boot } else { Clock::pausable() };
        Ok(Self { me: instance.id, store, context: InstanceContext::new(clock), server, paused })
    }

    /// The fence row of the settler, with its counter as of the join.
    pub(crate) fn fence(&self) -> FenceRow {
        FenceRow::of_settler(self.me, self.server)
    }
}
