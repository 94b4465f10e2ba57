//! Decodes the protobuf form of a built-in type into the JSON that Kubernetes' Go types would give.

use super::cbor;
use super::limits::{DEPTH_MAX, DecodeError, FIELDS_MAX};
use super::schema::{Field, FieldType, MessageId, SCHEMA, Shape};
use super::sink::{Collection, Scalar, Sink, send_json, send_value};
use super::wire::{WireMessage, text};
use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::{DateTime, SecondsFormat};
use ringd_wire_format::protobuf::{ProtobufError, Value as WireValue};
use std::collections::BTreeSet;

/// The number of unknown fields that are named.
const UNKNOWN_FIELDS_MAX: usize = 10;

pub(super) struct Decoder<'s, S> {
    pub sink: &'s mut S,
    /// The fields that have a value but are not in the schema, as `MESSAGE field NUMBER`.
    pub unknown_fields: BTreeSet<String>,
    /// Whether to leave out the JSON and CBOR within the object, such as the sets of its managed fields.
    pub skips_raw: bool,
    depth: usize,
    field_count: usize,
}

/// A value whose kind is known. Only a scalar can be omitted.
enum Decoded<'a> {
    Scalar(Scalar<'a>),
    Message(MessageId, &'a [u8]),
    /// A message whose field 1 is a list of strings.
    Strings(&'a [u8]),
    Json(&'a [u8]),
    Cbor(&'a [u8]),
}

impl<'s, S: Sink> Decoder<'s, S> {
    pub(super) fn new(sink: &'s mut S) -> Self {
        Decoder {
            sink,
            unknown_fields: BTreeSet::new(),
            skips_raw: false,
            depth: 0,
            field_count: 0,
        }
    }

    /// Sends the fields of a message as entries of the map that has begun.
    pub(super) fn entries(&mut self, id: MessageId, bytes: &[u8]) -> Result<(), DecodeError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(DecodeError::TooDeep);
        }
        let message = SCHEMA.message(id);
        let mut stored = WireMessage::default();
        stored.read(bytes)?;
        let mut present = 0u128;
        for (number, value) in &stored.0 {
            let position = usize::try_from(*number)
                .ok()
                .and_then(|number| *message.positions.get(number)?);
            if let Some(position) = position {
                present |= 1 << position;
            } else if !matches!(value, WireValue::Number(0) | WireValue::Bytes([]))
                && self.unknown_fields.len() < UNKNOWN_FIELDS_MAX
            {
                self.unknown_fields.insert(format!("{} field {number}", message.name));
            }
        }
        let mut shown = present | message.always_shown;
        self.field_count += message.fields.len() - shown.count_ones() as usize;
        while shown != 0 {
            let position = shown.trailing_zeros();
            shown &= shown - 1;
            let field = &message.fields[position as usize];
            if present & (1 << position) != 0 {
                self.present_field(field, &stored)?;
            } else if matches!(field.shape, Shape::One | Shape::Inline) && field.element != FieldType::Bytes {
                self.single_field(field, zero(field.element))?;
            } else {
                self.sink.name(field.name);
                self.sink.scalar(Scalar::Null);
            }
        }
        self.depth -= 1;
        Ok(())
    }

    fn present_field(&mut self, field: &Field, stored: &WireMessage) -> Result<(), DecodeError> {
        let element = field.element;
        let collection = match field.shape {
            Shape::List => Collection::List,
            Shape::Map => Collection::Map,
            _ => return self.single_field(field, stored.last(field.number).unwrap_or(zero(element))),
        };
        self.sink.name(field.name);
        self.sink.begin(collection);
        let mut entry = WireMessage::default();
        for value in stored.all(field.number) {
            if collection == Collection::Map {
                entry.read(value.bytes()?)?;
                self.sink.name(&entry.text(1)?);
                self.value(element, entry.last(2).unwrap_or(zero(element)))?;
            } else if element.is_varint() {
                for number in value.numbers() {
                    self.value(element, WireValue::Number(number?))?;
                }
            } else {
                self.value(element, value)?;
            }
        }
        self.sink.end();
        Ok(())
    }

    fn single_field(&mut self, field: &Field, value: WireValue) -> Result<(), DecodeError> {
        match self.decode(field.element, value)? {
            Decoded::Message(id, bytes) if field.shape == Shape::Inline => self.entries(id, bytes),
            Decoded::Scalar(scalar) if field.omits_zero && is_zero(field, &scalar) => Ok(()),
            decoded => {
                self.sink.name(field.name);
                self.send(decoded)
            }
        }
    }

    fn value(&mut self, element: FieldType, value: WireValue) -> Result<(), DecodeError> {
        let decoded = self.decode(element, value)?;
        self.send(decoded)
    }

    fn send(&mut self, decoded: Decoded) -> Result<(), DecodeError> {
        match decoded {
            Decoded::Scalar(scalar) => self.sink.scalar(scalar),
            Decoded::Message(id, bytes) => {
                self.sink.begin(Collection::Map);
                self.entries(id, bytes)?;
                self.sink.end();
            }
            Decoded::Strings(bytes) => {
                self.sink.begin(Collection::List);
                for item in WireMessage::parse(bytes)?.all(1) {
                    self.sink.scalar(Scalar::String(text(item)?));
                }
                self.sink.end();
            }
            Decoded::Json(bytes) => send_json(bytes, self.sink)?,
            Decoded::Cbor(bytes) => send_value(&cbor::decode(bytes)?, self.sink),
        }
        Ok(())
    }

    #[inline(always)]
    fn decode<'a>(&mut self, element: FieldType, value: WireValue<'a>) -> Result<Decoded<'a>, DecodeError> {
        self.field_count += 1;
        if self.field_count > FIELDS_MAX {
            return Err(DecodeError::TooManyFields);
        }
        let mut wrapper = WireMessage::default();
        Ok(Decoded::Scalar(match element {
            FieldType::Bool => Scalar::Bool(value.number()? != 0),
            FieldType::Int32 => Scalar::Number((value.number()? as i32).into()),
            FieldType::Int64 => Scalar::Number((value.number()? as i64).into()),
            FieldType::String => Scalar::String(text(value)?),
            FieldType::Bytes => Scalar::String(BASE64_STANDARD.encode(value.bytes()?).into()),
            FieldType::Message(id) => return Ok(Decoded::Message(id, value.bytes()?)),
            FieldType::Time | FieldType::MicroTime if value.bytes()?.is_empty() => Scalar::Null,
            FieldType::Strings => return Ok(Decoded::Strings(value.bytes()?)),
            FieldType::Time => Scalar::String(time(wrapper.read(value.bytes()?)?, SecondsFormat::Secs)?.into()),
            FieldType::MicroTime => Scalar::String(time(wrapper.read(value.bytes()?)?, SecondsFormat::Micros)?.into()),
            FieldType::Quantity => Scalar::String(text(
                wrapper.read(value.bytes()?)?.last(1).unwrap_or(WireValue::Bytes(b"0")),
            )?),
            FieldType::IntOrString => match wrapper.read(value.bytes()?)? {
                number if number.integer(1)? == 0 => Scalar::Number((number.integer(2)? as i32).into()),
                string => Scalar::String(string.text(3)?),
            },
            FieldType::Raw if self.skips_raw => Scalar::Null,
            FieldType::Raw => match wrapper.read(value.bytes()?)?.bytes(1)? {
                [] | b"null" => Scalar::Null,
                // JSON starts with ASCII, and a CBOR map or tag does not.
                raw @ [0x80..=0xff, ..] => return Ok(Decoded::Cbor(raw)),
                raw => return Ok(Decoded::Json(raw)),
            },
        }))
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
fn is_zero(field: &Field, value: &Scalar) -> bool {
    match value {
        Scalar::Null => true,
        _ if field.shape != Shape::One => false,
        Scalar::Bool(value) => !value,
        Scalar::Number(number) => number.as_i64() == Some(0),
        Scalar::String(text) => text.is_empty(),
    }
}

fn time(stored: &WireMessage, precision: SecondsFormat) -> Result<String, DecodeError> {
    let (seconds, nanoseconds) = (stored.integer(1)?, stored.integer(2)?);
    let time = DateTime::from_timestamp(seconds, nanoseconds.clamp(0, 999_999_999) as u32);
    let time = time.ok_or(ProtobufError("a time is out of range"))?;
    Ok(time.to_rfc3339_opts(precision, true))
}
