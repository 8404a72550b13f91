//! Where a fetch starts.

pub mod horizon;
pub mod id_ranges;
pub mod scan_plan;
pub mod watermark;
pub(crate) mod window;
pub mod witnesses;
