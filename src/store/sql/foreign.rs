//! The producer's side over a [`Client`](crate::sql::Client): the statements of sqlx's, with only three types of
//! parameters and no arrays.

use std::{borrow::Cow, marker::PhantomData, sync::Arc};

use keylane_sql::Probe;

use super::{
    cancel::{cancel_records, waiting_since},
    connection::{call::store_error, work::already_ended},
    dialect::Family,
    driver::{self, Driver, DriverResult, Kind, Row, Value},
    insert::Producer,
    producer::{insert_dedup_key, inserts},
    rows::kept_parts,
    wire::Wire,
};
use crate::{
    database::Writer,
    handler::BoxFuture,
    model::{
        client::{AnyClient, Cell, Column, Query, Rejection},
        record::{Cancel, DedupKey, NewRecord, Waiting},
    },
    store::StoreError,
    store::location::{Elsewhere, Location},
    support::naming,
};

/// A transaction of another client, and the tables to write to.
pub(crate) struct Foreign<'a, D> {
    producer: &'a Producer,
    client: &'a mut dyn AnyClient,
    database: PhantomData<fn() -> D>,
}

impl<'a, D> Foreign<'a, D> {
    pub(crate) fn new(producer: &'a Producer, client: &'a mut dyn AnyClient) -> Self {
        Self { producer, client, database: PhantomData }
    }
}

impl<D: Driver> Writer for Foreign<'_, D> {
    fn locate<'a>(
        &'a mut self,
        workers: &'a Location,
    ) -> BoxFuture<'a, Result<Option<Elsewhere>, StoreError>> {
        Box::pin(async move {
            let Producer { tables, sql, .. } = self.producer;
            super::location::compare::<D>(self, tables, sql, workers)
                .await
                .map_err(failed::<D>("locate tables"))
        })
    }

    fn in_transaction(&mut self) -> BoxFuture<'_, Result<bool, StoreError>> {
        let family = match D::FAMILY {
            Family::Postgres => keylane_sql::Family::Postgres,
            Family::MySql => keylane_sql::Family::MySql,
            Family::Sqlite => keylane_sql::Family::Sqlite,
        };
        Box::pin(async move {
            let is_counted = self.client.in_transaction();
            match is_counted
                && self.has_lost_transaction(family).await.map_err(failed::<D>("find transaction"))?
            {
                true => Err(already_ended()),
                false => Ok(is_counted),
            }
        })
    }

    fn insert<'a>(&'a mut self, records: &'a [NewRecord]) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            for insert in inserts::<D>(self.producer, records) {
                let insert = insert?;
                for rows in kept_parts(insert.rows) {
                    let values = rows.iter().flat_map(|row| insert.values(D::FAMILY, row)).collect();
                    let done = self.execute(insert.text(&D::DIALECT, rows.len()), values).await;
                    done.map_err(failed::<D>("insert"))?;
                }
            }
            Ok(())
        })
    }

    fn insert_dedup_key<'a>(
        &'a mut self,
        dedup_key: DedupKey<'a>,
    ) -> BoxFuture<'a, Result<bool, StoreError>> {
        Box::pin(async move {
            let producer = self.producer;
            insert_dedup_key::<D>(self, producer, dedup_key).await.map_err(failed::<D>("insert dedup key"))
        })
    }

    fn lock_keys<'a>(&'a mut self, keys: &'a [&'a str]) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let (producer, failed) = (self.producer, failed::<D>("lock keys"));
            let sql = producer.statements::<D>(self).await.map_err(&failed)?;
            for (text, values) in D::locks(producer, sql, keys) {
                self.execute(text.into(), values).await.map_err(&failed)?;
            }
            Ok(())
        })
    }

    fn waiting_since<'a>(
        &'a mut self,
        of: (&'a str, &'a str),
    ) -> BoxFuture<'a, Result<Option<Waiting>, StoreError>> {
        Box::pin(async move {
            let producer = self.producer;
            waiting_since::<D>(self, producer, of).await.map_err(failed::<D>("debounce"))
        })
    }

    fn cancel<'a>(&'a mut self, cancel: &'a Cancel) -> BoxFuture<'a, Result<u64, StoreError>> {
        Box::pin(async move {
            let producer = self.producer;
            cancel_records::<D>(self, producer, cancel).await.map_err(failed::<D>("cancel"))
        })
    }
}

