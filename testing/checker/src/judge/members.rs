//! Members: instances that have joined and not left.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Judge,
    forgets::Undo,
    line::{Line, violation},
    names::Name,
};
use crate::{Invariant, Violation, What};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    Active,
    Draining,
    Gone,
}

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) state: Membership,
    /// Whether a failover has undone its end. Only its row is back, so it takes nothing over.
    pub(super) is_revived: bool,
    line: Line,
}

/// All members, by the number of their name.
#[derive(Debug, Default)]
pub(super) struct Members {
    all: BTreeMap<Name, Member>,
}

impl Members {
    pub(super) fn is_live(&self, instance: Name) -> bool {
        self.all.get(&instance).is_some_and(|member| member.state != Membership::Gone)
    }

    pub(super) fn is_active(&self, instance: Name) -> bool {
        self.all.get(&instance).is_some_and(|member| member.state == Membership::Active)
    }

    pub(super) fn end(&self, instance: Name) -> Option<&Line> {
        self.all.get(&instance).map(|member| &member.line)
    }

    /// All instances that have ever joined.
    pub(super) fn all(&self) -> impl Iterator<Item = Name> {
        self.all.keys().copied()
    }

    pub(super) fn live(&self) -> impl Iterator<Item = (Name, &Member)> {
        let live = self.all.iter().filter(|(_, member)| member.state != Membership::Gone);
        live.map(|(name, member)| (*name, member))
    }

    pub(super) fn restore(&mut self, instance: Name, before: Option<Member>) {
        let is_revived = self
            .all
            .get(&instance)
            .is_some_and(|member| member.state == Membership::Gone || member.is_revived);
        match before {
            Some(before) => self.all.insert(instance, Member { is_revived, ..before }),
            None => self.all.remove(&instance),
        };
    }
}

impl Judge {
    pub(super) fn of_members(&mut self, line: &Line) -> Result<(), Violation> {
        let (instance, state) = match &line.event.what {
            What::Joined { instance } => (instance, Membership::Active),
            What::Draining { instance } => (instance, Membership::Draining),
            What::Left { instance } => (instance, Membership::Gone),
            What::Evicted { instance } => {
                self.reach("eviction");
                self.judge_eviction(instance, line)?;
                (instance, Membership::Gone)
            }
            _ => return Ok(()),
        };
        let instance = self.names.of(instance);
        self.count(Invariant::OneOwner);
        let known = self.members.all.get(&instance).map(|member| member.state);
        let possible = match state {
            Membership::Active => known.is_none(),
            Membership::Draining | Membership::Gone => known.is_some_and(|state| state != Membership::Gone),
        };
        if !possible {
            let text = format!("{} joins, drains or ends twice, or never joined", self.names.text(instance));
            return Err(violation(Invariant::OneOwner, text, [self.members.end(instance), Some(line)]));
        }
        let member = Member { state, is_revived: false, line: Arc::clone(line) };
        let before = self.members.all.insert(instance, member);
        self.forgets.note(|| Undo::Member { instance, before });
        if state == Membership::Gone {
            let owned = self
                .ownership
                .iter()
                .filter(|(_, claim)| claim.instance == instance && claim.released.is_none());
            for partition in owned.map(|(partition, _)| partition).collect::<Vec<_>>() {
                self.release(partition, line);
            }
        }
        match state {
            Membership::Active => self.member_joined(instance, line.event.at),
            Membership::Draining | Membership::Gone => self.members_changed(instance, line.event.at),
        }
        Ok(())
    }
}
