//! SeaORM 2. It uses the same sqlx as Keylane, so the outbox can share its pool:
//! `Outbox::builder(db.get_postgres_connection_pool().clone())`.

use ::sea_orm::RuntimeErr;

crate::sea::sea_adapter!(sea_orm, execute_raw, query_all_raw);

fn of_sqlx(error: &DbErr) -> Option<&keylane::sqlx::Error> {
    match error {
        DbErr::Exec(RuntimeErr::SqlxError(error)) | DbErr::Query(RuntimeErr::SqlxError(error)) => Some(error),
        _ => None,
    }
}
