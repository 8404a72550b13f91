//! The steps of the model. None has to happen, so a crash and a network partition are runs in which the owner
//! takes no further step.

use std::time::Duration;

use keylane::{
    admin::InstanceState,
    inner::{DeclaredLock, Member},
    rules::cluster::{lease, liveness::Observations, takeover},
};
use stateright::{Model, Property};

use crate::state::{KEY, Request, State, Work, owner_id};

pub(crate) const NO_OVERLAP: &str = "only a frozen call outlives a takeover";
pub(crate) const NO_STALE_WRITE: &str = "no outcome is written after a takeover";

const TICK: Duration = Duration::from_secs(1);
const STALE: Duration = Duration::from_secs(5);

/// What can happen besides delays and lost replies. Exploring them one at a time keeps the state space small.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Faults {
    /// A handover races with an eviction by timeout.
    Handover,
    /// A call freezes until after an eviction by timeout.
    Freeze,
    /// The owner's session ends without notice, or the database restarts.
    LostSession,
}

/// A safeguard that is left out.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Removed {
    Fence,
    Drain,
    Window,
    ShortLease,
    BeatComparison,
    /// A suspended call resumes only once the short lease is confirmed or withdrawn.
    Confirmation,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    Tick,
    Send(Request),
    Receive,
    Call,
    Resume,
    Finish,
    Settle,
    Freeze,
    Drain,
    Release,
    Cut,
    Restart,
    Join,
    ReadBeat,
    ReadLock,
    ObserveLock,
    Evict,
    Claim,
}

pub(crate) struct Cluster {
    pub(crate) faults: Faults,
    pub(crate) removed: Option<Removed>,
}

impl Cluster {
    fn has(&self, safeguard: Removed) -> bool {
        self.removed != Some(safeguard)
    }

    fn may_resume(&self, state: &State) -> bool {
        self.lease_holds(state) || !self.has(Removed::Confirmation)
    }

    fn lease_holds(&self, State { now, owner, .. }: &State) -> bool {
        *now < owner.lease && (!self.has(Removed::ShortLease) || owner.limit.is_none_or(|limit| *now < limit))
    }
}

