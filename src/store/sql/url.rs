//! A pool from a URL.

use sqlx::{Database, Pool};

use crate::store::OpenError;

/// Opens no connection. The error never repeats the URL, which may have a password.
pub(crate) fn lazy_pool<D: Database>(url: &str) -> Result<Pool<D>, OpenError> {
    let (name, schemes) = (D::NAME, D::URL_SCHEMES);
    let fits = match url.split_once("://") {
        Some((scheme, _)) => schemes.contains(&scheme),
        // A path, as other clients of SQLite take it.
        None => schemes.contains(&"sqlite") && !url.is_empty(),
    };
    if !fits {
        let schemes = Vec::from_iter(schemes.iter().map(|scheme| format!("{scheme}://"))).join(" or ");
        return Err(OpenError::Url { problem: format!("a URL for {name} starts with {schemes}") });
    }
    Pool::connect_lazy(url).map_err(|error| {
        let problem = match error {
            sqlx::Error::Configuration(cause) => cause.to_string(),
            other => other.to_string(),
        };
        OpenError::Url { problem: format!("{problem}; percent-encode special characters in the password") }
    })
}
