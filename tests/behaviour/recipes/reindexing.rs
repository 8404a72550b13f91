//! One update of a search index for many changes of a product.

include!("printed/reindexing.txt");

use std::sync::Mutex;

use keylane::{Outbox, handlers, testing::run_until_idle};

use super::{pool_of, printed};
use crate::{stage::Stage, target::PostgresTarget};

static CALLS: Mutex<Vec<(i64, Option<String>)>> = Mutex::new(Vec::new());

/// The first update of product 1 fails.
async fn update_index(id: i64, name: Option<String>) -> anyhow::Result<()> {
    CALLS.lock().unwrap().push((id, name));
    anyhow::ensure!(id != 1 || updates_of(1).len() > 1, "the index is busy");
    Ok(())
}

fn updates_of(id: i64) -> Vec<Option<String>> {
    CALLS.lock().unwrap().iter().filter(|call| call.0 == id).map(|call| call.1.clone()).collect()
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_batch_updates_its_product_once_and_drops_no_other() {
    printed(include_str!("printed/reindexing.txt"));
    let stage = Stage::<PostgresTarget>::open().await.unwrap();
    let pool = pool_of(&stage).await;
    let products =
        "CREATE TABLE products (id bigint, name text); INSERT INTO products VALUES (1, 'pen'), (2, 'ink')";
    sqlx::raw_sql(products).execute(&pool).await.unwrap();
    let builder = Outbox::builder(pool.clone()).config(stage.config.clone()).state(pool);
    let outbox = builder.handlers(handlers![reindex]).build().await.unwrap();
    let changes = Vec::from_iter((0..90).map(|change| ProductChanged { id: change % 3 + 1 }));
    outbox.transaction(async |tx| outbox.schedule_all(tx, &changes).await).await.unwrap();

    assert_eq!(run_until_idle(&outbox).await.unwrap().records, []);
    assert_eq!(updates_of(2), [Some("ink".to_owned())]);
    assert_eq!(updates_of(3), [None], "a deleted product leaves the index");
    // The retry may run before the records that waited behind it have returned.
    let retried = updates_of(1);
    assert!(
        matches!(retried.len(), 2 | 3) && retried.iter().all(|name| name.as_deref() == Some("pen")),
        "{retried:?}"
    );
    stage.erase().await;
}