impl Model for Cluster {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State::default();
        state.owner.lease = lease::trusted_until(state.now, STALE);
        if self.faults == Faults::LostSession {
            (state.rows.key, state.rows.lock_held) = (KEY, true);
            state.owner.limit = Some(takeover::trusted_until(state.now));
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let State { now, rows, owner, peer, .. } = state;
        let (locks, (release, claim)) = (self.faults == Faults::LostSession, rows.moves());
        let possible = [
            (Action::Tick, *now < if locks { STALE - TICK } else { STALE + 2 * TICK }),
            (Action::Send(Request::Beat), !rows.evicted && rows.beat < if locks { 1 } else { 2 }),
            (Action::Send(Request::Check), rows.lock_held && owner.limit.is_some()),
            (Action::Send(Request::Withdraw), !rows.evicted && rows.key == KEY),
            (Action::Receive, owner.awaits.is_some()),
            (Action::Call, owner.work == Work::Idle && !owner.draining && self.lease_holds(state)),
            (Action::Resume, owner.work == Work::Suspended && self.may_resume(state)),
            (Action::Finish, owner.work == Work::Calling),
            (Action::Settle, owner.work == Work::Settling),
            (Action::Freeze, self.faults == Faults::Freeze && owner.work == Work::Calling),
            (Action::Drain, self.faults == Faults::Handover && peer.joined && release),
            (Action::Release, owner.draining && (owner.work == Work::Idle || !self.has(Removed::Drain))),
            (Action::Cut, rows.lock_held),
            (Action::Restart, locks),
            (Action::Join, !peer.joined),
            (Action::ReadBeat, peer.joined && !rows.evicted && !locks),
            (Action::ReadLock, peer.joined && !rows.evicted && locks && peer.reply.is_none()),
            (Action::ObserveLock, peer.reply.is_some()),
            (Action::Evict, peer.evicting.is_some()),
            (Action::Claim, peer.joined && claim),
        ];
        actions.extend(possible.into_iter().filter_map(|(action, possible)| possible.then_some(action)));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let State { now, rows, owner, peer, stale_write } = &mut next;
        match action {
            Action::Tick => *now += TICK,
            Action::Send(request) => {
                owner.awaits = Some((request, *now));
                rows.beat += i64::from(request != Request::Check);
                rows.key += i64::from(request == Request::Withdraw);
            }
            Action::Receive => match owner.awaits.take()? {
                (Request::Beat, sent_at) => owner.lease = lease::trusted_until(sent_at, STALE),
                (Request::Check, sent_at) => owner.limit = Some(takeover::trusted_until(sent_at)),
                (Request::Withdraw, _) => owner.limit = None,
            },
            Action::Call | Action::Resume => owner.work = Work::Calling,
            Action::Finish => (owner.work, owner.frozen) = (Work::Settling, false),
            Action::Settle => {
                owner.work = Work::Idle;
                *stale_write |= rows.taken && !(rows.evicted && self.has(Removed::Fence));
            }
            Action::Freeze => owner.frozen = true,
            Action::Drain => owner.draining = true,
            Action::Release => rows.released = true,
            Action::Cut => rows.lock_held = false,
            Action::Restart => (rows.lock_held, peer.locks, peer.reply) = Default::default(),
            Action::Join => (peer.joined, peer.locks) = (true, takeover::LockObservations::of_newcomer(KEY)),
            Action::ReadBeat => {
                let first = peer.beat.filter(|(beat, _)| *beat == rows.beat).unwrap_or((rows.beat, *now));
                peer.beat = Some(first);
                peer.evicting = silent_beat(first, *now).or(peer.evicting);
            }
            Action::ReadLock => {
                let held = rows.lock_held && rows.key == KEY;
                peer.reply =
                    Some(DeclaredLock { instance: owner_id(), beat: rows.beat, key: rows.key, held });
            }
            Action::ObserveLock => {
                let window = if self.has(Removed::Window) { takeover::WINDOW } else { Duration::ZERO };
                let suspects = peer.locks.observe(&[peer.reply.take()?], *now, window);
                peer.evicting = suspects.first().map(|suspect| suspect.beat).or(peer.evicting);
            }
            Action::Evict => {
                rows.evicted |= peer.evicting.take()? == rows.beat || !self.has(Removed::BeatComparison);
            }
            Action::Claim => rows.taken = true,
        }
        let is_open = matches!(next.owner.work, Work::Calling | Work::Suspended) && !next.owner.frozen;
        if is_open && action != Action::Resume && !self.lease_holds(&next) {
            next.owner.work = if next.now < next.owner.lease { Work::Suspended } else { Work::Idle };
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_OVERLAP, |_, State { rows, owner, .. }: &State| {
                !rows.taken || owner.work != Work::Calling || owner.frozen
            }),
            Property::always(NO_STALE_WRITE, |_, state: &State| !state.stale_write),
            Property::always("a held lock prevents an early eviction", |_, State { rows, .. }: &State| {
                !(rows.evicted && rows.lock_held)
            }),
            Property::sometimes("a takeover with a suspended call", |model: &Self, state: &State| {
                model.faults != Faults::LostSession || state.rows.taken && state.owner.work == Work::Suspended
            }),
            Property::sometimes("a suspended call that may resume", |model: &Self, state: &State| {
                model.faults != Faults::LostSession
                    || state.owner.work == Work::Suspended && model.may_resume(state)
            }),
            Property::sometimes("a takeover with an outcome in flight", |_, state: &State| {
                state.rows.taken && state.owner.work == Work::Settling
            }),
        ]
    }
}

/// The beat, if a peer that has seen it unchanged since then may evict.
fn silent_beat((beat, since): (i64, Duration), now: Duration) -> Option<i64> {
    let members = [Member { id: owner_id(), state: InstanceState::Active, beat }];
    let mut observations = Observations::default();
    observations.observe(&members, since, STALE, Duration::MAX);
    observations.observe(&members, now, STALE, Duration::MAX).0.first().map(|suspect| suspect.beat)
}
