//! What a fetch is asked to read, and what it brings.

use std::{sync::Arc, time::Duration};

use super::{
    due::{DueProgress, DueRead},
    lookahead::{Listings, Round},
    range_search::Step,
};
use crate::{
    delivery::{absences::Sighting, outage::Search, scope::Scope},
    handler::{Groups, Registry},
    model::{
        instance::Generation,
        name::Name,
        record::{Record, RecordId, Stop},
    },
    partition::{Partition, PartitionSet},
    rules::fetch::scan_plan::Reading,
    store::{Handlers, StoreError, Suspicion, WithoutHandler},
};

/// How a fetch finds pending records. Stops and due records are read alike by all kinds.
pub(crate) enum Kind {
    /// Everything that is not hot, in id order from the low watermark.
    All {
        reading: Box<Reading>,
        /// Whether this process has a reason to fetch. Without one, the fetch ends early if `version` is unchanged.
        asked: bool,
        /// The version of the database at the last such fetch.
        version: Option<i64>,
    },
    /// A hot partition or a hot handler, each partition from its head.
    Part,
    /// Records behind a backlog, out of turn.
    Lookahead(Box<Round>),
}

impl Kind {
    pub(super) const COUNT: usize = 3;

    pub(super) fn number(&self) -> usize {
        match self {
            Self::All { .. } => 0,
            Self::Part => 1,
            Self::Lookahead(_) => 2,
        }
    }
}

pub(crate) struct FetchRequest {
    pub(crate) kind: Kind,
    pub(crate) seq: u64,
    /// When the fetch began, on the clock. Deadlines count from here, so that none is taken as later than it is.
    pub(crate) began: Duration,
    pub(crate) partitions: PartitionSet,
    /// The number of the partition whose turn is first, if pending records are read by partition.
    pub(super) first: u8,
    /// `None` if due records are not read.
    pub(super) due: Option<DueRead>,
    /// The step of a range search that precedes a fetch of all partitions.
    pub(super) search: Option<Step>,
    /// The stops that are read first. Nothing is known of its partitions yet, so their suspicions are read too.
    pub(super) stops: Scope,
    /// The generations of the partitions in `stops`.
    pub(super) generations: Vec<(Partition, Generation)>,
    pub(crate) skip: Vec<RecordId>,
    pub(crate) limit: usize,
    /// The most payload bytes.
    pub(super) bytes: usize,
    /// A group goes by its first member.
    pub(super) handlers: Handlers,
}

/// The stored handler ids whose records a fetch reads.
pub(crate) struct Selection {
    /// The handlers of pending records.
    pub(crate) pending: Handlers,
    /// Those of them whose due records are left out.
    pub(crate) not_due: Vec<Name>,
    pub(crate) registry: Arc<Registry>,
    /// Whether the workers' reports are read even if no record needs them.
    pub(crate) wants_reports: bool,
    /// A probe of a handler that is left out, and the partitions in which to look for it.
    pub(crate) probe: Option<(Search, PartitionSet)>,
}

#[derive(Default)]
pub(crate) struct FetchResult {
    pub(crate) stops: Vec<Stop>,
    /// What `stops` and `suspicions` cover. Partitions with many stops take several fetches.
    pub(crate) scope: Scope,
    pub(crate) suspicions: Vec<Suspicion>,
    /// The records in the scope that an earlier owner has delayed for lack of a type which this build has.
    pub(crate) recalled: Vec<WithoutHandler>,
    pub(crate) records: Vec<Arc<Record>>,
    /// How many of the first records may be due ones, which an operator can discard.
    pub(crate) due: usize,
    /// The number of the handler for which a probe was sought, and the probe.
    pub(crate) probe: Option<(usize, Option<Arc<Record>>)>,
    /// Whether pending records are among the records.
    pub(super) new: bool,
    /// Whether the limit cut the fetch short: fetch again at once.
    pub(super) more: bool,
    pub(super) due_progress: DueProgress,
    /// The next step of the range search, if the fetch has taken one that was not the last.
    pub(super) search: Option<Step>,
    /// Whether the scan may have left a late commit of another key behind.
    pub(super) is_partial: bool,
    pub(crate) error: Option<StoreError>,
    /// The number of partitions whose heads were searched for, and the time that it took.
    pub(super) walked: Option<(usize, Duration)>,
    /// The number of changes of the cluster, if the fetch has read it.
    pub(crate) cluster_changes: Option<i64>,
    /// Where a fetch of [`Kind::All`] has ended, and the version of the database before it.
    pub(super) reading: Option<Box<Reading>>,
    pub(super) version: Option<i64>,
    /// What a [`Kind::Lookahead`] has learned besides its records.
    pub(crate) found: Listings,
    /// Whether it has met an unknown handler for the first time, which may have left the default group.
    pub(crate) has_placed: bool,
    /// `None` if it has not read the workers' reports.
    pub(crate) sighting: Option<Sighting>,
}

