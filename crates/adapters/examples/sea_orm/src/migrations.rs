//! Keylane's tables among the shop's own migrations. Each names its versions, so upgrading the crate changes none.

use keylane::{Outbox, sqlx::Postgres};
use keylane_adapters::Inbox;
use sea_orm_migration::prelude::*;

pub const SHOP: &str = "CREATE TABLE orders (id bigint PRIMARY KEY);
    CREATE TABLE invoices (id bigserial PRIMARY KEY, order_id bigint NOT NULL);";

pub struct Migrator;

impl MigratorTrait for Migrator {
    fn migrations() -> Vec<Box<dyn MigrationTrait>> {
        vec![
            Box::new(Sql {
                name: "m0001_shop",
                up: || Ok(SHOP.into()),
                down: || Ok("DROP TABLE invoices, orders".into()),
            }),
            Box::new(Sql {
                name: "m0002_keylane",
                up: || {
                    Ok(Outbox::<Postgres>::migrations().up(0, 7)?
                        + &Inbox::<Postgres>::migrations().up(0, 1)?)
                },
                down: || {
                    Ok(Outbox::<Postgres>::migrations().down()? + &Inbox::<Postgres>::migrations().down()?)
                },
            }),
            // A later upgrade. It only adds, and the previous release runs on it, so there is nothing to revert.
            Box::new(Sql {
                name: "m0003_keylane_8",
                up: || Ok(Outbox::<Postgres>::migrations().up(7, 8)?),
                down: || Ok("SELECT 1".into()),
            }),
            Box::new(Sql {
                name: "m0004_keylane_10",
                up: || Ok(Outbox::<Postgres>::migrations().up(8, 10)?),
                down: || Ok("SELECT 1".into()),
            }),
            Box::new(Sql {
                name: "m0005_keylane_11",
                up: || Ok(Outbox::<Postgres>::migrations().up(10, 11)?),
                down: || Ok("SELECT 1".into()),
            }),
            Box::new(Sql {
                name: "m0006_keylane_12",
                up: || Ok(Outbox::<Postgres>::migrations().up(11, 12)?),
                down: || Ok("SELECT 1".into()),
            }),
        ]
    }
}

struct Sql {
    name: &'static str,
    up: fn() -> anyhow::Result<String>,
    down: fn() -> anyhow::Result<String>,
}

impl MigrationName for Sql {
    fn name(&self) -> &str {
        self.name
    }
}

#[async_trait::async_trait]
impl MigrationTrait for Sql {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        run(manager, (self.up)()).await
    }

    async fn down(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        run(manager, (self.down)()).await
    }
}

async fn run(manager: &SchemaManager<'_>, sql: anyhow::Result<String>) -> Result<(), DbErr> {
    let sql = sql.map_err(|error| DbErr::Migration(error.to_string()))?;
    manager.get_connection().execute_unprepared(&sql).await.map(drop)
}
