//! The HTTP API. A request commits its rows, its event and its stored response together.

use axum::{
    Extension, Json, Router,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::post,
};
use keylane::{Outbox, OutboxEvent};
use keylane_web::{
    Answer, Claim, EnvelopeLayer, IdempotencyLayer, Limit, RateLimitLayer, ResultEnvelope, SqlStore,
    TraceIdLayer,
};
use serde::Deserialize;
use sqlx::{PgPool, PgTransaction, Postgres};

use crate::{
    Result,
    lifecycle::{OrderCancelled, OrderPlaced},
};

/// A real service takes the customer from its authentication layer.
const CUSTOMER: &str = "ann";

#[derive(Clone)]
struct Shop {
    pool: PgPool,
    outbox: Outbox<Postgres>,
    responses: SqlStore<Postgres>,
}

#[derive(Deserialize)]
struct NewOrder {
    item: String,
}

pub(crate) fn router(
    pool: PgPool,
    outbox: Outbox<Postgres>,
    responses: SqlStore<Postgres>,
) -> Result<Router> {
    let idempotency =
        IdempotencyLayer::builder(responses.clone(), "orders").by(|_| Some(CUSTOMER.to_owned()));
    Ok(Router::new()
        .route("/orders", post(place))
        .route("/orders/{id}/cancel", post(cancel))
        // The last layer sees a request first.
        .layer(idempotency.required().build()?)
        .layer(RateLimitLayer::builder("orders", Limit::per_second(200)).build()?)
        .layer(EnvelopeLayer::new())
        .layer(TraceIdLayer::new())
        .with_state(Shop { pool, outbox, responses }))
}

async fn place(
    State(shop): State<Shop>,
    Extension(claim): Extension<Claim>,
    Json(order): Json<NewOrder>,
) -> Result<Response, StatusCode> {
    let mut tx = shop.pool.begin().await.map_err(internal)?;
    let insert = sqlx::query_scalar("INSERT INTO orders (customer, item) VALUES ($1, $2) RETURNING id");
    let id = insert.bind(CUSTOMER).bind(order.item).fetch_one(&mut *tx).await.map_err(internal)?;
    shop.accept(tx, &claim, OrderPlaced { id }).await.map_err(internal)
}

async fn cancel(
    State(shop): State<Shop>,
    Extension(claim): Extension<Claim>,
    Path(id): Path<i64>,
) -> Result<Response, StatusCode> {
    let mut tx = shop.pool.begin().await.map_err(internal)?;
    let order = sqlx::query("SELECT 1 FROM orders WHERE id = $1 AND customer = $2 FOR UPDATE");
    order
        .bind(id)
        .bind(CUSTOMER)
        .fetch_optional(&mut *tx)
        .await
        .map_err(internal)?
        .ok_or(StatusCode::NOT_FOUND)?;
    shop.accept(tx, &claim, OrderCancelled { id }).await.map_err(internal)
}

impl Shop {
    async fn accept(
        &self,
        mut tx: PgTransaction<'static>,
        claim: &Claim,
        event: impl OutboxEvent,
    ) -> Result<Response> {
        self.outbox.schedule(&mut tx, &event).await?;
        let answer = Answer::json(StatusCode::ACCEPTED, &ResultEnvelope::ok(event))?;
        self.responses.finish_in(&mut tx, claim, &answer).await?;
        tx.commit().await?;
        self.outbox.wake();
        Ok(answer.response().into_response())
    }
}

fn internal(error: impl std::fmt::Display) -> StatusCode {
    tracing::error!(%error, "request failed");
    StatusCode::INTERNAL_SERVER_ERROR
}