impl<D: Driver> Probe for Foreign<'_, D> {
    fn run(&mut self, sql: &'static str) -> DriverResult<'_, ()> {
        Box::pin(async move { Ok(self.client.command(query(D::FAMILY, sql, Vec::new())).await?) })
    }
}

impl<D: Driver> Wire for Foreign<'_, D> {
    fn execute(&mut self, sql: Arc<str>, values: Vec<Value>) -> DriverResult<'_, u64> {
        Box::pin(async move {
            let text = with_casts(D::FAMILY, &sql, &values);
            Ok(self.client.execute(query(D::FAMILY, &text, values)).await?)
        })
    }

    fn query(
        &mut self,
        sql: Arc<str>,
        values: Vec<Value>,
        kinds: &'static [Kind],
    ) -> DriverResult<'_, Vec<Row>> {
        let column = |kind: &Kind| if matches!(kind, Kind::Int) { Column::Int } else { Column::Text };
        let cell = |cell| match cell {
            Cell::Null => driver::Cell::Null,
            Cell::Int(number) => driver::Cell::Int(number),
            Cell::Text(text) => driver::Cell::Text(text),
            Cell::Bytes(bytes) => driver::Cell::Text(String::from_utf8_lossy(&bytes).into_owned()),
        };
        Box::pin(async move {
            let (text, columns) =
                (with_casts(D::FAMILY, &sql, &values), Vec::from_iter(kinds.iter().map(column)));
            let rows = self.client.query(query(D::FAMILY, &text, values), &columns).await?;
            Ok(rows.into_iter().map(|row| Row(row.into_iter().map(cell).collect())).collect())
        })
    }
}

fn query(family: Family, text: &str, values: Vec<Value>) -> Query<'_> {
    let reusable = naming::are_given() && !values.is_empty();
    let parameter = |value| match value {
        Value::Int(number) => Cell::Int(number),
        Value::SmallInt(number) => Cell::Int(number.into()),
        Value::Text(text) => Cell::Text(text),
        Value::Bytes(bytes) => Cell::Bytes(bytes),
        Value::Uuid(uuid) => Cell::Text(uuid.simple().encode_lower(&mut [0; 32]).to_owned()),
        Value::Null => Cell::Null,
    };
    Query::new(family, text, values.into_iter().map(parameter).collect(), reusable)
}

/// Casts the parameters that are sent in another type than PostgreSQL's column has, so that no client needs a feature
/// for UUIDs.
fn with_casts<'a>(family: Family, sql: &'a str, values: &[Value]) -> Cow<'a, str> {
    if family != Family::Postgres {
        return sql.into();
    }
    let mut parts = sql.split('$');
    let mut text = String::with_capacity(sql.len() + 3 * values.len());
    text.push_str(parts.next().unwrap_or_default());
    for part in parts {
        let (number, rest) = part.split_at(part.bytes().take_while(u8::is_ascii_digit).count());
        let cast = match number.parse().ok().and_then(|number: usize| values.get(number.checked_sub(1)?)) {
            Some(Value::Uuid(_)) => "::text::uuid",
            Some(Value::SmallInt(_)) => "::int8",
            _ => "",
        };
        text.extend(["$", number, cast, rest]);
    }
    text.into()
}

/// Classifies an error, and makes the client's own error its cause.
fn failed<D: Driver>(call: &'static str) -> impl Fn(sqlx::Error) -> StoreError {
    move |error| {
        let mut error = store_error::<D>(call, error);
        error.cause = match error.cause.downcast::<sqlx::Error>().map(|cause| *cause) {
            Ok(sqlx::Error::Database(server)) => match server.try_downcast::<Rejection>() {
                Ok(rejection) => rejection.cause,
                Err(other) => other.into_error(),
            },
            Ok(other) => other.into(),
            Err(other) => other,
        };
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_is_cast_wherever_it_occurs() {
        let values = [Value::SmallInt(7), Value::Uuid(uuid::Uuid::nil()), Value::Int(1)];
        assert_eq!(
            with_casts(Family::Postgres, "$2 $1 $3 '$.a' $1 $2", &values),
            "$2::text::uuid $1::int8 $3 '$.a' $1::int8 $2::text::uuid"
        );
    }
}
