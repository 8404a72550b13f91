//! The results of handler calls, as their spans show them.

use super::{error::HandlerError, forms::BatchResults};
use crate::telemetry::trace::CallResult;

impl CallResult for Result<(), HandlerError> {
    fn error_type(&self) -> Option<&str> {
        let error = self.as_ref().err()?;
        Some(error.fault().class.unwrap_or(error.kind().as_str()))
    }
}

impl CallResult for BatchResults {
    fn error_type(&self) -> Option<&str> {
        self.iter().find_map(CallResult::error_type)
    }
}
