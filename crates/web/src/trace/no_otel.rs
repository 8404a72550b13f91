//! Stands in for `otel` without that feature.

use tracing::Span;

use super::parent::Parent;

pub(super) fn start(_: &Span, _: Option<&Parent>) -> Option<Parent> {
    None
}

pub(super) fn current() -> Option<Parent> {
    None
}

pub(super) fn within<F: Future>(_: Option<&Parent>, work: F) -> F {
    work
}
