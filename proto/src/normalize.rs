//! Checks an encoded message against its schema, and removes what decoders could disagree on.
//!
//! Protobuf allows bytes that leave no trace in the decoded message: unknown fields, fields with the wrong wire type,
//! and fields of a oneof that a later one replaces. Validation cannot see them, yet they can be of any depth and
//! width. The *normal form* of a message has none of them. A request is decoded from its normal form, and the same
//! bytes are proposed, so every member applies what was validated, whatever its version.
//!
//! The scan does not recurse, and takes time and memory in proportion to the input. Every message that it accepts can
//! be decoded.

use crate::limits::{MAX_GROUP_LEVELS, MAX_MESSAGE_LEVELS};
use crate::schema::{Field, FieldInfo, Kind, Schema};
use bytes::Bytes;
use ringd_wire_format::protobuf::Value;
use ringd_wire_format::varint::{VARINT_BYTES, take_varint};
use std::ops::Range;

/// Why a message cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("message is nested more than {limit} levels deep; send a flatter one")]
    NestedTooDeep { limit: usize },
    #[error("malformed protobuf message at byte {offset}: {reason}")]
    Malformed { offset: usize, reason: &'static str },
    #[error("message has more than {limit} repeated elements; send fewer at a time")]
    TooManyElements { limit: usize },
    /// A transaction is too wide or too deep.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
}

/// Which messages a scan accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Grammar {
    /// The messages that etcd 3.7 accepts from a client.
    Request,
    /// In addition, the messages that etcd 3.5 and 3.6 can propose. Those versions keep unknown fields almost
    /// unchecked, and allow any bytes in a string.
    Entry,
}

/// Measurements of a message, without the fields that a oneof has replaced.
#[derive(Clone, Copy, Default)]
pub(crate) struct Shape {
    /// The length-delimited elements of repeated fields.
    pub elements: usize,
    pub unknown_bytes: usize,
}

/// The normal form of a message. It is copied only if it differs from `bytes`.
pub(crate) fn normalize(
    schema: &'static Schema,
    bytes: Bytes,
    grammar: Grammar,
) -> Result<(Bytes, Shape), DecodeError> {
    let checked = Scan::run(schema, &bytes, grammar, None)?;
    let shape = checked.shape;
    if checked.is_normal {
        return Ok((bytes, shape));
    }
    let mut output = Vec::with_capacity(checked.length);
    Scan::run(schema, &bytes, grammar, Some(&mut output))?;
    Ok((output.into(), shape))
}

/// Checks a message without copying it.
pub(crate) fn measure(schema: &'static Schema, bytes: &[u8], grammar: Grammar) -> Result<Shape, DecodeError> {
    Ok(Scan::run(schema, bytes, grammar, None)?.shape)
}

struct Scan<'a> {
    input: Reader<'a>,
    output: Option<&'a mut Vec<u8>>,
    /// The length of the normal form, which is counted even if no output is written.
    length: usize,
    shape: Shape,
    is_normal: bool,
}

/// A message whose fields are being scanned.
struct Level {
    schema: &'static Schema,
    /// The end of the message in the input.
    end: usize,
    /// The position of the message's length prefix in the output.
    prefix: Range<usize>,
    choice: Option<Choice>,
}

/// The field of a oneof at the end of the output, and the state to return to if another replaces it.
///
/// A field outside the oneof ends the choice, which leaves the replacement to the decoder. That cannot happen in a
/// transaction's operation, which has no such field.
struct Choice {
    oneof: u32,
    number: u32,
    length: usize,
    shape: Shape,
}

