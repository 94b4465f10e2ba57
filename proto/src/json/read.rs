//! Transcodes JSON to the protobuf wire format.

use super::syntax::{is_blank, is_number, split_value};
use super::{BASE64, ParseError, UNPADDED, UNPADDED_URL, URL, number};
use crate::limits::JSON_VALUES;
use crate::schema::{Field, FieldInfo, Kind, Schema};
use base64::Engine;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use std::borrow::Cow;

/// Bytes of an invalid JSON value that are quoted in the error message.
const JSON_SHOWN_BYTES: usize = 128;

/// Transcodes the first JSON value; blank input gives an empty message. As in Go, unknown fields and anything after the
/// value are ignored.
pub fn to_protobuf(schema: &'static Schema, text: &[u8]) -> Result<Vec<u8>, ParseError> {
    match split_value(text)? {
        Some((value, _)) => message(schema, value),
        None => Ok(Vec::new()),
    }
}

/// Transcodes every value of a sequence of JSON values.
pub fn all_to_protobuf(schema: &'static Schema, mut text: &[u8]) -> Result<Vec<Vec<u8>>, ParseError> {
    let mut messages = Vec::new();
    while let Some((value, rest)) = split_value(text)? {
        if messages.len() == JSON_VALUES {
            return Err(ParseError(format!("input has more than {JSON_VALUES} JSON values")));
        }
        messages.push(message(schema, value)?);
        text = rest;
    }
    Ok(messages)
}

/// Transcodes one JSON value whose syntax has been checked.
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

/// A reader of JSON whose syntax has been checked.
struct Reader<'a> {
    text: &'a [u8],
    at: usize,
    /// The protobuf output, without the length prefixes of nested messages: a length is only known at the message's
    /// end.
    out: Vec<u8>,
    /// The position in `out` and the value of each length prefix.
    lengths: Vec<(usize, usize)>,
    /// The encoded size of the length prefixes known so far.
    lengths_bytes: usize,
}

impl<'a> Reader<'a> {
    /// Inserts the length prefixes of nested messages and returns the encoded message.
    fn finish(self) -> Vec<u8> {
        if self.lengths.is_empty() {
            return self.out;
        }
        let mut whole = Vec::with_capacity(self.out.len() + self.lengths_bytes);
        let mut done = 0;
        for (index, length) in self.lengths {
            whole.extend_from_slice(&self.out[done..index]);
            encode_varint(length as u64, &mut whole);
            done = index;
        }
        whole.extend_from_slice(&self.out[done..]);
        whole
    }

    fn message(&mut self, schema: &'static Schema) -> Result<(), ParseError> {
        if self.peek() != b'{' {
            return Err(self.unexpected());
        }
        self.at += 1;
        let mut seen = 0u64;
        let mut chosen = 0u64;
        while self.peek() != b'}' {
            let name_at = self.at;
            let raw = self.token();
            let name = self.string(name_at, raw)?;
            let mut infos = schema.fields().enumerate();
            let found = infos.find(|(_, (_, info))| info.json_name == name || info.name == name);
            let Some((index, (field, info))) = found else {
                self.skip();
                continue;
            };
            if seen & 1 << index != 0 {
                return Err(self.error(name_at, &format!("duplicate field {}", excerpt(raw))));
            }
            seen |= 1 << index;
            if self.peek() == b'n' {
                self.token();
                continue;
            }
            if let Some((oneof, oneof_name)) = info.oneof {
                if chosen & 1 << oneof != 0 {
                    let text = format!("error parsing {}, oneof {oneof_name} is already set", excerpt(raw));
                    return Err(self.error(name_at, &text));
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
            let index = self.lengths.len();
            let start = self.out.len();
            let before = self.lengths_bytes;
            self.lengths.push((start, 0));
            self.message(child)?;
            let length = self.out.len() - start + self.lengths_bytes - before;
            self.lengths[index].1 = length;
            self.lengths_bytes += encoded_len_varint(length as u64);
            return Ok(());
        }
        self.peek();
        let at = self.at;
        let raw = self.token();
        // Default values are omitted from the protobuf output, except in repeated fields and oneofs.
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
                ParsedNumber::Is(number) if keeps_zero || number != 0 => {
                    encode_key(field.number(), WireType::Varint, &mut self.out);
                    encode_varint(number, &mut self.out);
                }
                ParsedNumber::Is(_) | ParsedNumber::Unknown => {}
                ParsedNumber::Invalid => return Err(self.invalid(at, info, raw)),
            },
        }
        Ok(())
    }

