//! The inbox's `once`.

use std::time::Duration;

use keylane_adapters::{Once, OnceError};

use crate::rig::{
    End::{Commit, Rollback},
    Outcome, Rig, Server, Step,
};

fn once<T: Server>(rig: &Rig<T>, id: &str, effect: &str) -> Step {
    Step::Once { id: id.to_owned(), sql: rig.effect(effect), fails: false }
}

/// Whether the work ran.
#[track_caller]
fn ran(outcome: &Outcome) -> bool {
    let Outcome::Once(Ok(once)) = outcome else { panic!("{outcome:?}") };
    *once == Once::Done(())
}

pub(crate) async fn a_message_has_its_effect_once<T: Server>(rig: &mut Rig<T>) {
    for (end, expected) in [(Rollback, [true, false]), (Commit, [true, false]), (Commit, [false, false])] {
        let done = rig.run([once(rig, "m1", "paid"), once(rig, "m1", "paid")], end).await;
        assert_eq!(Vec::from_iter(done.iter().map(ran)), expected);
    }
    assert_eq!(rig.effects("paid").await, 1);
    let with_sqlx = rig.inbox.run("m1", "billing", async |_| Ok::<_, String>(())).await;
    assert_eq!(with_sqlx.unwrap(), Once::Seen);
}

pub(crate) async fn failed_work_leaves_the_rest_of_the_transaction<T: Server>(rig: &mut Rig<T>) {
    let failing = Step::Once { id: "m2".to_owned(), sql: rig.effect("half"), fails: true };
    let done =
        rig.run([Step::Sql(rig.effect("around")), failing, Step::Sql(rig.effect("around"))], Commit).await;
    assert!(matches!(done[0], Outcome::Once(Err(OnceError::Work("declined")))), "{done:?}");
    assert_eq!((rig.effects("half").await, rig.effects("around").await), (0, 2));
    rig.inbox.write_failure("m2", "billing", "declined", Duration::ZERO).await.unwrap();
    assert!(ran(&rig.run([once(rig, "m2", "whole")], Commit).await[0]), "a failed message runs again");
}

pub(crate) async fn ids_stay_text<T: Server>(rig: &mut Rig<T>) {
    let ids = ["x", "X", "x ", "NULL", "a,b", "{\"}", "\\", "'; --", "$1?", "🦀"];
    for expected in [true, false] {
        let done = rig.run(ids.map(|id| once(rig, id, "text")), Commit).await;
        assert_eq!(Vec::from_iter(done.iter().map(ran)), ids.map(|_| expected));
    }
}

pub(crate) async fn a_claimed_message_is_in_progress<T: Server>(rig: &mut Rig<T>) {
    let _claim = rig.inbox.claim("m3", "billing").await.unwrap();
    let done = rig.run([once(rig, "m3", "early")], Commit).await;
    let Outcome::Once(Err(OnceError::InProgress { owner, left, .. })) = &done[0] else { panic!("{done:?}") };
    assert!(owner.starts_with("process") && !left.is_zero(), "{done:?}");
}

pub(crate) async fn rivals_have_one_effect<T: Server>(rig: &mut Rig<T>) {
    let steps = || vec![once(rig, "m4", "raced"), Step::Sleep(Duration::from_millis(200))];
    let mut winners = 0;
    for rival in [(); 2].map(|()| tokio::spawn(rig.start(&rig.producer, steps(), Commit))) {
        winners += usize::from(ran(&rival.await.unwrap().unwrap()[0]));
    }
    assert_eq!((winners, rig.effects("raced").await), (1, 1));
}

pub(crate) async fn work_that_commits_is_reported<T: Server>(rig: &mut Rig<T>) {
    let committing = Step::Once { id: "m5".to_owned(), sql: "COMMIT; BEGIN".to_owned(), fails: false };
    let done = rig.run([committing], Rollback).await;
    assert!(matches!(done[0], Outcome::Once(Err(OnceError::Ended))), "{done:?}");
}
