//! `keylane migrate`, on every chosen database.

use std::{error::Error, process::ExitCode};

use crate::{
    database::Opened,
    settings::{Settings, Shard},
};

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
    let outbox = Opened::on_primary(shard).await?.outbox;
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
