//! Decodes the protobuf form of a built-in type into the JSON that Kubernetes' Go types would give.

use super::cbor;
use super::limits::{DEPTH_MAX, DecodeError, FIELDS_MAX};
use super::schema::{Field, FieldType, SCHEMA, Shape};
use super::wire::{WireMessage, text};
use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::{DateTime, SecondsFormat};
use ringd_wire_format::protobuf::{ProtobufError, Value as WireValue};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// The number of unknown fields that are named.
const UNKNOWN_FIELDS_MAX: usize = 10;

#[derive(Default)]
pub(crate) struct Decoder {
    /// The fields that have a value but are not in the schema, as `MESSAGE field NUMBER`.
    pub unknown_fields: BTreeSet<String>,
    depth: usize,
    field_count: usize,
}

impl Decoder {
    pub(super) fn message(&mut self, name: &str, bytes: &[u8]) -> Result<Map<String, Value>, DecodeError> {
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
        let mut object = Map::new();
        for field in fields {
            match self.field(field, &stored)? {
                Value::Object(inlined) if field.shape == Shape::Inline => object.extend(inlined),
                value if field.omits_zero && is_zero(field, &value) => {}
                value => drop(object.insert(field.name.to_string(), value)),
            }
        }
        self.depth -= 1;
        Ok(object)
    }

    fn field(&mut self, field: &Field, stored: &WireMessage) -> Result<Value, DecodeError> {
        let element = field.element;
        match (field.shape, stored.last(field.number)) {
            (Shape::One | Shape::Inline, None) if element == FieldType::Bytes => Ok(Value::Null),
            (Shape::One | Shape::Inline, None) => self.value(element, zero(element)),
            (Shape::Optional | Shape::List | Shape::Map, None) => Ok(Value::Null),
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
                Ok(list.into())
            }
            (Shape::Map, Some(_)) => {
                let mut map = Map::new();
                for entry in stored.all(field.number) {
                    let entry = WireMessage::parse(entry.bytes()?)?;
                    let value = self.value(element, entry.last(2).unwrap_or(zero(element)))?;
                    map.insert(entry.text(1)?, value);
                }
                Ok(map.into())
            }
        }
    }

    fn value(&mut self, element: FieldType, value: WireValue) -> Result<Value, DecodeError> {
        self.field_count += 1;
        if self.field_count > FIELDS_MAX {
            return Err(DecodeError::TooManyFields);
        }
        let wrapper = || WireMessage::parse(value.bytes()?);
        Ok(match element {
            FieldType::Bool => (value.number()? != 0).into(),
            FieldType::Int32 => (value.number()? as i32).into(),
            FieldType::Int64 => (value.number()? as i64).into(),
            FieldType::String => text(value)?.into(),
            FieldType::Bytes => BASE64_STANDARD.encode(value.bytes()?).into(),
            FieldType::Message(name) => self.message(name, value.bytes()?)?.into(),
            FieldType::Time | FieldType::MicroTime if value.bytes()?.is_empty() => Value::Null,
            FieldType::Strings => wrapper()?.all(1).map(text).collect::<Result<_, _>>()?,
            FieldType::Time => time(&wrapper()?, SecondsFormat::Secs)?.into(),
            FieldType::MicroTime => time(&wrapper()?, SecondsFormat::Micros)?.into(),
            FieldType::Quantity => text(wrapper()?.last(1).unwrap_or(WireValue::Bytes(b"0")))?.into(),
            FieldType::IntOrString => match wrapper()? {
                number if number.integer(1)? == 0 => (number.integer(2)? as i32).into(),
                string => string.text(3)?.into(),
            },
            FieldType::Raw => match wrapper()?.bytes(1)? {
                [] => Value::Null,
                // JSON starts with ASCII, and a CBOR map or tag does not.
                raw @ [0x80..=0xff, ..] => cbor::decode(raw)?,
                raw => serde_json::from_slice(raw)?,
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
fn is_zero(field: &Field, value: &Value) -> bool {
    value.is_null() || (field.shape == Shape::One && (*value == false || *value == 0 || *value == ""))
}

fn time(stored: &WireMessage, precision: SecondsFormat) -> Result<String, DecodeError> {
    let (seconds, nanoseconds) = (stored.integer(1)?, stored.integer(2)?);
    let time = DateTime::from_timestamp(seconds, nanoseconds.clamp(0, 999_999_999) as u32);
    let time = time.ok_or(ProtobufError("a time is out of range"))?;
    Ok(time.to_rfc3339_opts(precision, true))
}
