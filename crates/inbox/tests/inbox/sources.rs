//! Event ids that are unique only within their source.

use std::time::Duration;

use keylane_inbox::OnceError;

use crate::{
    stage::Stage,
    target::{Target, on_each},
};

on_each!(each_source_has_its_own_ids, a_shared_id_can_be_claimed_failed_and_retained,);

/// Consumes a batch of ids with their sources, which may be empty. Returns the positions of the new ones.
async fn fresh<T: Target>(stage: &Stage<T>, events: &[(&str, &str)]) -> Vec<usize> {
    let inbox = stage.inbox.with_sources(events.iter().copied().filter(|(_, source)| !source.is_empty()));
    let ids: Vec<&str> = events.iter().map(|(id, _)| *id).collect();
    inbox.run_batch(&ids, "group", async |_, _| Ok::<_, String>(())).await.unwrap().fresh
}

async fn each_source_has_its_own_ids<T: Target>() {
    let Some(stage) = Stage::<T>::with("REPEATABLE READ", |it| it.owner("o".repeat(100))).await else {
        return;
    };
    let long = "é".repeat(127);
    assert_eq!(fresh(&stage, &[("old", ""), ("1", "/a"), (" 2 ", "/b"), (&long, "/a")]).await, [0, 1, 2, 3]);
    let second = [("old", "/b"), ("1", "/b"), (" 2 ", "/b"), (&long, "/b"), ("1", "/b")];
    assert_eq!(fresh(&stage, &second).await, [1, 3]);
    assert!(fresh(&stage, &second).await.is_empty());
    // As an earlier version asks during a rollout.
    assert!(fresh(&stage, &[("1", ""), (" 2 ", "")]).await.is_empty());
    assert_eq!(stage.messages("status = 'SUCCESS'").await, 6);
    for (id, expected) in [("old", true), ("1", false), ("none", false)] {
        assert_eq!(
            stage.inbox.any_consumed_without_source(vec![id.into()], "group").await.unwrap(),
            expected
        );
    }
    stage.end().await;
}

async fn a_shared_id_can_be_claimed_failed_and_retained<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    fresh(&stage, &[("1", "/a"), ("2", "/a")]).await;
    stage.execute(&format!("UPDATE {{}}message SET finished_at = {}", crate::target::past::<T::Db>())).await;
    let inbox = stage.inbox.with_sources([("1", "/b")]);
    inbox.run("1", "group", async |_| Err::<(), _>("failed")).await.unwrap_err();
    assert_eq!(stage.messages("status = 'FAILED'").await, 1);
    let claim = inbox.claim("1", "group").await.unwrap().unwrap();
    assert!(matches!(inbox.claim("1", "group").await, Err(OnceError::InProgress { .. })));
    claim.renew().await.unwrap();
    claim.complete().await.unwrap();
    assert_eq!(inbox.purge(Duration::from_secs(600)).await.unwrap(), 1);
    assert!(inbox.claim("1", "group").await.unwrap().is_none());
    stage.end().await;
}
