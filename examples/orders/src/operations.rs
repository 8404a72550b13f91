//! Cleanup, and a listener for metrics and the dashboard that is separate from the public API.

use std::{fmt::Display, net::SocketAddr, time::Duration};

use axum::{Router, routing::get};
use keylane::admin::Admin;
use keylane_dashboard::Dashboard;
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::net::TcpListener;

use crate::{Result, setting};

/// Call it before the workers start, so that they find the recorder.
pub(crate) async fn start(admin: Admin) -> Result<()> {
    let metrics = PrometheusBuilder::new().set_buckets(keylane::telemetry::BUCKETS)?.install_recorder()?;
    let upkeep = metrics.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            upkeep.run_upkeep();
        }
    });
    let app = Router::new()
        .route("/metrics", get(move || std::future::ready(metrics.render())))
        .nest_service("/outbox", Dashboard::new(admin).title("orders").router());
    let listener = TcpListener::bind(setting("OPERATIONS_LISTEN")?).await?;
    tracing::info!("operations on http://{}", listener.local_addr()?);
    tokio::spawn(
        axum::serve(listener, app.into_make_service_with_connect_info::<SocketAddr>()).into_future(),
    );
    Ok(())
}

/// Never returns. The outbox and the stored responses purge themselves, but the inbox does not.
pub(crate) async fn purge_hourly<E: Display>(purge: impl AsyncFn() -> Result<u64, E>) {
    loop {
        if let Err(error) = purge().await {
            tracing::warn!(%error, "purge failed");
        }
        tokio::time::sleep(Duration::from_secs(3600)).await;
    }
}
