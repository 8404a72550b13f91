//! What the outbox and the other Keylane crates with tables share. A service uses those crates, not this one. The interface of
//! this crate may change with each version.
//!
//! A statement is written once, as a template. [`Tables`] has the names that the templates leave open,
//! [`Dialect::render`] writes the text for one database, and [`SqlDatabase`] runs it:
//!
//! ```
//! # #[cfg(feature = "mysql")]
//! # fn main() -> Result<(), keylane_sql::BadName> {
//! use keylane_sql::{Placement, SqlDatabase};
//!
//! let tables = Placement::of("shop").schema("billing").tables()?;
//! let sql = sqlx::MySql::DIALECT.render("DELETE FROM {shop}cart WHERE used_at < {ago:$1} LIMIT $2", &tables);
//! assert_eq!(
//!     sql,
//!     "DELETE FROM billing.shop_cart WHERE used_at < TIMESTAMPADD(MICROSECOND, ? * -1000, UTC_TIMESTAMP(6)) LIMIT ?"
//! );
//! # Ok(())
//! # }
//! # #[cfg(not(feature = "mysql"))]
//! # fn main() {}
//! ```
//!
//! No value of a user is ever part of a text: values are parameters, and names are checked.

#![cfg_attr(
    not(any(feature = "postgres", feature = "mysql", feature = "sqlite")),
    allow(dead_code, unused_imports, unused_macros, reason = "without a database, nothing runs")
)]

mod acquire;
mod api_roles;
mod borrowed;
mod class;
mod database;
mod dialect;
mod error;
mod lent;
mod migrations;
mod outcome;
#[cfg(feature = "postgres")]
pub mod pooler;
mod probe;
mod readiness;
mod rollback;
mod schema;
mod tables;
mod value;
mod wire;

pub use borrowed::{Borrowed, Finish};
pub use class::ErrorClass;
#[cfg(feature = "mysql")]
pub use database::mysql::class_of_number;
#[cfg(feature = "postgres")]
pub use database::postgres::class_of_state;
#[cfg(feature = "sqlite")]
pub use database::sqlite::class_of_code;
pub use database::{Answer, SqlDatabase, by_family};
pub use dialect::{Dialect, Family};
pub use error::SqlError;
pub use lent::Lent;
pub use migrations::{Migrations, ScriptError};
pub use probe::Probe;
pub use rollback::{Rollback, RollbackError};
pub use schema::Schema;
// sqlx-core is exempt from semver, so the other companion crates reach it only through this one.
#[doc(hidden)]
pub use sqlx_core::transaction::TransactionManager;
pub use tables::{BadName, Placement, Tables};
pub use value::{Cell, Executed, Kind, Row, Value, fill};
pub use wire::Wire;
