//! A decoded value in JSON's data model, which borrows its text from the stored bytes and from the schema.
//!
//! `serde_json::Value` allocates for every name, string and map, which is most of the work of printing an object.

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Number, Value};
use std::borrow::Cow;
use std::fmt;

pub(super) type Entry<'a> = (Cow<'a, str>, Node<'a>);

#[derive(Debug, PartialEq)]
pub(super) enum Node<'a> {
    Null,
    Bool(bool),
    Number(Number),
    String(Cow<'a, str>),
    List(Vec<Node<'a>>),
    /// Sorted by name, with each name once.
    Map(Vec<Entry<'a>>),
}

impl<'a> Node<'a> {
    /// Of several entries with one name, the last counts.
    pub(super) fn map(mut entries: Vec<Entry<'a>>) -> Node<'a> {
        if !entries.is_sorted_by(|one, other| one.0 < other.0) {
            entries.reverse();
            entries.sort_by(|one, other| one.0.cmp(&other.0));
            entries.dedup_by(|one, other| one.0 == other.0);
        }
        Node::Map(entries)
    }

    /// Checking UTF-8 once is faster than checking each string.
    pub(super) fn from_json(bytes: &'a [u8]) -> serde_json::Result<Node<'a>> {
        serde_json::from_str(str::from_utf8(bytes).map_err(serde_json::Error::custom)?)
    }

    /// Keeps only the entries with these names, in maps at any depth.
    pub(super) fn retain(&mut self, names: &[&str]) {
        match self {
            Node::Map(entries) => {
                entries.retain(|(name, _)| names.contains(&&**name));
                entries.iter_mut().for_each(|(_, value)| value.retain(names));
            }
            Node::List(items) => items.iter_mut().for_each(|item| item.retain(names)),
            _ => {}
        }
    }

    /// The string that a map has under `name`.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        let Node::Map(entries) = self else { return None };
        match entries.iter().find(|(other, _)| other == name)? {
            (_, Node::String(text)) => Some(text),
            _ => None,
        }
    }
}

impl From<Value> for Node<'_> {
    fn from(value: Value) -> Self {
        match value {
            Value::Null => Node::Null,
            Value::Bool(value) => Node::Bool(value),
            Value::Number(number) => Node::Number(number),
            Value::String(text) => Node::String(text.into()),
            Value::Array(items) => Node::List(items.into_iter().map(Node::from).collect()),
            Value::Object(entries) => Node::map(
                entries
                    .into_iter()
                    .map(|(name, value)| (name.into(), value.into()))
                    .collect(),
            ),
        }
    }
}

impl From<Node<'_>> for Value {
    fn from(node: Node<'_>) -> Value {
        match node {
            Node::Null => Value::Null,
            Node::Bool(value) => value.into(),
            Node::Number(number) => number.into(),
            Node::String(text) => text.into(),
            Node::List(items) => items.into_iter().collect(),
            Node::Map(entries) => entries.into_iter().collect(),
        }
    }
}

impl<'a> Deserialize<'a> for Node<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Node<'a>, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'a> Visitor<'a> for NodeVisitor {
    type Value = Node<'a>;

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Node<'a>, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node<'a>, E> {
        Ok(Node::Bool(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Node<'a>, E> {
        Ok(Node::Number(number.into()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Node<'a>, E> {
        Ok(Node::Number(number.into()))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Node<'a>, E> {
        Ok(Number::from_f64(number).map_or(Node::Null, Node::Number))
    }

    fn visit_borrowed_str<E>(self, text: &'a str) -> Result<Node<'a>, E> {
        Ok(Node::String(text.into()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Node<'a>, E> {
        Ok(Node::String(text.to_string().into()))
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut items: A) -> Result<Node<'a>, A::Error> {
        let items = std::iter::from_fn(|| items.next_element().transpose());
        Ok(Node::List(items.collect::<Result<_, _>>()?))
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Node<'a>, A::Error> {
        let mut entries = Vec::new();
        while let Some((name, value)) = map.next_entry()? {
            let Node::String(name) = name else {
                return Err(A::Error::custom("a name is not a string"));
            };
            entries.push((name, value));
        }
        Ok(Node::map(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_read_as_serde_json_reads_it() {
        let text = r#"{"b": 1, "a\u00e9": [-1, 1.5e300, null, true, "\"", {}], "b": 18446744073709551615, "": []}"#;
        let expected: Value = serde_json::from_str(text).unwrap();
        let node = Node::from_json(text.as_bytes()).unwrap();
        assert_eq!(node, Node::from(expected.clone()));
        assert_eq!(Value::from(node), expected);
        assert!(Node::from_json(b"\"\xff\"").is_err());
    }
}
