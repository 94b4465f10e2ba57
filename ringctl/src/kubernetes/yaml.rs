//! Writes JSON values as YAML, in kubectl's layout.
//!
//! kubectl reads YAML 1.1, in which `no`, `0755` and `1_000` are not strings. Libraries for YAML 1.2 leave those
//! unquoted, so this writer quotes every string that is not certain to be one in both versions.

use super::limits::INDENTED_BYTES_MAX;
use super::node::Node;
use std::fmt::Write;

const INDENT: usize = 2;
/// A longer key needs the explicit form `? KEY`. YAML's limit is 1024 characters.
const IMPLICIT_KEY_BYTES_MAX: usize = 1000;
/// The words that are booleans or null, in any letter case.
const RESERVED_WORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

/// The indented form has become too large.
struct TooLarge;

/// Appends an object. The decoders have bounded its depth. If indentation would make it too large, each of its fields
/// gets one line.
pub(super) fn write(text: &mut String, object: &Node) {
    let start = text.len();
    if let (Err(TooLarge), Node::Map(entries)) = (write_value(text, object, 0), object) {
        text.truncate(start);
        for (key, value) in entries {
            if write_key(text, key, write_scalar) {
                text.push('\n');
            }
            text.push_str(": ");
            write_flow(text, value);
            text.push('\n');
        }
    }
}

/// Writes a value whose first line is already indented.
fn write_value(text: &mut String, value: &Node, indent: usize) -> Result<(), TooLarge> {
    let continue_line = |text: &mut String, index: usize| pad(text, if index == 0 { 0 } else { indent });
    match value {
        Node::Map(entries) if !entries.is_empty() => {
            for (index, (key, value)) in entries.iter().enumerate() {
                continue_line(text, index)?;
                write_entry(text, key, value, indent)?;
            }
        }
        Node::List(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                continue_line(text, index)?;
                text.push_str("- ");
                write_value(text, item, indent + INDENT)?;
            }
        }
        Node::String(string) if fits_literal_block(string) => {
            text.push_str(if string.ends_with('\n') { "|\n" } else { "|-\n" });
            for line in string.lines() {
                pad(text, if line.is_empty() { 0 } else { indent })?;
                text.extend([line, "\n"]);
            }
        }
        Node::String(string) => {
            write_scalar(text, string);
            text.push('\n');
        }
        other => {
            write_flow(text, other);
            text.push('\n');
        }
    }
    Ok(())
}

fn write_entry(text: &mut String, key: &str, value: &Node, indent: usize) -> Result<(), TooLarge> {
    let is_explicit = write_key(text, key, write_scalar);
    if is_explicit {
        text.push('\n');
        pad(text, indent)?;
    }
    let nested = match value {
        Node::Map(entries) if !entries.is_empty() && !is_explicit => indent + INDENT,
        Node::List(items) if !items.is_empty() && !is_explicit => indent,
        _ => {
            text.push_str(": ");
            return write_value(text, value, indent + INDENT);
        }
    };
    text.push_str(":\n");
    pad(text, nested)?;
    write_value(text, value, nested)
}

/// Returns whether the key is so long that it has the explicit form.
fn write_key(text: &mut String, key: &str, write: impl Fn(&mut String, &str)) -> bool {
    let start = text.len();
    write(text, key);
    let is_explicit = text.len() - start > IMPLICIT_KEY_BYTES_MAX;
    if is_explicit {
        text.insert_str(start, "? ");
    }
    is_explicit
}

/// Writes a value on one line. Commas and brackets end a plain string there, so all strings are quoted.
fn write_flow(text: &mut String, value: &Node) {
    let separator = |index| if index == 0 { "" } else { ", " };
    match value {
        Node::Null => text.push_str("null"),
        Node::Bool(value) => text.push_str(if *value { "true" } else { "false" }),
        Node::Number(number) => _ = write!(text, "{number}"),
        Node::String(string) => write_quoted(text, string),
        Node::List(items) => {
            text.push('[');
            for (index, item) in items.iter().enumerate() {
                text.push_str(separator(index));
                write_flow(text, item);
            }
            text.push(']');
        }
        Node::Map(entries) => {
            text.push('{');
            for (index, (key, value)) in entries.iter().enumerate() {
                text.push_str(separator(index));
                write_key(text, key, write_quoted);
                text.push_str(": ");
                write_flow(text, value);
            }
            text.push('}');
        }
    }
}

fn pad(text: &mut String, mut width: usize) -> Result<(), TooLarge> {
    const SPACES: &str = "                                ";
    while width > 0 {
        let part = width.min(SPACES.len());
        text.push_str(&SPACES[..part]);
        width -= part;
    }
    if text.len() > INDENTED_BYTES_MAX {
        Err(TooLarge)
    } else {
        Ok(())
    }
}

/// Whether a string of several lines can be a literal block without indicators for its leading or trailing space.
fn fits_literal_block(string: &str) -> bool {
    string.contains('\n')
        && !string.starts_with([' ', '\t', '\n'])
        && !string.ends_with("\n\n")
        && string
            .lines()
            .all(|line| !line.ends_with([' ', '\t']) && line.split('\t').all(is_all_printable))
        && !string.contains('\r')
}

/// Writes a string on one line.
fn write_scalar(text: &mut String, string: &str) {
    if is_plain(string) {
        text.push_str(string);
    } else {
        write_quoted(text, string);
    }
}

fn write_quoted(text: &mut String, string: &str) {
    if is_all_printable(string) {
        if has_byte(string, |byte| byte == b'"' || byte == b'\\') {
            text.extend(["'", &string.replace('\'', "''"), "'"]);
        } else {
            text.extend(["\"", string, "\""]);
        }
        return;
    }
    text.push('"');
    for c in string.chars() {
        match c {
            '"' | '\\' => text.extend(['\\', c]),
            '\n' => text.push_str("\\n"),
            '\t' => text.push_str("\\t"),
            c if is_printable(c) => text.push(c),
            c => _ = write!(text, "\\u{:04x}", u32::from(c)),
        }
    }
    text.push('"');
}

fn is_plain(string: &str) -> bool {
    static IS_PLAIN: [bool; 256] = {
        let mut table = [false; 256];
        let mut byte = 0;
        while byte < 128 {
            table[byte as usize] =
                matches!(byte, b'a'..=b'z' | b'@'..=b'Z' | b'+'..=b':' | b' ' | b'_' | b'=' | b'(' | b')');
            byte += 1;
        }
        table
    };
    string.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && string.bytes().all(|byte| IS_PLAIN[usize::from(byte)])
        && !string.ends_with([' ', ':'])
        && !string.contains(": ")
        && !RESERVED_WORDS.iter().any(|word| word.eq_ignore_ascii_case(string))
}

/// It never stops early, so that the compiler can test many bytes at once.
fn has_byte(string: &str, is_wanted: impl Fn(u8) -> bool) -> bool {
    string.bytes().fold(false, |is_found, byte| is_found | is_wanted(byte))
}

fn is_all_printable(string: &str) -> bool {
    !has_byte(string, |byte| !(b' '..=b'~').contains(&byte)) || string.chars().all(is_printable)
}

/// Excludes control characters, YAML's other line breaks, and the marks that change the direction of a terminal's text.
pub(super) fn is_printable(c: char) -> bool {
    !c.is_control()
        && !matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}
