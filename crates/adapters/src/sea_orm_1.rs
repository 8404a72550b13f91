//! SeaORM 1.1. Build the outbox with [`Outbox::from_url`].

use std::error::Error;

crate::sea::sea_adapter!(sea_orm_1, execute, query_all);

/// By the chain of sources, because the variant with the error exists only with a feature for a driver.
fn of_sqlx(error: &DbErr) -> Option<&::sqlx_0_8::Error> {
    error.source()?.source()?.downcast_ref()
}
