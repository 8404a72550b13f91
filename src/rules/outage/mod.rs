//! Outages.

pub(crate) mod circuit;
pub(crate) mod evidence;
pub mod settings;
pub(crate) mod verdict;
