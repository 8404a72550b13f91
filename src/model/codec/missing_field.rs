//! Finds the field that a payload lacks.
//!
//! The message of a serde error is not safe to log: a custom one can quote the payload in any words. So the payload is
//! decoded again with an error type that holds only the `&'static str` of [`Error::missing_field`].

use std::fmt::Display;

use serde::de::{
    DeserializeOwned, Deserializer, Error, IntoDeserializer, Visitor,
    value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer, StringDeserializer},
};
use serde_json::{Map, Value};

/// `None` if decoding fails for another reason first, as it does at a map whose keys are not strings.
pub(super) fn find<T: DeserializeOwned>(payload: Value) -> Option<&'static str> {
    T::deserialize(Probe(payload)).err()?.0
}

#[derive(Debug, thiserror::Error)]
#[error("the payload does not match the type")]
struct Mismatch(Option<&'static str>);

impl Error for Mismatch {
    fn custom<T: Display>(_: T) -> Self {
        Self(None)
    }

    fn missing_field(field: &'static str) -> Self {
        Self(Some(field))
    }
}

struct Probe(Value);

fn entries(map: Map<String, Value>) -> impl Iterator<Item = (String, Probe)> {
    map.into_iter().map(|(name, value)| (name, Probe(value)))
}

impl IntoDeserializer<'_, Mismatch> for Probe {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Probe {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Array(items) => {
                visitor.visit_seq(SeqDeserializer::<_, Mismatch>::new(items.into_iter().map(Probe)))
            }
            Value::Object(map) => visitor.visit_map(MapDeserializer::<_, Mismatch>::new(entries(map))),
            scalar => scalar.deserialize_any(visitor).map_err(|_| Mismatch(None)),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::String(name) => visitor.visit_enum(StringDeserializer::<Mismatch>::new(name)),
            Value::Object(map) => {
                visitor
                    .visit_enum(MapAccessDeserializer::new(MapDeserializer::<_, Mismatch>::new(entries(map))))
            }
            _ => Err(Mismatch(None)),
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }
}
