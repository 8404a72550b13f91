//! What an operator sees of a consumer that makes no progress.

use std::time::Duration;

use keylane_consumer::{HandlerError, RetryPolicy};

use crate::{
    log::Log,
    scene::{Scene, Script, reasons},
    stage::{skip_seconds, until},
};

const SECOND: Duration = Duration::from_secs(1);

fn script() -> Script {
    Script::new(|message| match message.event_id() {
        "waits" => Err(HandlerError::unavailable(SECOND)),
        "bad" => Err(HandlerError::permanent("no such account")),
        _ => Ok(()),
    })
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_lag_of_a_paused_partition_includes_what_arrives_later() {
    let scene = Scene::new().await;
    scene.send(["waits".to_owned()].into_iter().chain((0..3000).map(|n| n.to_string()))).await;
    let builder = scene.builder(|config| config.max_ahead(10).property("queued.min.messages", "10"));
    let running = builder.topic(&scene.topic, script()).start().unwrap();
    let lag = || running.lag().iter().map(|lag| lag.messages).sum::<i64>();
    until(|| lag() == 3001).await;
    scene.send(3000..5000).await;
    until(|| lag() == 5001).await;
    assert_eq!(reasons(&running), [""; 0], "unavailable_alarm has not passed");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_wait_beyond_unavailable_alarm_degrades_the_health() {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    #[cfg(feature = "metrics")]
    let _guard = metrics::set_default_local_recorder(&recorder);
    let scene = Scene::new().await;
    scene.send(["bad", "waits"]).await;
    let builder = scene.builder(|config| config.retry(RetryPolicy::never().unavailable_alarm(SECOND)));
    let running = builder.topic(&scene.topic, script()).start().unwrap();
    scene.until_committed(1).await;
    until(|| reasons(&running) == ["target_away", "partition_stalled"]).await;
    assert!(running.health().ready, "a restart would not help");
    let value = |name: &str, label: &str| {
        let page = recorder.handle().render();
        let line = page.lines().find(|line| line.starts_with(name) && line.contains(label)).unwrap();
        line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()
    };
    if cfg!(feature = "metrics") {
        assert_eq!(value("keylane_consumer_dead_letters_total", &scene.topic), 1.0);
        assert!(value("keylane_consumer_stalled_seconds", "target_away") >= 1.0);
        running.shutdown().await;
        assert_eq!(value("keylane_consumer_stalled_seconds", "target_away"), 0.0);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_standby_and_a_rolling_restart_are_no_stall() {
    let (log, _guard) = Log::begin();
    let scene = Scene::new().await;
    // A member that does not leave blocks the group for longer than the test waits.
    let builder = || scene.builder(|config| config.property("session.timeout.ms", "300000"));
    let start = || builder().topic(&scene.topic, script()).start().unwrap();
    let mut members = vec![start(), start()];
    for stops_standby in [true, false] {
        // The topic has one partition.
        let standbys = || members.iter().filter(|member| member.lag().is_empty()).count();
        until(|| members.iter().all(|member| member.health().ready) && standbys() == 1).await;
        let stopped = members.iter().position(|member| member.lag().is_empty() == stops_standby).unwrap();
        skip_seconds(120).await;
        members.remove(stopped).shutdown().await;
        members.push(start());
    }
    until(|| members.iter().all(|member| member.health().ready)).await;
    assert_eq!(log.lines_with("not_joined"), [""; 0]);
}
