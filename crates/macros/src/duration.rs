//! Durations as people write them: `500ms`, `30s`, `1m 30s`, `2h`.

use std::time::Duration;

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Error, LitStr, Result};

/// The duration in the literal.
pub(crate) fn read(literal: &LitStr) -> Result<Duration> {
    parse(&literal.value()).ok_or_else(|| {
        let text = literal.value();
        let advice =
            format!("{text:?} is not a duration: write it like \"500ms\", \"30s\", \"1m 30s\" or \"2h\"");
        Error::new(literal.span(), advice)
    })
}

/// The duration in the literal, which must not be zero. `what` begins the sentence.
pub(crate) fn read_positive(what: &str, literal: &LitStr) -> Result<Duration> {
    let duration = read(literal)?;
    match duration.is_zero() {
        true => Err(Error::new(literal.span(), format!("{what} is zero: set it to at least \"1ms\""))),
        false => Ok(duration),
    }
}

/// An expression of the duration.
pub(crate) fn tokens(duration: Duration) -> TokenStream {
    let (seconds, nanoseconds) = (duration.as_secs(), duration.subsec_nanos());
    quote!(::core::time::Duration::new(#seconds, #nanoseconds))
}

/// Reads what the settings accept. `5M` would be five months, and is more likely a typo for five minutes.
fn parse(text: &str) -> Option<Duration> {
    let has_months = text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M");
    // Any clock can add 2^64 nanoseconds.
    humantime::parse_duration(text)
        .ok()
        .filter(|duration| !has_months && u64::try_from(duration.as_nanos()).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read() {
        let check = |text, milliseconds| assert_eq!(parse(text), Some(Duration::from_millis(milliseconds)));
        check("500ms", 500);
        check("30s", 30_000);
        check("1m 30s", 90_000);
        check("1m30s", 90_000);
        check(" 2h ", 7_200_000);
        check("1d", 86_400_000);
        check("5min", 300_000);
        check("30 s", 30_000);
        check("1.5s", 1_500);
        check("0s", 0);
        assert_eq!(parse("1us 1ns"), Some(Duration::from_nanos(1_001)));
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", " ", "30", "s", "-1s", "30x", "30s,", "1M", "99999999999999999999s", "999999999d"] {
            assert_eq!(parse(text), None, "{text:?}");
        }
    }
}
