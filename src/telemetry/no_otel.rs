//! Stands in for `otel` without that feature, and compiles to nothing.

use futures::future::BoxFuture;
use tracing::Span;

use crate::model::record::{Headers, Record};

pub(super) const KIND: Option<&str> = None;

pub(super) fn set_parent(_: &Span, _: Option<&str>, _: Option<&str>) {}

pub(super) fn link<'a>(_: &Span, _: impl Iterator<Item = (Option<&'a str>, Option<&'a str>)>) {}

pub(super) fn describe(_: &Span, _: &[&Record]) {}

pub(super) fn fail(_: &Span, _: &str) {}

pub(super) fn within<'a, T>(
    _: &Span,
    _: Option<&str>,
    _: Option<&str>,
    call: BoxFuture<'a, T>,
) -> BoxFuture<'a, T> {
    call
}

pub(super) fn inject(_: &mut Headers) {}
