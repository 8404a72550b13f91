//! Stands in for `export` without the feature `metrics`, and compiles to nothing.

use std::{sync::Arc, time::Duration};

use super::{Observer, alarms::Assessment, backlog::Census};
use crate::{model::name::Name, partition::PartitionSet};

pub(super) struct HandlerMetrics;

impl HandlerMetrics {
    pub(super) fn new(_: &str, _: &str, _: &[&str]) -> Self {
        Self
    }
    pub(super) fn called(&self, _: Duration) {}
    pub(super) fn delivered(&self, _: Duration) {}
    pub(super) fn ended(&self, _: usize) {}
}

pub(crate) fn observer(_: String) -> Option<Arc<dyn Observer>> {
    None
}

pub(crate) struct Gauges;

impl Gauges {
    pub(crate) fn new(_: String) -> Self {
        Self
    }
    pub(crate) fn backlog(&mut self, _: &Census, _: &Assessment) {}
    pub(crate) fn handler(&mut self, _: &Name, _: bool, _: &Census, _: &Assessment) {}
    pub(crate) fn partitions(&mut self, _: &Census, _: PartitionSet, _: PartitionSet) {}
    pub(crate) fn finish(&mut self) {}
}
