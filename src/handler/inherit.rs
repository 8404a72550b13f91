//! Headers that pass from the records of a call to the events that it schedules.

use super::calls::BoxFuture;
use crate::model::record::{Headers, Record};

tokio::task_local! {
    static INHERITED: Headers;
}

/// Makes the named headers of the records available to what the call schedules.
pub(super) fn inheriting<'a, T: 'a>(
    names: &[String],
    records: &[&Record],
    call: BoxFuture<'a, T>,
) -> BoxFuture<'a, T> {
    let header = |name: &String| Some((name.clone(), shared_header(records, name)?.to_owned()));
    let headers: Headers = names.iter().filter_map(header).collect();
    if headers.is_empty() { call } else { Box::pin(INHERITED.scope(headers, call)) }
}

/// The headers that an event inherits if the current task schedules it now.
pub(crate) fn inherited_headers() -> Headers {
    INHERITED.try_with(Headers::clone).unwrap_or_default()
}

/// The value of a header, if all records have the same.
pub(super) fn shared_header<'a>(records: &[&'a Record], name: &str) -> Option<&'a str> {
    let mut values = records.iter().map(|record| record.delivery.headers.get(name));
    let first = values.next()??;
    values.all(|value| value == Some(first)).then_some(first)
}
