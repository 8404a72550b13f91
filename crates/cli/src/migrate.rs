//! `keylane migrate`, on every chosen database.

use std::{error::Error, process::ExitCode};

use keylane::{
    database::ErrorClass,
    failover::FailoverError,
    inner::{StoreError, when_available},
    sql::Migrations,
};
use tracing::Instrument;

use crate::{
    database::{Family, Opened},
    rights,
    settings::{Settings, Shard},
};

/// A shard that fails does not keep the others from being migrated.
pub(crate) async fn run(settings: &Settings, shards: &[Shard]) -> ExitCode {
    // The library's warnings say what a migration waits for, and what it has left undone.
    let log = tracing_subscriber::fmt().with_env_filter("keylane=warn").with_writer(std::io::stderr);
    drop(log.without_time().with_target(false).with_ansi(false).log_internal_errors(false).try_init());
    let mut code = ExitCode::SUCCESS;
    for shard in shards {
        let span =
            shard.name.as_ref().map_or_else(tracing::Span::none, |name| tracing::warn_span!("shard", name));
        if let Err(error) = migrate(settings, shard).instrument(span).await {
            eprintln!("keylane: {}", shard.says(crate::output::chain(&*error)));
            code = ExitCode::FAILURE;
        }
    }
    code
}

#[cfg_attr(not(feature = "relay"), expect(unused_variables, reason = "only the relay has routes"))]
async fn migrate(settings: &Settings, shard: &Shard) -> Result<(), Box<dyn Error + Send + Sync>> {
    let Opened { outbox, .. } = when_available(|| connect(shard), |error| is_unavailable(&**error)).await?;
    let has_indexes = outbox.migrate().await?;
    // A user who may not upgrade the tables only gets a warning, if workers can run on them.
    let meta = rights::name(&*outbox, &shard.config, "meta");
    let latest = Migrations::LATEST;
    let older = format!("SELECT CAST(schema_version AS CHAR(2)) FROM {meta} WHERE schema_version < {latest}");
    match outbox.texts(older).await?.first() {
        Some(version) => println!("{}", shard.says(format!("the outbox schema stays at version {version}"))),
        None if !has_indexes => println!(
            "{}",
            shard.says(format!("the outbox schema is at version {latest}, but lacks an index"))
        ),
        None => println!("{}", shard.says("the outbox schema is up to date")),
    }
    drop(outbox);
    #[cfg(feature = "relay")]
    if settings.relay.is_some() {
        crate::relay::publish(settings, shard).await?;
        println!("{}", shard.says("relay routes registered"));
    }
    Ok(())
}

/// Unlike the library, the command also waits for a server that refuses connections: a deploy may start both at once. Other
/// errors are left to the migration.
async fn connect(shard: &Shard) -> Result<Opened, Box<dyn Error + Send + Sync>> {
    let opened = Opened::on_primary(shard).await?;
    match opened.outbox.admin().instances(0).await {
        Err(error) if error.class == ErrorClass::Reconnect && opened.outbox.family() != Family::Sqlite => {
            Err(error.into())
        }
        _ => Ok(opened),
    }
}

fn is_unavailable(error: &(dyn Error + 'static)) -> bool {
    error.is::<StoreError>() || matches!(error.downcast_ref(), Some(FailoverError::NoPrimary(_)))
}
