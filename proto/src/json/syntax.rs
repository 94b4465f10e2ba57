//! Checks JSON syntax in one pass without recursion, before transcoding.

use super::ParseError;
use crate::limits::JSON_LEVELS;
use std::borrow::Cow;

/// A JSON value, and the input that follows it.
type ValueAndRest<'t> = (&'t [u8], &'t [u8]);

/// Splits off the first JSON value. `None` if the input is only whitespace.
pub(super) fn split_value(text: &[u8]) -> Result<Option<ValueAndRest<'_>>, ParseError> {
    let mut scanner = JsonSyntaxChecker { text, at: 0 };
    scanner.skip_blanks();
    let start = scanner.at;
    if start == text.len() {
        return Ok(None);
    }
    scanner.value()?;
    Ok(Some((&text[start..scanner.at], &text[scanner.at..])))
}

/// Whether `text` is a JSON number and nothing else.
pub(super) fn is_number(text: &str) -> bool {
    let mut scanner = JsonSyntaxChecker {
        text: text.as_bytes(),
        at: 0,
    };
    scanner.number().is_ok() && scanner.at == text.len()
}

struct JsonSyntaxChecker<'a> {
    text: &'a [u8],
    at: usize,
}

/// The kind of an enclosing JSON container: object or array.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ContainerKind {
    Object,
    Array,
}