impl<'a> Scan<'a> {
    fn run(
        schema: &'static Schema,
        bytes: &'a [u8],
        grammar: Grammar,
        output: Option<&'a mut Vec<u8>>,
    ) -> Result<Scan<'a>, DecodeError> {
        let end = bytes.len();
        let mut scan = Scan {
            input: Reader {
                bytes,
                at: 0,
                end,
                grammar,
            },
            output,
            length: 0,
            shape: Shape::default(),
            is_normal: true,
        };
        let mut level = Level {
            schema,
            end,
            prefix: 0..0,
            choice: None,
        };
        let mut parents = Vec::new();
        loop {
            scan.input.end = level.end;
            if scan.input.at == level.end {
                scan.write_length(level.prefix);
                let Some(parent) = parents.pop() else { return Ok(scan) };
                level = parent;
            } else if let Some(child) = scan.field(&mut level)? {
                parents.push(std::mem::replace(&mut level, child));
                // An entry wraps its request in one more level.
                let limit = MAX_MESSAGE_LEVELS + usize::from(grammar == Grammar::Entry);
                if parents.len() >= limit {
                    return Err(DecodeError::NestedTooDeep { limit });
                }
            }
        }
    }

    /// Consumes the next field. If that is a message, it consumes only the tag and the length, and returns it.
    fn field(&mut self, level: &mut Level) -> Result<Option<Level>, DecodeError> {
        let start = self.input.at;
        let (number, wire_type) = self.input.tag()?;
        let known = level.schema.field_with_info(number);
        let Some((field, info)) = known.filter(|(field, _)| field.accepts(wire_type)) else {
            self.input.skip(number, wire_type)?;
            self.is_normal = false;
            self.shape.unknown_bytes += self.input.at - start;
            if let Some(choice) = &mut level.choice {
                choice.shape.unknown_bytes += self.input.at - start;
            }
            return Ok(None);
        };
        self.choose(level, field, info);
        // No schema has a field of fixed width, so this is the value or its length.
        let tag_end = self.input.at;
        let length = self.input.varint()?;
        if wire_type == VARINT {
            self.write(&self.input.bytes[start..self.input.at]);
            return Ok(None);
        }
        let end = self.input.end_of(length)?;
        self.shape.elements += usize::from(info.is_list);
        self.write(&self.input.bytes[start..tag_end]);
        let prefix_start = self.length;
        // A request only shrinks, but an entry grows where a string is escaped.
        self.write(match self.input.grammar {
            Grammar::Request => &self.input.bytes[tag_end..self.input.at],
            Grammar::Entry => &WIDE_LENGTH,
        });
        let prefix = prefix_start..self.length;
        if let Some(schema) = field.child() {
            return Ok(Some(Level {
                schema,
                end,
                prefix,
                choice: None,
            }));
        }
        self.content(info.kind, &self.input.bytes[self.input.at..end])?;
        self.write_length(prefix);
        self.input.at = end;
        Ok(None)
    }

    /// Removes the field of a oneof that `field` replaces.
    fn choose(&mut self, level: &mut Level, field: &Field, info: &FieldInfo) {
        let Some((oneof, _)) = info.oneof else {
            level.choice = None;
            return;
        };
        let number = field.number();
        match level.choice.as_mut().filter(|choice| choice.oneof == oneof) {
            None => {
                level.choice = Some(Choice {
                    oneof,
                    number,
                    length: self.length,
                    shape: self.shape,
                })
            }
            // Occurrences of the same field are merged.
            Some(choice) if choice.number == number => {}
            Some(choice) => {
                choice.number = number;
                self.is_normal = false;
                self.shape = choice.shape;
                self.length = choice.length;
                if let Some(output) = &mut self.output {
                    output.truncate(choice.length);
                }
            }
        }
    }

    /// Checks and copies bytes, a string or packed numbers.
    fn content(&mut self, kind: Kind, content: &[u8]) -> Result<(), DecodeError> {
        match kind {
            Kind::Bytes | Kind::Message => self.write(content),
            Kind::String if str::from_utf8(content).is_ok() => self.write(content),
            // etcd 3.6 proposes such a name for any client. Each invalid byte gets a character of its own, so that
            // distinct users stay distinct, and apply permits what etcd permits.
            Kind::String if self.input.grammar == Grammar::Entry => {
                self.is_normal = false;
                for chunk in content.utf8_chunks() {
                    self.write(chunk.valid().as_bytes());
                    chunk.invalid().iter().for_each(|byte| self.write(&escaped(*byte)));
                }
            }
            Kind::String => return self.input.malformed(INVALID_UTF8),
            _ if Value::Bytes(content).numbers().all(|number| number.is_ok()) => self.write(content),
            _ => return self.input.malformed(BAD_VARINT),
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) {
        self.length += bytes.len();
        if let Some(output) = &mut self.output {
            output.extend_from_slice(bytes);
        }
    }

    /// Corrects the length of a field that has ended. The varint keeps its width, so that no byte has to move.
    fn write_length(&mut self, prefix: Range<usize>) {
        let Some(output) = &mut self.output else { return };
        let mut length = self.length - prefix.end;
        for byte in &mut output[prefix] {
            *byte = *byte & 0x80 | length as u8 & 0x7f;
            length >>= 7;
        }
    }
}

