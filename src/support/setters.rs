//! Setters of settings: one line per field of a struct. Code outside of the crate cannot write such a struct
//! as a literal, because the struct may get more fields.

/// Setters of numbers. `TryInto` admits everything that `Into` does, and also a literal without a suffix, which the
/// compiler takes for an `i32`.
macro_rules! number_setters {
    ($config:ident { $($field:ident: $type:ty),* $(,)? }) => {
        impl $config {$(
            #[doc = concat!("Sets [`", stringify!($field), "`](field@Self::", stringify!($field), "). ")]
            #[doc = concat!("A number outside the range of `", stringify!($type), "` becomes 0.")]
            #[must_use]
            pub fn $field(mut self, value: impl TryInto<$type>) -> Self {
                self.$field = value.try_into().unwrap_or(0);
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

#[cfg(test)]
#[expect(unreachable_pub, reason = "the macro writes public setters")]
mod tests {
    use std::num::NonZeroUsize;

    struct Limits {
        size: usize,
    }

    number_setters! { Limits { size: usize } }

    #[test]
    fn a_number_setter_takes_literals_and_whatever_converts() {
        fn forwarded(value: impl Into<usize>) -> usize {
            Limits { size: 9 }.size(value).size
        }
        assert_eq!(Limits { size: 9 }.size(2).size, 2);
        assert_eq!(Limits { size: 9 }.size(-1).size, 0);
        assert_eq!((forwarded(3_u8), forwarded(NonZeroUsize::MIN)), (3, 1));
    }
}
