//! `circuit_breaker`, `circuit_breaker = false` and `circuit_breaker(keys = 10, …)`.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Error, Ident, LitBool, Path, Result, Token, parse::ParseStream, token};

use crate::{
    duration,
    options::{self, Options},
};

const EXAMPLE: &str = "circuit_breaker(keys = 10, probe_interval = \"1s\")";

/// A handler's choice of a circuit breaker.
pub(crate) enum Breaker {
    Off,
    /// The calls of the setters.
    On(TokenStream),
}

impl Breaker {
    const KNOWN: &[&str] = &["keys", "probe_interval", "max_probe_interval", "ramp_up"];

    pub(crate) fn read(name: &Ident, input: ParseStream<'_>) -> Result<Self> {
        if input.peek(Token![=]) && !options::value::<LitBool>(name, input, "circuit_breaker = false")?.value
        {
            return Ok(Self::Off);
        }
        let mut setters = TokenStream::new();
        if input.peek(token::Paren) {
            Options::new(Self::KNOWN).read(&options::inside(name, input, EXAMPLE)?, |name, input| {
                let value = value(name, input)?;
                setters.extend(quote!(.#name(#value)));
                Ok(())
            })?;
        }
        Ok(Self::On(setters))
    }

    /// The call on a registration.
    pub(crate) fn tokens(&self, keylane: &Path) -> TokenStream {
        match self {
            Self::Off => quote!(.without_circuit_breaker()),
            Self::On(setters) => {
                quote!(.circuit_breaker(<#keylane::CircuitBreaker as ::core::default::Default>::default()#setters))
            }
        }
    }
}

fn value(name: &Ident, input: ParseStream<'_>) -> Result<TokenStream> {
    if name == "keys" {
        return match options::count::<usize>(name, input, "keys = 10")? {
            (0 | 1, span) => {
                Err(Error::new(span, "one key cannot tell an outage from a bad record: write at least 2"))
            }
            (keys, _) => Ok(quote!(#keys)),
        };
    }
    let literal = options::value(name, input, &format!("{name} = \"10s\""))?;
    let time = match name == "ramp_up" {
        true => duration::read(&literal)?,
        false => duration::read_positive("the interval", &literal)?,
    };
    Ok(duration::tokens(time))
}
