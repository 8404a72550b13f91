//! Reads a TOML value as the type that its key expects. `${NAME}` can only be written in a string, so strings are
//! accepted for numbers and booleans. A value of the wrong shape is not quoted, because it can be a secret.

use serde::de::{
    Deserializer, Error as _, IntoDeserializer, Unexpected, Visitor,
    value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer},
};
use toml::{Table, Value, de::Error};

pub(super) struct Lenient(pub(super) Value);

impl IntoDeserializer<'_, Error> for Lenient {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

fn entries<'de>(table: Table) -> MapDeserializer<'de, impl Iterator<Item = (String, Lenient)>, Error> {
    MapDeserializer::new(table.into_iter().map(|(key, value)| (key, Lenient(value))))
}

macro_rules! parsed {
    ($variant:ident: $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let parsed = self.0.as_str().and_then(|text| text.trim().parse().ok());
            parsed.map_or(self.0, Value::$variant).deserialize_any(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Lenient {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Table(table) => entries(table).deserialize_any(visitor),
            Value::Array(values) => {
                SeqDeserializer::new(values.into_iter().map(Self)).deserialize_any(visitor)
            }
            other => other.deserialize_any(visitor),
        }
    }

    parsed!(Boolean: deserialize_bool);
    parsed!(Float: deserialize_f32 deserialize_f64);
    parsed!(Integer: deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);
    parsed!(Integer: deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(_) => self.deserialize_any(visitor),
            Value::String(_) => Self(Value::Array(vec![self.0])).deserialize_any(visitor),
            other => Err(Error::invalid_type(Unexpected::Other(other.type_str()), &"a list")),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Table(_) => self.deserialize_any(visitor),
            other => Err(Error::invalid_type(Unexpected::Other(other.type_str()), &"a table")),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.0 {
            Value::Table(table) if table.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(entries(table)))
            }
            other => other.deserialize_enum(name, variants, visitor),
        }
    }

    serde::forward_to_deserialize_any! {
        char str string bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}
