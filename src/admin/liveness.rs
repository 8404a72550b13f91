//! Whether anything delivers.

use super::Admin;
use crate::store::StoreError;

impl Admin {
    /// Whether a worker is alive in any process.
    pub(crate) async fn has_live_worker(&self) -> Result<bool, StoreError> {
        Ok(self.fleet().await?.members.iter().any(|member| member.live))
    }
}
