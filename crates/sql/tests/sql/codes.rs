//! This crate does not depend on the outbox, so each has its own list of transient codes. They must agree.

use std::{borrow::Cow, error::Error};

use keylane::{
    database::ErrorClass,
    inner::{class_of_code, class_of_number, class_of_state},
};
use keylane_sql::SqlDatabase;
use sqlx::{
    MySql, Postgres, Sqlite,
    error::{DatabaseError, ErrorKind},
};

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Coded {
    code: String,
    message: &'static str,
}

impl DatabaseError for Coded {
    fn message(&self) -> &str {
        self.message
    }

    fn code(&self) -> Option<Cow<'_, str>> {
        Some(Cow::Borrowed(&self.code))
    }

    fn kind(&self) -> ErrorKind {
        ErrorKind::Other
    }

    fn as_error(&self) -> &(dyn Error + Send + Sync + 'static) {
        self
    }

    fn as_error_mut(&mut self) -> &mut (dyn Error + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> Box<dyn Error + Send + Sync> {
        self
    }
}

fn error(code: &str, message: &'static str) -> sqlx::Error {
    Coded { code: code.to_owned(), message }.into()
}

fn assert_agrees<DB: SqlDatabase>(code: &str, class: ErrorClass) {
    use ErrorClass::{Reconnect, Resource, Retry, WrongNode};
    let is_transient = matches!(class, Retry | Reconnect | WrongNode | Resource);
    assert_eq!(DB::is_retryable(&error(code, "")), is_transient, "{} {code}: {class:?}", DB::NAME);
}

#[test]
fn a_code_is_transient_exactly_if_it_is_for_the_outbox() {
    for number in 1..=u16::MAX {
        assert_agrees::<MySql>(&number.to_string(), class_of_number(number));
        assert_agrees::<Sqlite>(&number.to_string(), class_of_code(number.into()));
    }
    let symbols = || ('0'..='9').chain('A'..='Z');
    for class in symbols().flat_map(|first| symbols().map(move |second| format!("{first}{second}"))) {
        for state in (0..20).flat_map(|end| ['0', '3', 'P'].map(|third| format!("{class}{third}{end:02}"))) {
            assert_agrees::<Postgres>(&state, class_of_state(&state));
        }
    }
}

#[test]
fn a_mistake_in_the_setup_is_a_refusal_despite_its_code() {
    for text in ["no such database: shop", "transaction blocks not allowed in statement pooling mode"] {
        assert!(Postgres::is_refusal(&error("08P01", text)), "{text}");
    }
    assert!(Sqlite::is_refusal(&error("17", "no such table: lock_meta")));
}
