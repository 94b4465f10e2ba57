//! Passes a value in JSON's data model from its decoder to its consumer, without a tree in between.
//!
//! Building a tree would be most of the work of printing an object.

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use std::borrow::Cow;
use std::fmt;

pub(super) enum Scalar<'a> {
    Null,
    Bool(bool),
    Number(Number),
    String(Cow<'a, str>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Collection {
    List,
    Map,
}

/// Receives the parts of one value. The entries of a map come in any order, and the last with a name counts.
pub(super) trait Sink {
    fn scalar(&mut self, scalar: Scalar<'_>);

    fn begin(&mut self, collection: Collection);

    /// Precedes each value of a map.
    fn name(&mut self, name: &str);

    fn end(&mut self);

    /// Most values in an object's managed fields are empty maps.
    fn empty_map(&mut self) {
        self.begin(Collection::Map);
        self.end();
    }
}

pub(super) fn send_value(value: &Value, sink: &mut impl Sink) {
    match value {
        Value::Null => sink.scalar(Scalar::Null),
        Value::Bool(value) => sink.scalar(Scalar::Bool(*value)),
        Value::Number(number) => sink.scalar(Scalar::Number(number.clone())),
        Value::String(text) => sink.scalar(Scalar::String(text.into())),
        Value::Array(items) => {
            sink.begin(Collection::List);
            items.iter().for_each(|item| send_value(item, sink));
            sink.end();
        }
        Value::Object(entries) => {
            sink.begin(Collection::Map);
            for (name, value) in entries {
                sink.name(name);
                send_value(value, sink);
            }
            sink.end();
        }
    }
}

pub(super) fn send_json(bytes: &[u8], sink: &mut impl Sink) -> serde_json::Result<()> {
    // Checking UTF-8 once is faster than checking each string.
    let mut parser = serde_json::Deserializer::from_str(str::from_utf8(bytes).map_err(Error::custom)?);
    JsonValue(sink).deserialize(&mut parser)?;
    parser.end()
}

struct JsonValue<'s, S>(&'s mut S);
/// The first name begins its map.
struct JsonName<'s, S> {
    sink: &'s mut S,
    is_first: bool,
}

impl<'de, S: Sink> DeserializeSeed<'de> for JsonValue<'_, S> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<S: Sink> JsonValue<'_, S> {
    fn send<E>(self, scalar: Scalar<'_>) -> Result<(), E> {
        self.0.scalar(scalar);
        Ok(())
    }
}

impl<'de, S: Sink> Visitor<'de> for JsonValue<'_, S> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.send(Scalar::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.send(Scalar::Bool(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<(), E> {
        self.send(Scalar::Number(number.into()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<(), E> {
        self.send(Scalar::Number(number.into()))
    }

    fn visit_f64<E>(self, number: f64) -> Result<(), E> {
        self.send(Number::from_f64(number).map_or(Scalar::Null, Scalar::Number))
    }

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        self.send(Scalar::String(text.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.0.begin(Collection::List);
        while items.next_element_seed(JsonValue(self.0))?.is_some() {}
        self.0.end();
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let sink = self.0;
        let mut is_first = true;
        while entries.next_key_seed(JsonName { sink, is_first })?.is_some() {
            entries.next_value_seed(JsonValue(sink))?;
            is_first = false;
        }
        if is_first {
            sink.empty_map();
        } else {
            sink.end();
        }
        Ok(())
    }
}

impl<'de, S: Sink> DeserializeSeed<'de> for JsonName<'_, S> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_str(self)
    }
}

impl<S: Sink> Visitor<'_> for JsonName<'_, S> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<(), E> {
        if self.is_first {
            self.sink.begin(Collection::Map);
        }
        self.sink.name(name);
        Ok(())
    }
}

/// Builds the tree, for the callers that look into an object.
#[derive(Default)]
pub(super) struct TreeBuilder {
    /// The collections that have begun, each with the name of its next value.
    open: Vec<(Value, String)>,
    pub value: Value,
}

impl TreeBuilder {
    fn add(&mut self, value: Value) {
        match self.open.last_mut() {
            Some((Value::Array(items), _)) => items.push(value),
            Some((Value::Object(entries), name)) => drop(entries.insert(std::mem::take(name), value)),
            _ => self.value = value,
        }
    }
}

impl Sink for TreeBuilder {
    fn scalar(&mut self, scalar: Scalar<'_>) {
        self.add(match scalar {
            Scalar::Null => Value::Null,
            Scalar::Bool(value) => value.into(),
            Scalar::Number(number) => number.into(),
            Scalar::String(text) => text.into(),
        });
    }

    fn begin(&mut self, collection: Collection) {
        let empty = match collection {
            Collection::List => Value::Array(Vec::new()),
            Collection::Map => Value::Object(Map::new()),
        };
        self.open.push((empty, String::new()));
    }

    fn name(&mut self, name: &str) {
        if let Some((_, next)) = self.open.last_mut() {
            *next = name.to_string();
        }
    }

    fn end(&mut self) {
        if let Some((collection, _)) = self.open.pop() {
            self.add(collection);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_read_as_serde_json_reads_it() {
        let text = r#"{"b": 1, "a\u00e9": [-1, 1.5e300, null, true, "\"", {}], "b": 18446744073709551615, "": []}"#;
        let expected: Value = serde_json::from_str(text).unwrap();
        let [mut parsed, mut copied] = [(); 2].map(|()| TreeBuilder::default());
        send_json(text.as_bytes(), &mut parsed).unwrap();
        send_value(&expected, &mut copied);
        assert_eq!((&parsed.value, &copied.value), (&expected, &expected));
        for invalid in [&b"\"\xff\""[..], b"{} x", b"[1"] {
            assert!(send_json(invalid, &mut TreeBuilder::default()).is_err());
        }
    }
}