/// The UTF-8 encoding of the private-use character U+10FE00 + `byte`.
fn escaped(byte: u8) -> [u8; 4] {
    [0xf4, 0x8f, 0xb8 | byte >> 6, 0x80 | byte & 0x3f]
}

/// A varint with room for any length.
const WIDE_LENGTH: [u8; 5] = [0x80, 0x80, 0x80, 0x80, 0];

/// The reason of a [`DecodeError::Malformed`] for which Go has a message of its own.
pub const INVALID_UTF8: &str = "a string is not valid UTF-8";
const BAD_VARINT: &str = "truncated or overlong varint";

// protobuf's wire types.
const VARINT: u8 = 0;
const FIXED_64: u8 = 1;
const DELIMITED: u8 = 2;
const GROUP_START: u8 = 3;
const GROUP_END: u8 = 4;
const FIXED_32: u8 = 5;

struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
    /// The end of the current message.
    end: usize,
    grammar: Grammar,
}

impl Reader<'_> {
    fn malformed<T>(&self, reason: &'static str) -> Result<T, DecodeError> {
        Err(DecodeError::Malformed {
            offset: self.at,
            reason,
        })
    }

    /// Consumes a field's number and wire type.
    fn tag(&mut self) -> Result<(u64, u8), DecodeError> {
        // A tag of more than 64 bits must not be taken for that of a known field.
        let tag = self
            .varint()
            .or_else(|_| self.unknown_varint().map(|tag| tag | 1 << 63))?;
        if tag >> 3 == 0 || tag > u64::from(u32::MAX) && self.grammar == Grammar::Request {
            return self.malformed("field number out of range");
        }
        Ok((tag >> 3, (tag & 7) as u8))
    }

    /// Consumes the value of an unknown field, which may be a group with further fields.
    fn skip(&mut self, mut number: u64, mut wire_type: u8) -> Result<(), DecodeError> {
        let is_strict = self.grammar == Grammar::Request;
        let mut groups: Vec<u32> = Vec::new();
        loop {
            match wire_type {
                VARINT => drop(self.unknown_varint()?),
                FIXED_64 => self.at = self.end_of(8)?,
                FIXED_32 => self.at = self.end_of(4)?,
                DELIMITED => self.at = self.unknown_varint().and_then(|length| self.end_of(length))?,
                GROUP_START if is_strict && groups.len() == MAX_GROUP_LEVELS => {
                    return self.malformed("groups are nested too deeply");
                }
                GROUP_START => groups.push(number as u32),
                GROUP_END if groups.pop().is_some_and(|start| !is_strict || start == number as u32) => {}
                GROUP_END => return self.malformed("end-group tag without a matching start-group tag"),
                _ => return self.malformed("unknown wire type"),
            }
            if groups.is_empty() {
                return Ok(());
            }
            let tag = self.unknown_varint()?;
            number = tag >> 3;
            wire_type = (tag & 7) as u8;
            if is_strict && !(1..=i32::MAX as u64).contains(&number) {
                return self.malformed("field number out of range");
            }
        }
    }

    fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut rest = &self.bytes[self.at..self.end];
        let Some(value) = take_varint(&mut rest) else {
            return self.malformed(BAD_VARINT);
        };
        self.at = self.end - rest.len();
        Ok(value)
    }

    /// Consumes a varint of an unknown field. In an entry, bits beyond the first 64 are ignored.
    fn unknown_varint(&mut self) -> Result<u64, DecodeError> {
        self.varint().or_else(
            |error| match self.bytes[self.at..self.end].first_chunk::<VARINT_BYTES>() {
                Some(bytes @ [.., 0..0x80]) if self.grammar == Grammar::Entry => {
                    self.at += VARINT_BYTES;
                    Ok(bytes.iter().rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
                }
                _ => Err(error),
            },
        )
    }

    fn end_of(&self, length: u64) -> Result<usize, DecodeError> {
        if length > (self.end - self.at) as u64 {
            return self.malformed("field extends past the end of its message");
        }
        Ok(self.at + length as usize)
    }
}
