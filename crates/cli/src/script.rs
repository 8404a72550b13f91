//! `keylane migrate --print`.

use std::error::Error;

use keylane::{
    Outbox,
    sql::Migrations,
    sqlx::{MySql, Postgres, Sqlite},
};
use keylane_inbox::Inbox;
use keylane_lock::LockClient;

use crate::database::{AnyOutbox, Family};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Prints the statements for a DBA to run, and does not connect. Without a URL, --database names the
    /// database.
    #[arg(long)]
    pub(crate) print: bool,
    /// The schema version of the existing tables, from outbox_meta. Without it, the whole schema is printed.
    #[arg(long, default_value_t = 0, requires = "print")]
    from: i64,
    /// The version to reach; by default the latest.
    #[arg(long, requires = "print")]
    to: Option<i64>,
    /// Prints the statements that drop the tables instead.
    #[arg(long, requires = "print", conflicts_with_all = ["from", "to"])]
    down: bool,
    /// Prints for a migration tool instead of a command-line client.
    #[arg(long, requires = "print")]
    for_tool: bool,
    /// Whose tables to print. All are in the configured schema, but the configured prefix is only the outbox's.
    #[arg(long, requires = "print", value_enum, default_value_t = Tables::Outbox)]
    tables: Tables,
    /// postgres, mysql (MariaDB too) or sqlite.
    #[arg(long, requires = "print", value_parser = ["postgres", "mysql", "sqlite"])]
    pub(crate) database: Option<String>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Tables {
    Outbox,
    Inbox,
    Lock,
    #[cfg(feature = "web")]
    Idempotency,
}

impl Options {
    pub(crate) fn render(&self, outbox: &dyn AnyOutbox) -> Result<String, Box<dyn Error + Send + Sync>> {
        let config = outbox.config();
        macro_rules! migrations {
            ($($owner:ident)::+) => {{
                let migrations = match outbox.family() {
                    Family::Postgres => $($owner)::+::<Postgres>::migrations(),
                    Family::MySql => $($owner)::+::<MySql>::migrations(),
                    Family::Sqlite => $($owner)::+::<Sqlite>::migrations(),
                };
                config.schema.iter().fold(migrations, |migrations, schema| migrations.schema(schema))
            }};
        }
        let other = match self.tables {
            Tables::Outbox => {
                let own = migrations!(Outbox).table_prefix(&config.table_prefix);
                let own = if self.for_tool { own } else { own.for_shell() };
                return Ok(match self.to {
                    _ if self.down => own.down(),
                    Some(to) => own.up(self.from, to),
                    // Tables of a newer version need nothing.
                    None => own.up(self.from.clamp(0, Migrations::LATEST), Migrations::LATEST),
                }?);
            }
            Tables::Inbox => migrations!(Inbox),
            Tables::Lock => migrations!(LockClient),
            #[cfg(feature = "web")]
            Tables::Idempotency => migrations!(keylane_web::SqlStore),
        };
        Ok(if self.down {
            other.down()
        } else {
            other.up(self.from, self.to.unwrap_or(keylane_inbox::Migrations::LATEST))
        }?)
    }
}
