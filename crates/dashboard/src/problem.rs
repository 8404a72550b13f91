//! The error of a request.

use axum::{
    Extension,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use keylane::StoreError;

#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    pub(crate) title: &'static str,
    pub(crate) detail: String,
    /// The list to return to, instead of the overview.
    pub(crate) list: Option<String>,
    /// What the operator had typed.
    pub(crate) draft: Option<String>,
}

impl Problem {
    pub(crate) fn new(status: StatusCode, title: &'static str, detail: impl Into<String>) -> Self {
        Self { status, title, detail: detail.into(), list: None, draft: None }
    }

    pub(crate) fn back_to(self, list: String) -> Self {
        Self { list: Some(list), ..self }
    }

    /// Describes the response of an extractor that has rejected the request.
    pub(crate) fn of_rejection(status: StatusCode) -> Option<Self> {
        let detail = match status {
            StatusCode::BAD_REQUEST => {
                "A parameter in this address is missing or invalid. Check that the link is complete, and that ids are numbers."
            }
            StatusCode::UNPROCESSABLE_ENTITY => "The form is incomplete. Reload it and try again.",
            StatusCode::PAYLOAD_TOO_LARGE => "The form exceeds the limit of 2 MiB. Use the CLI.",
            _ => return None,
        };
        Some(Self { status, ..Self::invalid(detail) })
    }

    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "Invalid request", detail)
    }

    pub(crate) fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "Not permitted", detail)
    }

    pub(crate) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Not found", detail)
    }

    pub(crate) fn outage(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "Database unavailable", detail)
    }

    pub(crate) fn internal(error: impl std::error::Error) -> Self {
        tracing::error!(%error, "dashboard request failed");
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "Internal error", "The dashboard's log has the details.")
    }
}

impl From<StoreError> for Problem {
    fn from(error: StoreError) -> Self {
        Self::outage(error.to_string())
    }
}

/// Plain text. For an accepted user, the middleware turns the extension into a page.
impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let challenge = (self.status == StatusCode::UNAUTHORIZED)
            .then_some([("www-authenticate", r#"Basic realm="Keylane", charset="UTF-8""#)]);
        (self.status, challenge, Extension(self.clone()), self.detail).into_response()
    }
}
