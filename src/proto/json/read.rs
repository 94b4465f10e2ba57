//! JSON becomes a message's bytes.

use super::syntax::{is_blank, is_number, split_value};
use super::{BASE64, ParseError, UNPADDED, UNPADDED_URL, URL, number};
use crate::limits::{JSON_SHOWN_BYTES, JSON_VALUES};
use crate::proto::schema::{Field, FieldInfo, Kind, Schema};
use base64::Engine;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use std::borrow::Cow;

/// The message that the first value of a text stands for, an empty one where there is none. Unknown fields are ignored,
/// and so is what follows the value, as in Go.
pub fn to_protobuf(schema: &'static Schema, text: &[u8]) -> Result<Vec<u8>, ParseError> {
    match split_value(text)? {
        Some((value, _)) => message(schema, value),
        None => Ok(Vec::new()),
    }
}

/// The messages that all values of a text stand for.
pub fn all_to_protobuf(schema: &'static Schema, mut text: &[u8]) -> Result<Vec<Vec<u8>>, ParseError> {
    let mut messages = Vec::new();
    while let Some((value, rest)) = split_value(text)? {
        if messages.len() == JSON_VALUES {
            return Err(ParseError(format!("more than {JSON_VALUES} values in one text")));
        }
        messages.push(message(schema, value)?);
        text = rest;
    }
    Ok(messages)
}

/// The message that a value stands for.
fn message(schema: &'static Schema, text: &[u8]) -> Result<Vec<u8>, ParseError> {
    let mut reader = Reader {
        text,
        at: 0,
        out: Vec::with_capacity(text.len()),
        lengths: Vec::new(),
        lengths_bytes: 0,
    };
    reader.message(schema)?;
    Ok(reader.finish())
}

/// Goes over a text that is known to be JSON.
struct Reader<'a> {
    text: &'a [u8],
    at: usize,
    /// The message without the lengths of those inside it, which are known when these are over.
    out: Vec<u8>,
    /// Where a length belongs in `out`, and what it is.
    lengths: Vec<(usize, usize)>,
    /// Bytes of the lengths that are known.
    lengths_bytes: usize,
}

impl<'a> Reader<'a> {
    /// Puts the lengths in their places.
    fn finish(self) -> Vec<u8> {
        if self.lengths.is_empty() {
            return self.out;
        }
        let mut whole = Vec::with_capacity(self.out.len() + self.lengths_bytes);
        let mut done = 0;
        for (place, length) in self.lengths {
            whole.extend_from_slice(&self.out[done..place]);
            encode_varint(length as u64, &mut whole);
            done = place;
        }
        whole.extend_from_slice(&self.out[done..]);
        whole
    }

    fn message(&mut self, schema: &'static Schema) -> Result<(), ParseError> {
        if self.peek() != b'{' {
            return Err(self.unexpected());
        }
        self.at += 1;
        let (mut seen, mut chosen) = (0u64, 0u64);
        while self.peek() != b'}' {
            let name_at = self.at;
            let raw = self.token();
            let name = self.string(name_at, raw)?;
            let mut infos = schema.fields().enumerate();
            let found = infos.find(|(_, (_, info))| info.json_name == name || info.name == name);
            let Some((place, (field, info))) = found else {
                self.skip();
                continue;
            };
            if seen & 1 << place != 0 {
                return Err(self.refused(name_at, &format!("duplicate field {}", shown(raw))));
            }
            seen |= 1 << place;
            if self.peek() == b'n' {
                self.token();
                continue;
            }
            if let Some((oneof, oneof_name)) = info.oneof {
                if chosen & 1 << oneof != 0 {
                    let text = format!("error parsing {}, oneof {oneof_name} is already set", shown(raw));
                    return Err(self.refused(name_at, &text));
                }
                chosen |= 1 << oneof;
            }
            match info.is_list {
                true => self.list(field, info)?,
                false => self.value(field, info)?,
            }
        }
        self.at += 1;
        Ok(())
    }

    fn list(&mut self, field: &'static Field, info: &FieldInfo) -> Result<(), ParseError> {
        if self.peek() != b'[' {
            return Err(self.unexpected());
        }
        self.at += 1;
        while self.peek() != b']' {
            self.value(field, info)?;
        }
        self.at += 1;
        Ok(())
    }