impl FetchResult {
    /// The stored handler ids of all that was read.
    pub(super) fn handlers(&self) -> impl Iterator<Item = &Name> {
        let records = self.addressees().map(|(handler, _)| handler);
        let listed = self.found.listings.iter().flatten().flat_map(|listing| &listing.rows);
        let lanes = listed.chain(&self.found.passed).map(|(_, lane)| lane);
        records.chain(lanes.chain(self.stops.iter().map(|stop| &stop.lane)).map(|lane| &lane.handler))
    }

    /// The handler and the type of each record that was read, or that stops a lane.
    pub(super) fn addressees(&self) -> impl Iterator<Item = (&Name, &str)> {
        let probe = self.probe.iter().filter_map(|(_, probe)| probe.as_ref());
        let records = self.records.iter().chain(probe).filter(|record| record.delivery.defect.is_none());
        let stops = self.stops.iter().filter_map(|stop| stop.addressee.as_ref());
        let of_records = records.map(|record| (&record.delivery.handler, &*record.delivery.record_type));
        of_records.chain(stops.map(|of| (&of.handler, &*of.record_type)))
    }

    /// The records that may have failed before.
    pub(crate) fn retries(&self) -> Vec<&Arc<Record>> {
        let others = self.records.iter().skip(self.due).filter(|record| record.failures() > 0);
        let probe = self.probe.iter().filter_map(|(_, probe)| probe.as_ref());
        self.records.iter().take(self.due).chain(others).chain(probe).collect()
    }
}

impl FetchRequest {
    /// The partitions in the order in which they are served.
    pub(super) fn turns(&self) -> Vec<Partition> {
        let mut order = Vec::from_iter(self.partitions.iter());
        let behind = order.partition_point(|partition| partition.number() < self.first);
        order.rotate_left(behind);
        order
    }

    /// Whether the result has all that some hot partitions have.
    pub(crate) fn is_exhausted_by(&self, result: &FetchResult) -> bool {
        matches!(self.kind, Kind::Part) && !result.more && self.handlers == Handlers::Every
    }

    /// Whether only a commit of another connection could give this fetch something to read.
    pub(super) fn is_speculative(&self) -> bool {
        matches!(self.kind, Kind::All { asked: false, .. })
            && self.due.is_none()
            && self.search.is_none()
            && self.stops.is_empty()
    }

    /// The stored ids to fetch. Ids that share lanes are always fetched together, or one would overtake another.
    pub(crate) fn stored_handlers(&self, groups: &Groups) -> Handlers {
        let (named, takes_named) = match &self.handlers {
            Handlers::Every => return Handlers::Every,
            Handlers::Only(one) => (std::slice::from_ref(one), true),
            Handlers::AnyOf(some) => (&some[..], true),
            Handlers::Except(others) => (&others[..], false),
        };
        // Ids that this build lacks cannot be named, so the side that has them is described by the other.
        let (members, others, has_unknown) = groups.split_for_fetch(named);
        let listed = if has_unknown { others } else { members };
        if takes_named == has_unknown { Handlers::Except(listed) } else { Handlers::AnyOf(listed) }
    }
}
