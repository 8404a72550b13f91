//! On every store: what passes a tenant's backlog, and what must not.

use std::time::Duration;

use tokio::sync::watch;

use crate::{
    ledger::{Ledger, Step, placed, typed},
    stage::{Stage, until_empty},
    user::User,
};

pub(crate) async fn a_quiet_tenant_passes_a_backlog_and_the_backlogs_own_keys_do_not<T: User>(
    stage: &Stage<T>,
) {
    let (ledger, gate) = (Ledger::default(), watch::Sender::new(false));
    let (calls, opened) = (ledger.clone(), gate.subscribe());
    let mail = typed("mail", move |event, delivery| {
        let (calls, mut opened) = (calls.clone(), opened.clone());
        async move {
            calls.push(Step::Began, &event, &delivery);
            if event.key.starts_with("big/") {
                opened.wait_for(|is_open| *is_open).await?;
            }
            calls.push(Step::Done, &event, &delivery);
            Ok(())
        }
    });
    let mut config = stage.config.clone();
    config.delivery = config.delivery.tenant_separator("/").batch_size(50).max_in_flight(200);
    config.delivery.handler_timeout = Duration::from_secs(600);
    config.cluster.handover_timeout = Duration::from_secs(1_300);
    let outbox = stage.builder().await.config(config).handler(mail.concurrency(8)).build().await.unwrap();
    let backlog = Vec::from_iter((0..600).map(|key| placed(&format!("big/{key}"), 1)));
    stage.schedule(&outbox, &backlog).await;
    let running = outbox.start().await.unwrap();
    ledger.until(Step::Began, None, 6).await;

    // The first events of most of these keys are not in memory.
    let later = Vec::from_iter((0..600).step_by(10).map(|key| placed(&format!("big/{key}"), 2)));
    stage.schedule(&outbox, &later).await;
    for number in [1, 4] {
        let keys = ["acme/a", "acme/b/c", "zeta/a", "plain"];
        let events = (number..number + 3).flat_map(|number| keys.map(|key| placed(key, number)));
        stage.schedule(&outbox, &Vec::from_iter(events)).await;
        ledger.until_done(4 * (number as usize + 2)).await;
    }
    assert_eq!(ledger.steps(Step::Began).len(), 6 + 24, "the backlog has three quarters of the calls");

    gate.send_replace(true);
    until_empty(&outbox).await;
    running.shutdown().await;
    assert_eq!(ledger.assert_in_order(), 660 + 24);
    for call in ledger.steps(Step::Done) {
        assert_eq!(call.delivery.tenant.as_deref(), call.event.key.split_once('/').map(|(tenant, _)| tenant));
    }
}