    /// Parses a scalar that is encoded as a varint.
    fn number(&self, kind: Kind, at: usize, raw: &[u8]) -> Result<ParsedNumber, ParseError> {
        let name = match raw {
            b"true" | b"false" => {
                let is_true = raw == b"true";
                return Ok(if kind == Kind::Bool {
                    ParsedNumber::Is(is_true.into())
                } else {
                    ParsedNumber::Invalid
                });
            }
            [b'"', ..] => Some(self.string(at, raw)?),
            _ => None,
        };
        if let (Kind::Enum(names), Some(name)) = (kind, &name) {
            let found = names.iter().find(|(_, known)| known == name);
            return Ok(found.map_or(ParsedNumber::Unknown, |(number, _)| ParsedNumber::Is(*number as u64)));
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
        Ok(number.map_or(ParsedNumber::Invalid, ParsedNumber::Is))
    }

    /// The next significant byte. Skips commas and colons too, since the syntax has been checked.
    fn peek(&mut self) -> u8 {
        while is_blank(self.text[self.at]) || matches!(self.text[self.at], b',' | b':') {
            self.at += 1;
        }
        self.text[self.at]
    }

    /// Consumes the next JSON token: a string with its quotes, a number, a literal, or one bracket.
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

    /// Skips a whole JSON value.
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

    /// Decodes a string token.
    fn string(&self, at: usize, raw: &'a [u8]) -> Result<Cow<'a, str>, ParseError> {
        let inner = &raw[1..raw.len() - 1];
        let Ok(inner) = std::str::from_utf8(inner) else {
            return Err(self.syntax_error(at, "invalid UTF-8 in string"));
        };
        if !inner.contains('\\') {
            return Ok(Cow::Borrowed(inner));
        }
        unescaped(inner)
            .map(Cow::Owned)
            .ok_or_else(|| self.syntax_error(at, &format!("invalid escape code in string {}", excerpt(raw))))
    }

    fn unexpected(&mut self) -> ParseError {
        let at = self.at;
        let raw = self.token();
        self.syntax_error(at, &format!("unexpected token {}", excerpt(raw)))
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
        let name = info.json_name;
        let raw = excerpt(raw);
        self.error(at, &format!("invalid value for {kind} field {name}: {raw}"))
    }

    fn syntax_error(&self, at: usize, text: &str) -> ParseError {
        ParseError(format!("proto: syntax error {}: {text}", self.position(at)))
    }

    fn error(&self, at: usize, text: &str) -> ParseError {
        ParseError(format!("proto: {}: {text}", self.position(at)))
    }

    fn position(&self, at: usize) -> String {
        let before = String::from_utf8_lossy(&self.text[..at]);
        let line = before.rsplit('\n').next().unwrap_or_default();
        let lines = before.matches('\n').count();
        format!("(line {}:{})", lines + 1, line.chars().count() + 1)
    }
}

/// The result of parsing a varint field.
enum ParsedNumber {
    Is(u64),
    /// An unknown enum name, which is ignored.
    Unknown,
    Invalid,
}

/// A bounded prefix of the client's input, for an error message.
fn excerpt(raw: &[u8]) -> String {
    let cut = &raw[..raw.len().min(JSON_SHOWN_BYTES)];
    let dots = if cut.len() < raw.len() { "..." } else { "" };
    format!("{}{dots}", String::from_utf8_lossy(cut))
}

/// Decodes base64 in either alphabet, with or without padding. Ignores line breaks, which some encoders insert.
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

/// Unescapes a string whose escapes are well-formed. `None` for an unpaired surrogate.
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