    fn value(&mut self, field: &'static Field, info: &FieldInfo) -> Result<(), ParseError> {
        if let Some(child) = field.child() {
            encode_key(field.number(), WireType::LengthDelimited, &mut self.out);
            let (place, start, before) = (self.lengths.len(), self.out.len(), self.lengths_bytes);
            self.lengths.push((start, 0));
            self.message(child)?;
            let length = self.out.len() - start + self.lengths_bytes - before;
            self.lengths[place].1 = length;
            self.lengths_bytes += encoded_len_varint(length as u64);
            return Ok(());
        }
        self.peek();
        let at = self.at;
        let raw = self.token();
        // Zeros are left out where that says the same.
        let keeps_zero = info.is_list || info.oneof.is_some();
        match info.kind {
            Kind::String | Kind::Bytes => {
                let text = raw.starts_with(b"\"").then(|| self.string(at, raw)).transpose()?;
                let bytes = match info.kind {
                    Kind::String => text.map(|text| Cow::Owned(text.into_owned().into_bytes())),
                    _ => text.and_then(|text| bytes(&text)).map(Cow::<[u8]>::Owned),
                };
                let bytes = bytes.ok_or_else(|| self.invalid(at, info, raw))?;
                if keeps_zero || !bytes.is_empty() {
                    encode_key(field.number(), WireType::LengthDelimited, &mut self.out);
                    encode_varint(bytes.len() as u64, &mut self.out);
                    self.out.extend_from_slice(&bytes);
                }
            }
            kind => match self.number(kind, at, raw)? {
                Number::Is(number) if keeps_zero || number != 0 => {
                    encode_key(field.number(), WireType::Varint, &mut self.out);
                    encode_varint(number, &mut self.out);
                }
                Number::Is(_) | Number::Unknown => {}
                Number::Invalid => return Err(self.invalid(at, info, raw)),
            },
        }
        Ok(())
    }

    /// The number that stands for a value in bytes.
    fn number(&self, kind: Kind, at: usize, raw: &[u8]) -> Result<Number, ParseError> {
        let name = match raw {
            b"true" | b"false" => {
                let is_true = raw == b"true";
                return Ok(if kind == Kind::Bool {
                    Number::Is(is_true.into())
                } else {
                    Number::Invalid
                });
            }
            [b'"', ..] => Some(self.string(at, raw)?),
            _ => None,
        };
        if let (Kind::Enum(names), Some(name)) = (kind, &name) {
            let found = names.iter().find(|(_, known)| known == name);
            return Ok(found.map_or(Number::Unknown, |(number, _)| Number::Is(*number as u64)));
        }
        let text = name.unwrap_or_else(|| String::from_utf8_lossy(raw));
        let number = is_number(&text).then(|| number::integer(&text)).flatten();
        let number = number.and_then(|number| match kind {
            Kind::Int32 | Kind::Enum(_) => i32::try_from(number).ok().map(|number| number as u64),
            Kind::Int64 => i64::try_from(number).ok().map(|number| number as u64),
            Kind::Uint32 => u32::try_from(number).ok().map(u64::from),
            Kind::Uint64 => u64::try_from(number).ok(),
            Kind::Bool | Kind::String | Kind::Bytes | Kind::Message => None,
        });
        Ok(number.map_or(Number::Invalid, Number::Is))
    }

    /// The next byte that says something. Where commas and colons belong is known to be right.
    fn peek(&mut self) -> u8 {
        while is_blank(self.text[self.at]) || matches!(self.text[self.at], b',' | b':') {
            self.at += 1;
        }
        self.text[self.at]
    }

