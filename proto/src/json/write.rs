//! Transcodes the protobuf wire format to JSON.

use super::BASE64;
use crate::schema::{Field, FieldInfo, Kind, Schema};
use base64::Engine;
use ringd_wire_format::protobuf::{Head, Value, take_field, take_head};
use std::fmt::Write;

/// A streaming transcoder for messages that the server itself encoded: fields in order, repeated values adjacent and no
/// default values. It never buffers a whole message or bytes field, so a message may have any size.
pub struct ProtoToJsonWriter {
    root: ObjectWriter,
    /// Nested messages that are not complete, outermost first, with the bytes that are left of each.
    nested: Vec<(ObjectWriter, usize)>,
    /// The remaining length of an incomplete bytes field.
    bytes_left: usize,
    /// Protobuf input that could not be converted to JSON yet.
    rest: Vec<u8>,
}

impl ProtoToJsonWriter {
    /// Begins the JSON object for a message of this schema.
    pub fn new(schema: &'static Schema, out: &mut String) -> ProtoToJsonWriter {
        ProtoToJsonWriter {
            root: ObjectWriter::begin(schema, out),
            nested: Vec::new(),
            bytes_left: 0,
            rest: Vec::new(),
        }
    }

    /// Consumes the next bytes of the protobuf message and writes as much JSON as possible.
    pub fn feed(&mut self, part: &[u8], out: &mut String) {
        if self.rest.is_empty() {
            self.rest = self.write(part, out).to_vec();
            return;
        }
        let mut wire = std::mem::take(&mut self.rest);
        wire.extend_from_slice(part);
        self.rest = self.write(&wire, out).to_vec();
    }

    /// Converts as much of `wire` to JSON as possible, and returns the unconverted rest.
    fn write<'w>(&mut self, mut wire: &'w [u8], out: &mut String) -> &'w [u8] {
        loop {
            if self.bytes_left > wire.len() {
                // Base64 can only be continued without padding after a multiple of three bytes.
                let (groups, rest) = wire.split_at(wire.len() / 3 * 3);
                BASE64.encode_string(groups, out);
                self.bytes_left -= groups.len();
                return rest;
            }
            if self.bytes_left > 0 {
                let (last, rest) = wire.split_at(std::mem::take(&mut self.bytes_left));
                BASE64.encode_string(last, out);
                out.push('"');
                wire = rest;
            }
            let mut unbounded = usize::MAX;
            let (fields, left) = match self.nested.last_mut() {
                Some((fields, left)) => (fields, left),
                None => (&mut self.root, &mut unbounded),
            };
            let own = &wire[..wire.len().min(*left)];
            let written = own.len() - fields.write(own, out).len();
            (wire, *left) = (&wire[written..], *left - written);
            if *left == 0 {
                self.nested.pop().into_iter().for_each(|(fields, _)| fields.end(out));
                continue;
            }
            let mut content = wire;
            let Ok((number, Head::Bytes(length))) = take_head(&mut content) else {
                return wire;
            };
            let size = length.saturating_add(wire.len() - content.len());
            let Some((field, info)) = fields.find(number).filter(|_| size <= *left) else {
                return wire;
            };
            if field.child().is_none() && !matches!(info.kind, Kind::Bytes) {
                return wire;
            }
            fields.begin_value(number, info, out);
            (wire, *left) = (content, *left - size);
            match field.child() {
                Some(child) => self.nested.push((ObjectWriter::begin(child, out), length)),
                None => {
                    out.push('"');
                    self.bytes_left = length;
                }
            }
        }
    }

    /// Ends the message. Returns whether the input was complete.
    #[must_use]
    pub fn end(self, out: &mut String) -> bool {
        self.root.end(out);
        self.rest.is_empty() && self.nested.is_empty() && self.bytes_left == 0
    }
}

/// The state of the JSON object that is being written for one message.
struct ObjectWriter {
    schema: &'static Schema,
    /// The number of the last field written.
    last: Option<u64>,
    is_in_list: bool,
}

impl ObjectWriter {
    fn begin(schema: &'static Schema, out: &mut String) -> ObjectWriter {
        out.push('{');
        ObjectWriter {
            schema,
            last: None,
            is_in_list: false,
        }
    }

