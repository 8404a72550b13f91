//! One record, dead letter or archived record.

use axum::extract::Query;
use serde_json::json;

use crate::{
    page::{Page, Rendered},
    payload::{Draft, MAX_BYTES},
    selection::Target,
    views,
};

pub(crate) async fn show(page: Page, Query(target): Query<Target>) -> Rendered {
    let admin = page.admin();
    let (record, explanation, payload, headers) = if !target.dead
        && let Some(detail) = admin.record(target.id).await?
    {
        let explanation = admin.explain_record(target.id).await?;
        (
            views::explained_record(&detail, explanation.as_ref()),
            explanation,
            detail.record.payload,
            detail.record.headers,
        )
    } else if let Some(letter) = target.dead_letter(admin).await? {
        (views::dead_letter(&letter), None, letter.payload, letter.headers)
    } else {
        let archived = admin.explain_record(target.id).await?.ok_or_else(|| target.missing())?;
        return page
            .render("archived.html", json!({ "explanation": views::explanation(&archived, "") }))
            .await;
    };
    let content = page.user.permissions.payloads.then(|| {
        json!({
            "payload": Draft::for_reading(&payload),
            "bytes": payload.len(),
            "limit": MAX_BYTES,
            "headers": Vec::from_iter(headers),
        })
    });
    let options = page.pinned_options().await?;
    let explanation = explanation.map(|explanation| views::explanation(&explanation, &options));
    page.render("record.html", json!({ "record": record, "explanation": explanation, "content": content }))
        .await
}
