//! Writes a string as a YAML scalar.
//!
//! kubectl reads YAML 1.1, in which `no`, `0755` and `1_000` are not strings. Libraries for YAML 1.2 leave those
//! unquoted, so this quotes every string that is not certain to be one in both versions.

use std::fmt::Write;

/// The words that are booleans or null, in any letter case.
const RESERVED_WORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
const RESERVED_WORD_BYTES_MAX: usize = 5;

// The kinds of byte that decide a string's form.
const COLON: u8 = 1;
const SPACE: u8 = 2;
const NOT_PLAIN: u8 = 4;
const QUOTE: u8 = 8;
const LINE_BREAK: u8 = 16;
const NOT_PRINTABLE_ASCII: u8 = 32;

static BYTE_KINDS: [u8; 256] = {
    let mut kinds = [0; 256];
    let mut byte = 0;
    while byte < kinds.len() {
        kinds[byte] = match byte as u8 {
            b':' => COLON,
            b' ' => SPACE,
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => 0,
            b'-' | b'_' | b'.' | b'/' | b'@' | b'=' | b'+' | b',' | b'(' | b')' => 0,
            b'"' | b'\\' => NOT_PLAIN | QUOTE,
            b'!'..=b'~' => NOT_PLAIN,
            b'\n' => NOT_PLAIN | NOT_PRINTABLE_ASCII | LINE_BREAK,
            _ => NOT_PLAIN | NOT_PRINTABLE_ASCII,
        };
        byte += 1;
    }
    kinds
};

/// A string, and the kinds of its bytes.
pub(super) struct Text<'a> {
    string: &'a str,
    kinds: u8,
}

impl<'a> Text<'a> {
    #[inline]
    pub(super) fn of(string: &'a str) -> Text<'a> {
        let kinds = string
            .bytes()
            .fold(0, |kinds, byte| kinds | BYTE_KINDS[usize::from(byte)]);
        Text { string, kinds }
    }

    /// Whether it has several lines, and can be a literal block without indicators for its leading or trailing space.
    #[inline]
    pub(super) fn fits_literal_block(&self) -> bool {
        let string = self.string;
        self.kinds & LINE_BREAK != 0
            && !string.starts_with([' ', '\t', '\n'])
            && !string.ends_with("\n\n")
            && string.lines().all(|line| !line.ends_with([' ', '\t']))
            && string.chars().all(|c| is_printable(c) || c == '\n' || c == '\t')
    }

    /// Writes it on one line.
    #[inline]
    pub(super) fn write(&self, text: &mut String) {
        if self.is_plain() {
            text.push_str(self.string);
        } else {
            self.write_quoted(text);
        }
    }

    pub(super) fn write_quoted(&self, text: &mut String) {
        let string = self.string;
        let needs_escapes = self.kinds & NOT_PRINTABLE_ASCII != 0 && !string.chars().all(is_printable);
        if !needs_escapes && self.kinds & QUOTE != 0 {
            for part in string.split('\'') {
                text.extend(["'", part, "'"]);
            }
            return;
        }
        text.push('"');
        if needs_escapes {
            for c in string.chars() {
                match c {
                    '"' | '\\' => text.extend(['\\', c]),
                    '\n' => text.push_str("\\n"),
                    '\t' => text.push_str("\\t"),
                    c if is_printable(c) => text.push(c),
                    c => _ = write!(text, "\\u{:04x}", u32::from(c)),
                }
            }
        } else {
            text.push_str(string);
        }
        text.push('"');
    }

    #[inline]
    pub(super) fn is_plain(&self) -> bool {
        let string = self.string;
        let is_reserved = || RESERVED_WORDS.iter().any(|word| word.eq_ignore_ascii_case(string));
        self.kinds & NOT_PLAIN == 0
            && matches!(string.as_bytes(), [b'a'..=b'z' | b'A'..=b'Z' | b'/', ..])
            && !matches!(string.as_bytes(), [.., b' ' | b':'])
            && (self.kinds != COLON | SPACE || !string.contains(": "))
            && (string.len() > RESERVED_WORD_BYTES_MAX || !is_reserved())
    }
}

/// Excludes control characters, YAML's other line breaks, and the marks that change the direction of a terminal's text.
pub(super) fn is_printable(c: char) -> bool {
    !c.is_control()
        && !matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}