impl JsonSyntaxChecker<'_> {
    fn value(&mut self) -> Result<(), ParseError> {
        let mut levels: Vec<ContainerKind> = Vec::new();
        loop {
            self.skip_blanks();
            match self.peek()? {
                b'{' => {
                    self.enter(&mut levels, ContainerKind::Object)?;
                    if self.peek()? != b'}' {
                        self.name()?;
                        continue;
                    }
                }
                b'[' => {
                    self.enter(&mut levels, ContainerKind::Array)?;
                    if self.peek()? != b']' {
                        continue;
                    }
                }
                b'"' => self.string()?,
                b'-' | b'0'..=b'9' => self.number()?,
                b't' => self.literal("true")?,
                b'f' => self.literal("false")?,
                b'n' => self.literal("null")?,
                _ => return Err(self.invalid_character("looking for beginning of value")),
            }
            if !self.leave(&mut levels)? {
                return Ok(());
            }
        }
    }

    fn enter(&mut self, levels: &mut Vec<ContainerKind>, level: ContainerKind) -> Result<(), ParseError> {
        if levels.len() == JSON_LEVELS {
            return Err(ParseError("exceeded max depth".to_string()));
        }
        levels.push(level);
        self.at += 1;
        self.skip_blanks();
        Ok(())
    }

    /// After a value, closes finished containers and advances to the next value. Returns whether there is one.
    fn leave(&mut self, levels: &mut Vec<ContainerKind>) -> Result<bool, ParseError> {
        while let Some(level) = levels.last() {
            self.skip_blanks();
            match (level, self.peek()?) {
                (ContainerKind::Object, b',') => {
                    self.at += 1;
                    self.skip_blanks();
                    self.name()?;
                    return Ok(true);
                }
                (ContainerKind::Array, b',') => {
                    self.at += 1;
                    return Ok(true);
                }
                (ContainerKind::Object, b'}') | (ContainerKind::Array, b']') => {
                    self.at += 1;
                    levels.pop();
                }
                (ContainerKind::Object, _) => return Err(self.invalid_character("after object key:value pair")),
                (ContainerKind::Array, _) => return Err(self.invalid_character("after array element")),
            }
        }
        Ok(false)
    }

    fn name(&mut self) -> Result<(), ParseError> {
        if self.peek()? != b'"' {
            return Err(self.invalid_character("looking for beginning of object key string"));
        }
        self.string()?;
        self.skip_blanks();
        if self.peek()? != b':' {
            return Err(self.invalid_character("after object key"));
        }
        self.at += 1;
        Ok(())
    }

    fn string(&mut self) -> Result<(), ParseError> {
        self.at += 1;
        loop {
            let rest = self.text[self.at..].iter();
            self.at += rest.take_while(|byte| !matches!(byte, b'"' | b'\\' | 0..=0x1f)).count();
            match self.peek()? {
                b'"' => {
                    self.at += 1;
                    return Ok(());
                }
                b'\\' => {
                    self.at += 1;
                    match self.peek()? {
                        b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => self.at += 1,
                        b'u' => {
                            self.at += 1;
                            for _ in 0..4 {
                                self.take(|byte| byte.is_ascii_hexdigit(), "in \\u hexadecimal character escape")?;
                            }
                        }
                        _ => return Err(self.invalid_character("in string escape code")),
                    }
                }
                _ => return Err(self.invalid_character("in string literal")),
            }
        }
    }

    fn number(&mut self) -> Result<(), ParseError> {
        if self.peek()? == b'-' {
            self.at += 1;
        }
        match self.peek()? {
            b'0' => self.at += 1,
            _ => self.digits("in numeric literal")?,
        }
        if self.text.get(self.at) == Some(&b'.') {
            self.at += 1;
            self.digits("after decimal point in numeric literal")?;
        }
        if matches!(self.text.get(self.at), Some(b'e' | b'E')) {
            self.at += 1;
            if matches!(self.text.get(self.at), Some(b'+' | b'-')) {
                self.at += 1;
            }
            self.digits("in exponent of numeric literal")?;
        }
        Ok(())
    }

    /// Consumes one or more digits.
    fn digits(&mut self, context: &str) -> Result<(), ParseError> {
        self.take(|byte| byte.is_ascii_digit(), context)?;
        let rest = self.text[self.at..].iter();
        self.at += rest.take_while(|byte| byte.is_ascii_digit()).count();
        Ok(())
    }

    fn literal(&mut self, literal: &str) -> Result<(), ParseError> {
        for expected in literal.bytes() {
            let context = || format!("in literal {literal} (expecting '{}')", char::from(expected));
            if self.peek()? != expected {
                return Err(self.invalid_character(&context()));
            }
            self.at += 1;
        }
        Ok(())
    }

    fn take(&mut self, is_valid: impl Fn(u8) -> bool, context: &str) -> Result<(), ParseError> {
        if !is_valid(self.peek()?) {
            return Err(self.invalid_character(context));
        }
        self.at += 1;
        Ok(())
    }

    fn skip_blanks(&mut self) {
        let rest = self.text[self.at..].iter();
        self.at += rest.take_while(|byte| is_blank(**byte)).count();
    }

    fn peek(&self) -> Result<u8, ParseError> {
        let byte = self.text.get(self.at).copied();
        byte.ok_or_else(|| ParseError("unexpected EOF".to_string()))
    }

    /// An error for the unexpected next byte.
    fn invalid_character(&self, context: &str) -> ParseError {
        let shown = self.text.get(self.at).map_or(Cow::Borrowed(""), |byte| quoted(*byte));
        ParseError(format!("invalid character {shown} {context}"))
    }
}

pub(super) fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

/// Quotes a byte for an error message, as Go does.
fn quoted(byte: u8) -> Cow<'static, str> {
    let escaped = match byte {
        b'\'' => r"'\''",
        b'\\' => r"'\\'",
        0x07 => r"'\a'",
        0x08 => r"'\b'",
        0x0c => r"'\f'",
        b'\n' => r"'\n'",
        b'\r' => r"'\r'",
        b'\t' => r"'\t'",
        0x0b => r"'\v'",
        b' '..=b'~' | 0xa1..=0xac | 0xae..=0xff => return format!("'{}'", char::from(byte)).into(),
        0..=0x7f => return format!(r"'\x{byte:02x}'").into(),
        _ => return format!(r"'\u{byte:04x}'").into(),
    };
    escaped.into()
}