    /// Writes the complete fields in `wire` as JSON, and returns the remaining input.
    fn write<'w>(&mut self, mut wire: &'w [u8], out: &mut String) -> &'w [u8] {
        let mut rest = wire;
        while let Some((number, value)) = take_field(&mut rest) {
            wire = rest;
            let Some((field, info)) = self.find(number) else {
                continue;
            };
            self.begin_value(number, info, out);
            match value {
                Value::Bytes(_) if !matches!(info.kind, Kind::String | Kind::Bytes | Kind::Message) => {
                    write_packed(info, value, out);
                }
                value => write_value(field, info, &value, out),
            }
        }
        wire
    }

    fn find(&self, number: u64) -> Option<(&'static Field, &'static FieldInfo)> {
        self.schema
            .fields()
            .find(|(field, _)| u64::from(field.number()) == number)
    }

    /// Writes the JSON punctuation and key that precede a value of this field.
    fn begin_value(&mut self, number: u64, info: &FieldInfo, out: &mut String) {
        if self.last != Some(number) {
            self.end_list(out);
            if self.last.replace(number).is_some() {
                out.push(',');
            }
            let _ = write!(out, "\"{}\":", info.name);
            if info.is_list {
                out.push('[');
                self.is_in_list = true;
            }
        } else {
            out.push(',');
        }
    }

    fn end_list(&mut self, out: &mut String) {
        if std::mem::take(&mut self.is_in_list) {
            out.push(']');
        }
    }

    fn end(mut self, out: &mut String) {
        self.end_list(out);
        out.push('}');
    }
}

fn write_packed(info: &FieldInfo, packed: Value<'_>, out: &mut String) {
    for (at, number) in packed.numbers().flatten().enumerate() {
        if at > 0 {
            out.push(',');
        }
        write_number(info, number, out);
    }
}

fn write_value(field: &Field, info: &FieldInfo, value: &Value<'_>, out: &mut String) {
    match (value, info.kind) {
        (Value::Number(number), _) => write_number(info, *number, out),
        (Value::Bytes(text), Kind::String) => write_string(&String::from_utf8_lossy(text), out),
        (Value::Bytes(bytes), Kind::Bytes) => write_base64(bytes, out),
        (message, _) => {
            let (Some(child), Ok(message)) = (field.child(), message.bytes()) else {
                return out.push_str("{}");
            };
            let mut fields = ObjectWriter::begin(child, out);
            fields.write(message, out);
            fields.end(out);
        }
    }
}

/// Writes a varint field's value as JSON. Writing to a `String` cannot fail, so the result is ignored.
fn write_number(info: &FieldInfo, number: u64, out: &mut String) {
    let _ = match info.kind {
        Kind::Bool => write!(out, "{}", number != 0),
        Kind::Int32 => write!(out, "{}", number as i32),
        Kind::Uint32 => write!(out, "{}", number as u32),
        Kind::Int64 => write!(out, "\"{}\"", number as i64),
        Kind::Enum(names) => match names.iter().find(|(known, _)| *known == number as i32) {
            Some((_, name)) => write!(out, "\"{name}\""),
            None => write!(out, "{}", number as i32),
        },
        _ => write!(out, "\"{number}\""),
    };
}

fn write_base64(bytes: &[u8], out: &mut String) {
    out.push('"');
    BASE64.encode_string(bytes, out);
    out.push('"');
}

/// Writes a JSON string with its quotes.
pub fn write_string(text: &str, out: &mut String) {
    out.push('"');
    for char in text.chars() {
        let escaped = match char {
            '"' | '\\' => char,
            '\u{8}' => 'b',
            '\u{c}' => 'f',
            '\n' => 'n',
            '\r' => 'r',
            '\t' => 't',
            '\0'..='\u{1f}' => {
                let _ = write!(out, "\\u{:04x}", u32::from(char));
                continue;
            }
            _ => {
                out.push(char);
                continue;
            }
        };
        out.push('\\');
        out.push(escaped);
    }
    out.push('"');
}
