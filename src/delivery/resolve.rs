//! Finds out what became of a write whose reply was lost.

use super::writes::AFTER_ERROR;
use crate::{
    store::{FenceRow, Resolution, Store, StoreError},
    telemetry::{Observers, Signal},
};

/// Asks the counter of the fence row whether a write with a lost reply was applied. Tries until the database
/// answers, and passes each error to `failed`.
pub(super) async fn resolve(
    store: &dyn Store,
    observers: &Observers,
    fence: FenceRow,
    mut failed: impl FnMut(&StoreError),
) -> Resolution {
    let mut pause = AFTER_ERROR.first;
    loop {
        match store.resolve(fence).await {
            Ok(resolution) => {
                let applied = resolution == Resolution::Applied;
                observers.emit(Signal::LostReplyResolved { applied });
                return resolution;
            }
            Err(error) => {
                observers.emit(error.signal());
                failed(&error);
            }
        }
        tokio::time::sleep(pause).await;
        pause = AFTER_ERROR.after(pause);
    }
}
