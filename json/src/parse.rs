//! Reading JSON text. serde_json parses it, and hands each value to the [`Builder`].

use crate::build::{Builder, Container};
use crate::document::Document;
use crate::error::Error;
use crate::limits::Limits;
use crate::number::{Number, Precision};
use crate::packed::{self, Kind};
use serde_core::de::{self, DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use std::fmt;

impl Document {
    /// Reads a text within the limits for clients.
    pub fn parse(text: &[u8]) -> Result<Document, Error> {
        Document::parse_with(text, &Limits::CLIENT, None)
    }

    /// With a precision, the numbers at the start of each array become floats of that type.
    pub fn parse_with(text: &[u8], limits: &Limits, precision: Option<Precision>) -> Result<Document, Error> {
        let mut parser = serde_json::Deserializer::from_str(str::from_utf8(text).map_err(|_| Error::NotUtf8)?);
        // The parser's own limit is that for clients. The builder checks any other.
        if limits.depth > Limits::CLIENT.depth {
            parser.disable_recursion_limit();
        }
        let mut builder = Builder::new(text.len(), limits, precision);
        let parsed = Value { builder: &mut builder, parent: None }.deserialize(&mut parser).and_then(|()| parser.end());
        parsed.map(|()| builder.finish()).map_err(|error| Error::Syntax(error.to_string()))
    }
}

struct Value<'a, 'b> {
    builder: &'a mut Builder<'b>,
    parent: Option<&'a mut Container>,
}

impl<'de> DeserializeSeed<'de> for Value<'_, '_> {
    type Value = ();

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.builder.constant(self.parent, packed::NULL).map_err(E::custom)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        self.builder.constant(self.parent, if value { packed::TRUE } else { packed::FALSE }).map_err(E::custom)
    }

    fn visit_i64<E: de::Error>(self, int: i64) -> Result<(), E> {
        self.builder.number(self.parent, Number::Int(int)).map_err(E::custom)
    }

    fn visit_u64<E: de::Error>(self, uint: u64) -> Result<(), E> {
        self.builder.number(self.parent, Number::unsigned(uint)).map_err(E::custom)
    }

    fn visit_f64<E: de::Error>(self, float: f64) -> Result<(), E> {
        self.builder.number(self.parent, Number::Float(float)).map_err(E::custom)
    }

    /// The parser borrows only a string without escapes.
    fn visit_borrowed_str<E: de::Error>(self, string: &'de str) -> Result<(), E> {
        self.builder.plain_string(self.parent, string).map_err(E::custom)
    }

    fn visit_str<E: de::Error>(self, string: &str) -> Result<(), E> {
        self.builder.string(self.parent, string).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let Value { builder, mut parent } = self;
        let array = &mut builder.open(parent.as_deref_mut(), Kind::Array).map_err(A::Error::custom)?;
        while elements.next_element_seed(Value { builder, parent: Some(array) })?.is_some() {}
        builder.close(parent, array).map_err(A::Error::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let Value { builder, mut parent } = self;
        let object = &mut builder.open(parent.as_deref_mut(), Kind::Object).map_err(A::Error::custom)?;
        while members.next_key_seed(MemberName { builder, object })?.is_some() {
            members.next_value_seed(Value { builder, parent: Some(object) })?;
        }
        builder.close(parent, object).map_err(A::Error::custom)
    }
}

struct MemberName<'a, 'b> {
    builder: &'a mut Builder<'b>,
    object: &'a mut Container,
}

impl<'de> DeserializeSeed<'de> for MemberName<'_, '_> {
    type Value = ();

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_str(self)
    }
}

impl Visitor<'_> for MemberName<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    #[inline]
    fn visit_str<E: de::Error>(self, name: &str) -> Result<(), E> {
        self.builder.name(self.object, name);
        Ok(())
    }
}
