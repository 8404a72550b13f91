//! The Prometheus recorder of this process.

use std::{sync::OnceLock, time::Duration};

use metrics_exporter_prometheus::{BuildError, PrometheusBuilder, PrometheusHandle};

/// Observations take memory until they are folded into buckets, whether or not anybody scrapes.
const UPKEEP: Duration = Duration::from_secs(1);

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();

/// Starts recording. Called once, before the workers start.
pub(crate) fn install() -> Result<(), BuildError> {
    keylane::telemetry::share_default_label();
    let handle = PrometheusBuilder::new().set_buckets(keylane::telemetry::BUCKETS)?.install_recorder()?;
    let handle = HANDLE.get_or_init(|| handle);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(UPKEEP).await;
            let _ = tokio::task::spawn_blocking(|| handle.run_upkeep()).await;
        }
    });
    Ok(())
}

/// The text format, without the gauges that have no current sample.
#[cfg(feature = "relay")]
pub(crate) fn render() -> String {
    let text = HANDLE.get().map(PrometheusHandle::render).unwrap_or_default();
    text.split_inclusive('\n').filter(|line| !line.ends_with(" NaN\n")).collect()
}
