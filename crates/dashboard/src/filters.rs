//! Removes the spaces around a pasted filter. It redirects, so that a list and its actions still share one exact address.

use axum::{
    extract::{Query, Request},
    middleware::Next,
    response::{IntoResponse, Redirect, Response},
};

use crate::{format::query_value, page::Page, pages::keys::has_records, problem::Problem};

pub(crate) async fn trim(
    Query(mut fields): Query<Vec<(String, String)>>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    // After the last record of a key with spaces is discarded, its list must not turn into that of another key.
    let Some(page) = request.extensions().get::<Page>().filter(|page| !page.shows_outcome()) else {
        return Ok(next.run(request).await);
    };
    let mut has_changed = false;
    for (name, value) in fields.iter_mut().filter(|(_, value)| value.trim() != value) {
        let is_stray = match name.as_str() {
            "handler" | "type" => true,
            "key" => !has_records(page.admin(), value).await?,
            _ => false,
        };
        if is_stray {
            *value = value.trim().to_owned();
            has_changed = true;
        }
    }
    if !has_changed {
        return Ok(next.run(request).await);
    }
    let list = request.uri().path().rsplit('/').next().unwrap_or_default();
    let fields = fields.iter().map(|(name, value)| format!("{}={}", query_value(name), query_value(value)));
    Ok(Redirect::to(&format!("{list}?{}", Vec::from_iter(fields).join("&"))).into_response())
}
