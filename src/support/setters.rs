//! Setters of settings: one line per field of a struct. Code outside of the crate cannot write such a struct
//! as a literal, because the struct may get more fields.

/// A number for a setter: anything that converts into `T`, or a literal without a suffix, which the compiler takes for an
/// `i32`. `Kind` only keeps the two implementations apart, and is inferred.
#[diagnostic::on_unimplemented(message = "`{Self}` does not convert into `{T}`")]
pub trait Number<T, Kind> {
    /// A negative number becomes 0.
    fn get(self) -> T;
}

/// See [`Number`].
pub enum Lossless {}
/// See [`Number`].
pub enum Literal {}

impl<T, N: Into<T>> Number<T, Lossless> for N {
    fn get(self) -> T {
        self.into()
    }
}

macro_rules! literals {
    ($($type:ty),*) => {$(
        impl Number<$type, Literal> for i32 {
            fn get(self) -> $type {
                self.try_into().unwrap_or(0)
            }
        }
    )*};
}

literals!(usize, u32, u64);

/// Setters of numbers, as those of [`setters`].
macro_rules! number_setters {
    ($config:ident { $($field:ident: $type:ty),* $(,)? }) => {
        impl $config {$(
            #[doc = concat!("Sets [`", stringify!($field), "`](field@Self::", stringify!($field), "). ")]
            #[doc = concat!("Takes a literal, or anything that converts into `", stringify!($type), "`.")]
            #[must_use]
            pub fn $field<Kind>(mut self, value: impl $crate::support::setters::Number<$type, Kind>) -> Self {
                self.$field = value.get();
                self
            }
        )*}
    };
}

/// A setter under the name of its field; `Option` fields are set to `Some`.
macro_rules! setters {
    ($config:ident { $($field:ident: $type:ty),* $(; some $some:ident: $inner:ty)* $(,)? }) => {
        impl $config {
            $(
                #[doc = concat!("Sets [`", stringify!($field), "`](field@Self::", stringify!($field), ").")]
                #[must_use]
                pub fn $field(mut self, value: impl Into<$type>) -> Self {
                    self.$field = value.into();
                    self
                }
            )*
            $(
                #[doc = concat!("Sets [`", stringify!($some), "`](field@Self::", stringify!($some), ").")]
                #[must_use]
                pub fn $some(mut self, value: impl Into<$inner>) -> Self {
                    self.$some = Some(value.into());
                    self
                }
            )*
        }
    };
}

pub(crate) use {number_setters, setters};
