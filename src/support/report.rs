//! Errors that read well when `main` returns them.

/// Implements `Debug` as `Display`. A `main` that returns an error prints its `Debug` form, and a derived one would
/// show the variant's name instead of the message with its remedy.
macro_rules! debug_as_display {
    ($error:ty) => {
        impl std::fmt::Debug for $error {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }
    };
}

pub(crate) use debug_as_display;
