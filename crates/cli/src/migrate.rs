//! `keylane migrate`, on every chosen database.

use std::{error::Error, process::ExitCode, time::Duration};

use keylane::{database::ErrorClass, failover::FailoverError};
use tokio::time::{Instant, sleep};

use crate::{
    database::Opened,
    settings::{Settings, Shard},
};

/// How long it waits for a database that is unavailable.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// A shard that fails does not keep the others from being migrated.
pub(crate) async fn run(settings: &Settings, shards: &[Shard]) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for shard in shards {
        if let Err(error) = migrate(settings, shard).await {
            eprintln!("keylane: {}", shard.says(crate::output::chain(&*error)));
            code = ExitCode::FAILURE;
        }
    }
    code
}

#[cfg_attr(not(feature = "relay"), expect(unused_variables, reason = "only the relay has routes"))]
async fn migrate(settings: &Settings, shard: &Shard) -> Result<(), Box<dyn Error + Send + Sync>> {
    let outbox = when_available(shard).await?.outbox;
    outbox.migrate().await?;
    crate::output::warn_of_location(&outbox.admin(), shard).await;
    drop(outbox);
    println!("{}", shard.says("the outbox schema is up to date"));
    #[cfg(feature = "relay")]
    if settings.relay.is_some() {
        crate::relay::publish(settings, shard).await?;
        println!("{}", shard.says("relay routes registered"));
    }
    Ok(())
}

/// Errors that waiting cannot fix are left to the migration.
async fn when_available(shard: &Shard) -> Result<Opened, Box<dyn Error + Send + Sync>> {
    let (began, mut has_said) = (Instant::now(), false);
    loop {
        let error = match Opened::on_primary(shard).await {
            Ok(opened) => match opened.outbox.admin().instances(0).await {
                Err(error) if error.class == ErrorClass::Reconnect => error.into(),
                _ => return Ok(opened),
            },
            Err(error) if matches!(error.downcast_ref(), Some(FailoverError::NoPrimary(_))) => error,
            Err(error) => return Err(error),
        };
        if began.elapsed() > LONGEST_WAIT {
            return Err(error);
        }
        if !std::mem::replace(&mut has_said, true) {
            eprintln!(
                "keylane: {}",
                shard.says(format!("waiting up to {LONGEST_WAIT:?} for the database: {error}"))
            );
        }
        sleep(Duration::from_secs(1)).await;
    }
}
