//! Stands in for `otel` without that feature, and compiles to nothing.

use tracing::Span;

use crate::model::record::Headers;

pub(super) fn set_parent(_: &Span, _: Option<&str>, _: Option<&str>) {}

pub(super) fn link<'a>(_: &Span, _: impl Iterator<Item = (Option<&'a str>, Option<&'a str>)>) {}

pub(super) fn inject(_: &mut Headers) {}
