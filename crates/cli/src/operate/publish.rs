//! The undo of `keylane handlers retire`.

use crate::suggestions::quoted;

/// The command that publishes a handler for these types.
pub(crate) fn publish_command(handler: &str, record_types: &[String]) -> String {
    let types: String = record_types.iter().map(|name| format!(" --type {}", quoted(name))).collect();
    format!("keylane handlers publish {}{types}", quoted(handler))
}