    /// A string with its quotes, a number, a literal, or one bracket.
    fn token(&mut self) -> &'a [u8] {
        let start = self.at;
        match self.text[start] {
            b'"' => {
                self.at += 1;
                while self.text[self.at] != b'"' {
                    self.at += if self.text[self.at] == b'\\' { 2 } else { 1 };
                }
                self.at += 1;
            }
            b'{' | b'}' | b'[' | b']' => self.at += 1,
            _ => {
                let ends = |byte: &u8| is_blank(*byte) || matches!(byte, b',' | b'}' | b']');
                let length = self.text[start..].iter().position(ends);
                self.at = length.map_or(self.text.len(), |length| start + length);
            }
        }
        &self.text[start..self.at]
    }

    /// Goes behind a whole value.
    fn skip(&mut self) {
        let mut levels = 0;
        loop {
            self.peek();
            match self.token() {
                b"{" | b"[" => levels += 1,
                b"}" | b"]" => levels -= 1,
                _ => {}
            }
            if levels == 0 {
                return;
            }
        }
    }

    /// The text that a string stands for.
    fn string(&self, at: usize, raw: &'a [u8]) -> Result<Cow<'a, str>, ParseError> {
        let inner = &raw[1..raw.len() - 1];
        let Ok(inner) = std::str::from_utf8(inner) else {
            return Err(self.wrong(at, "invalid UTF-8 in string"));
        };
        if !inner.contains('\\') {
            return Ok(Cow::Borrowed(inner));
        }
        unescaped(inner)
            .map(Cow::Owned)
            .ok_or_else(|| self.wrong(at, &format!("invalid escape code in string {}", shown(raw))))
    }

    fn unexpected(&mut self) -> ParseError {
        let at = self.at;
        let raw = self.token();
        self.wrong(at, &format!("unexpected token {}", shown(raw)))
    }

    fn invalid(&self, at: usize, info: &FieldInfo, raw: &[u8]) -> ParseError {
        let kind = match info.kind {
            Kind::Bool => "bool",
            Kind::Int32 => "int32",
            Kind::Int64 => "int64",
            Kind::Uint32 => "uint32",
            Kind::Uint64 => "uint64",
            Kind::String => "string",
            Kind::Bytes => "bytes",
            Kind::Message => "message",
            Kind::Enum(_) => "enum",
        };
        let (name, raw) = (info.json_name, shown(raw));
        self.refused(at, &format!("invalid value for {kind} field {name}: {raw}"))
    }

    fn wrong(&self, at: usize, text: &str) -> ParseError {
        ParseError(format!("proto: syntax error {}: {text}", self.position(at)))
    }

    fn refused(&self, at: usize, text: &str) -> ParseError {
        ParseError(format!("proto: {}: {text}", self.position(at)))
    }

    fn position(&self, at: usize) -> String {
        let before = String::from_utf8_lossy(&self.text[..at]);
        let line = before.rsplit('\n').next().unwrap_or_default();
        let lines = before.matches('\n').count();
        format!("(line {}:{})", lines + 1, line.chars().count() + 1)
    }
}

/// What a value is to a field that is a number in bytes.
enum Number {
    Is(u64),
    /// A name that is none of the field's, which counts for nothing.
    Unknown,
    Invalid,
}

/// The beginning of what a client sent, for its own eyes.
fn shown(raw: &[u8]) -> String {
    let cut = &raw[..raw.len().min(JSON_SHOWN_BYTES)];
    let dots = if cut.len() < raw.len() { "..." } else { "" };
    format!("{}{dots}", String::from_utf8_lossy(cut))
}

/// The bytes that a text stands for, in either alphabet, with and without padding. Some encoders wrap long lines.
fn bytes(text: &str) -> Option<Vec<u8>> {
    let text = &text.replace(['\r', '\n'], "");
    let engine = match (
        text.bytes().any(|byte| matches!(byte, b'-' | b'_')),
        text.len().is_multiple_of(4),
    ) {
        (false, true) => &BASE64,
        (false, false) => &UNPADDED,
        (true, true) => &URL,
        (true, false) => &UNPADDED_URL,
    };
    engine.decode(text).ok()
}

/// A string without its escapes, which are known to be well-formed. `None` if one of them is half a character.
fn unescaped(text: &str) -> Option<String> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((plain, escape)) = rest.split_once('\\') {
        out.push_str(plain);
        let mut length = 1;
        out.push(match escape.as_bytes()[0] {
            b'b' => '\x08',
            b'f' => '\x0c',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let unit = |from: usize| u16::from_str_radix(escape.get(from..from + 4)?, 16).ok();
                let first = unit(1)?;
                length = 5;
                let second = match (0xd800..0xdc00).contains(&first) && escape[5..].starts_with("\\u") {
                    true => {
                        length = 11;
                        unit(7)
                    }
                    false => None,
                };
                char::decode_utf16([Some(first), second].into_iter().flatten())
                    .next()?
                    .ok()?
            }
            other => char::from(other),
        });
        rest = &escape[length..];
    }
    out.push_str(rest);
    Some(out)
}
