//! Error codes of any version of sqlx, without a feature for its driver.

use keylane::sql::Family;

/// The code that Keylane classifies by. Only the MySQL driver's own type has the error number, but its text begins
/// with it.
pub(crate) fn code(family: Family, sqlstate: Option<&str>, text: &str) -> String {
    match family {
        Family::MySql => text.chars().take_while(char::is_ascii_digit).collect(),
        _ => sqlstate.unwrap_or_default().to_owned(),
    }
}

/// Converts a client's error, given the error of sqlx within it, if any.
macro_rules! client_error {
    ($family:expr, $error:expr, $of_sqlx:expr) => {{
        let server = $of_sqlx.and_then(|error| error.as_database_error()).map(|server| {
            let code = crate::codes::code($family, server.code().as_deref(), &server.to_string());
            (code, server.message().to_owned())
        });
        match server {
            Some((code, message)) => keylane::sql::ClientError::server(code, message, $error),
            None => keylane::sql::ClientError::connection($error),
        }
    }};
}

pub(crate) use client_error;
