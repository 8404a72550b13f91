//! A service derives `Debug` for its state, and may log it.

use keylane::{Outbox, Running, admin::Admin, database::Database};

use crate::{
    ledger::{Ledger, placed},
    stage::Stage,
    target::Target,
};

pub(crate) async fn handles_print_no_url_or_payload<T: Target>(stage: &mut Stage<T>) {
    let (outbox, running) = stage.run([Ledger::default().keeper("mail")]).await;
    outbox.transaction(async |tx| outbox.schedule(tx, &placed("secret", 1)).await).await.unwrap();
    let state: (&Outbox<T::Db>, Admin, &Running) = (&outbox, outbox.admin(), &running);
    let (database, prefix, instance) = (T::Db::NAME, stage.tables.prefix(), running.instance());
    let expected = format!(
        "(Outbox {{ database: {database:?}, table_prefix: {prefix:?}, .. }}, Admin {{ table_prefix: {prefix:?}, .. }}, \
         Running {{ instance: {instance:?}, .. }})"
    );
    assert_eq!(format!("{state:?}"), expected);
    running.shutdown().await;
}
