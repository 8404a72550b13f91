//! Keylane's outbox and inbox in transactions of other database clients.
//!
//! Enable the feature of your database (`postgres`, `mysql` or `sqlite`) and that of your client, and import the two
//! traits of the client's module. `outbox.on(transaction)` then schedules and cancels, and
//! `inbox.once_for(transaction, delivery, …)` makes an effect happen exactly once.
//!
//! | Client | Feature | Module |
//! | --- | --- | --- |
//! | SeaORM 2 | `sea-orm` | `sea_orm` |
//! | SeaORM 1.1 | `sea-orm-1` | `sea_orm_1` |
//! | Diesel | `diesel` | `diesel` |
//! | diesel-async | `diesel-async` | `diesel_async` |
//! | tokio-postgres | `tokio-postgres` | `tokio_postgres` |
//! | deadpool-postgres | `deadpool-postgres` | `deadpool_postgres` |
//! | sqlx 0.8 | `sqlx-0-8-postgres`, `sqlx-0-8-mysql`, `sqlx-0-8-sqlite` | `sqlx_0_8` |
//!
//! For any other client, implement [`keylane::sql::Client`], and call [`keylane::Outbox::through`] and [`once`].
//! `docs/adapters.md` in the repository has an example for each client.
#![cfg_attr(docsrs, feature(doc_cfg))]
#![allow(
    async_fn_in_trait,
    reason = "the traits are not used generically, so callers see that their futures are Send"
)]

mod builder;
#[cfg(any(
    feature = "sea-orm",
    feature = "sea-orm-1",
    feature = "sqlx-0-8-postgres",
    feature = "sqlx-0-8-mysql",
    feature = "sqlx-0-8-sqlite"
))]
mod codes;
#[cfg(feature = "deadpool-postgres")]
pub mod deadpool_postgres;
#[cfg(feature = "diesel")]
pub mod diesel;
#[cfg(feature = "diesel-async")]
pub mod diesel_async;
#[cfg(feature = "diesel")]
mod diesel_query;
mod inbox;
#[cfg(any(feature = "sea-orm", feature = "sea-orm-1"))]
mod sea;
#[cfg(feature = "sea-orm")]
pub mod sea_orm;
#[cfg(feature = "sea-orm-1")]
pub mod sea_orm_1;
#[cfg(any(feature = "sqlx-0-8-postgres", feature = "sqlx-0-8-mysql", feature = "sqlx-0-8-sqlite"))]
pub mod sqlx_0_8;
#[cfg(feature = "tokio-postgres")]
pub mod tokio_postgres;

pub use builder::BuilderExt;
pub use inbox::once;
pub use keylane_inbox::{Inbox, InboxDatabase, InboxError, Once, OnceError};

/// Compiles the code in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/adapters.md")]
pub struct Page;
