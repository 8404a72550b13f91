//! What claimed mode relies on: a record has one claimant, and only the latest one writes its outcome.

use std::time::Duration;

use keylane::{
    RecordId,
    admin::InstanceId,
    inner::{ClaimEnd, ClaimOutcome, Claiming, Handlers, Source},
    partition::Partition,
    rules::claim::Reading,
};

use super::{
    process::Process,
    report::{Checked, Outcome, Verdict, require},
};

const LONG: Duration = Duration::from_secs(3_600);
const SHORT: Duration = Duration::from_millis(1);
/// By then a short lease has expired, even by the clock of another host.
const EXPIRED: Duration = Duration::from_millis(300);
const BY_ID: Source = Source::Pending(Reading::Ids { from: 0 });

struct Claim {
    owner: InstanceId,
    completions: Vec<ClaimOutcome>,
}

impl Claim {
    async fn take(process: &Process, source: Source, lease: Duration) -> Outcome<Self> {
        let owner = InstanceId::generate();
        let claiming =
            Claiming { owner, lease, source, handlers: Handlers::Every, limit: 10, bytes: usize::MAX };
        let records = process.store.claim_records(claiming).await?.records;
        let completions = records.iter().map(|record| ClaimOutcome {
            id: record.delivery.id,
            event: Some(record.delivery.event_id),
            token: record.delivery.generation.0,
            end: ClaimEnd::Complete,
        });
        Ok(Self { owner, completions: completions.collect() })
    }

    fn ids(&self) -> Vec<RecordId> {
        self.completions.iter().map(|completion| completion.id).collect()
    }

    async fn complete(&self, process: &Process) -> Outcome<usize> {
        Ok(process.store.settle_claims(self.owner, &self.completions).await?)
    }
}

pub(super) async fn exclusion([mut one, mut other]: [Process; 2]) -> Checked {
    let from = Partition::all().next().ok_or("there is no partition")?;
    for source in [Source::Pending(Reading::Index { from }), BY_ID] {
        let (locked, free) = (one.schedule(&mut other).await?, one.schedule(&mut other).await?);
        // The state of a claim between its first two statements.
        one.lock("record", &format!("id = {locked}")).await?;
        let taken = Claim::take(&other, source, LONG).await?.ids();
        require(!taken.contains(&locked), "a worker claimed a record that another had locked")?;
        require(taken == [free], "a worker did not claim the record behind a locked one")?;
        one.unlock().await?;
        let rest = Claim::take(&one, source, LONG).await?.ids();
        require(rest == [locked], "a worker did not claim exactly the unclaimed record")?;
    }
    let early = Claim::take(&other, Source::Due, LONG).await?.ids();
    require(early.is_empty(), "a worker claimed a record whose lease had not expired")?;
    Ok(Verdict::Holds("workers skip records that are locked or claimed".to_owned()))
}

pub(super) async fn expiry([mut one, mut other]: [Process; 2]) -> Checked {
    let id = one.schedule(&mut other).await?;
    let held =
        |claim: &Claim| format!("SELECT id FROM {{outbox}}record WHERE lock_owner = '{}'", claim.owner);
    let stale = Claim::take(&one, BY_ID, SHORT).await?;
    other.until_rows(&held(&stale), 1).await?;
    tokio::time::sleep(EXPIRED).await;
    let current = Claim::take(&other, Source::Due, LONG).await?;
    require(current.ids() == [id], "an expired lease could not be taken over")?;
    one.until_rows(&held(&current), 1).await?;
    require(
        one.store.renew_claims(stale.owner, LONG, &[id]).await? == [id],
        "a former owner renewed its lease",
    )?;
    require(stale.complete(&one).await? == 0, "a former owner completed a record")?;
    require(current.complete(&other).await? == 1, "the current owner could not complete its record")?;
    Ok(Verdict::Holds("an expired claim is taken over, and its former owner cannot write".to_owned()))
}
