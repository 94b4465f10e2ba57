//! Decodes the protobuf form of a built-in type into the JSON that Kubernetes' Go types would give.

use super::cbor;
use super::limits::{DEPTH_MAX, DecodeError, FIELDS_MAX};
use super::node::{Entry, Node};
use super::schema::{Field, FieldType, SCHEMA, Shape};
use super::wire::{WireMessage, text};
use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::{DateTime, SecondsFormat};
use ringd_wire_format::protobuf::{ProtobufError, Value as WireValue};
use std::collections::BTreeSet;

/// The number of unknown fields that are named.
const UNKNOWN_FIELDS_MAX: usize = 10;

#[derive(Default)]
pub(crate) struct Decoder {
    /// The fields that have a value but are not in the schema, as `MESSAGE field NUMBER`.
    pub unknown_fields: BTreeSet<String>,
    /// Whether to leave out the JSON and CBOR within the object, such as the sets of its managed fields.
    skips_raw: bool,
    depth: usize,
    field_count: usize,
}

impl Decoder {
    pub(super) fn without_raw() -> Decoder {
        Decoder {
            skips_raw: true,
            ..Decoder::default()
        }
    }

    pub(super) fn message<'a>(&mut self, name: &str, bytes: &'a [u8]) -> Result<Vec<Entry<'a>>, DecodeError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(DecodeError::TooDeep);
        }
        let (fields, stored) = (SCHEMA.fields(name), WireMessage::parse(bytes)?);
        for (number, value) in &stored.0 {
            let is_unknown = !matches!(value, WireValue::Number(0) | WireValue::Bytes([]))
                && fields.iter().all(|field| u64::from(field.number) != *number);
            if is_unknown && self.unknown_fields.len() < UNKNOWN_FIELDS_MAX {
                self.unknown_fields.insert(format!("{name} field {number}"));
            }
        }
        let mut entries = Vec::with_capacity(fields.len().min(stored.0.len()));
        for field in fields {
            match self.field(field, &stored)? {
                Node::Map(inlined) if field.shape == Shape::Inline => entries.extend(inlined),
                value if field.omits_zero && is_zero(field, &value) => {}
                value => entries.push((field.name.into(), value)),
            }
        }
        self.depth -= 1;
        Ok(entries)
    }

    fn field<'a>(&mut self, field: &Field, stored: &WireMessage<'a>) -> Result<Node<'a>, DecodeError> {
        let element = field.element;
        match (field.shape, stored.last(field.number)) {
            (Shape::One | Shape::Inline, None) if element == FieldType::Bytes => Ok(Node::Null),
            (Shape::One | Shape::Inline, None) => self.value(element, zero(element)),
            (Shape::Optional | Shape::List | Shape::Map, None) => Ok(Node::Null),
            (Shape::One | Shape::Inline | Shape::Optional, Some(value)) => self.value(element, value),
            (Shape::List, Some(_)) => {
                let mut list = Vec::new();
                for value in stored.all(field.number) {
                    if element.is_varint() {
                        for number in value.numbers() {
                            list.push(self.value(element, WireValue::Number(number?))?);
                        }
                    } else {
                        list.push(self.value(element, value)?);
                    }
                }
                Ok(Node::List(list))
            }
            (Shape::Map, Some(_)) => {
                let mut entries = Vec::new();
                for entry in stored.all(field.number) {
                    let entry = WireMessage::parse(entry.bytes()?)?;
                    let value = self.value(element, entry.last(2).unwrap_or(zero(element)))?;
                    entries.push((entry.text(1)?, value));
                }
                Ok(Node::map(entries))
            }
        }
    }

    fn value<'a>(&mut self, element: FieldType, value: WireValue<'a>) -> Result<Node<'a>, DecodeError> {
        self.field_count += 1;
        if self.field_count > FIELDS_MAX {
            return Err(DecodeError::TooManyFields);
        }
        let wrapper = || WireMessage::parse(value.bytes()?);
        Ok(match element {
            FieldType::Bool => Node::Bool(value.number()? != 0),
            FieldType::Int32 => Node::Number((value.number()? as i32).into()),
            FieldType::Int64 => Node::Number((value.number()? as i64).into()),
            FieldType::String => Node::String(text(value)?),
            FieldType::Bytes => Node::String(BASE64_STANDARD.encode(value.bytes()?).into()),
            FieldType::Message(name) => Node::map(self.message(name, value.bytes()?)?),
            FieldType::Time | FieldType::MicroTime if value.bytes()?.is_empty() => Node::Null,
            FieldType::Strings => {
                let strings = wrapper()?;
                Node::List(
                    strings
                        .all(1)
                        .map(|item| text(item).map(Node::String))
                        .collect::<Result<_, _>>()?,
                )
            }
            FieldType::Time => Node::String(time(&wrapper()?, SecondsFormat::Secs)?.into()),
            FieldType::MicroTime => Node::String(time(&wrapper()?, SecondsFormat::Micros)?.into()),
            FieldType::Quantity => Node::String(text(wrapper()?.last(1).unwrap_or(WireValue::Bytes(b"0")))?),
            FieldType::IntOrString => match wrapper()? {
                number if number.integer(1)? == 0 => Node::Number((number.integer(2)? as i32).into()),
                string => Node::String(string.text(3)?),
            },
            FieldType::Raw if self.skips_raw => Node::Null,
            FieldType::Raw => match wrapper()?.bytes(1)? {
                [] => Node::Null,
                // JSON starts with ASCII, and a CBOR map or tag does not.
                raw @ [0x80..=0xff, ..] => cbor::decode(raw)?.into(),
                raw => Node::from_json(raw)?,
            },
        })
    }
}

fn zero(element: FieldType) -> WireValue<'static> {
    if element.is_varint() {
        WireValue::Number(0)
    } else {
        WireValue::Bytes(&[])
    }
}

/// Whether Go's value is the zero value of its type. A pointer to a zero value is not.
fn is_zero(field: &Field, value: &Node) -> bool {
    match value {
        Node::Null => true,
        _ if field.shape != Shape::One => false,
        Node::Bool(value) => !value,
        Node::Number(number) => number.as_i64() == Some(0),
        Node::String(text) => text.is_empty(),
        Node::List(_) | Node::Map(_) => false,
    }
}

fn time(stored: &WireMessage, precision: SecondsFormat) -> Result<String, DecodeError> {
    let (seconds, nanoseconds) = (stored.integer(1)?, stored.integer(2)?);
    let time = DateTime::from_timestamp(seconds, nanoseconds.clamp(0, 999_999_999) as u32);
    let time = time.ok_or(ProtobufError("a time is out of range"))?;
    Ok(time.to_rfc3339_opts(precision, true))
}
