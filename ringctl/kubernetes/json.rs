//! Breaks JSON into indented lines. Parsing and printing it instead would reorder keys and round numbers.

use super::limits::INDENTED_BYTES_MAX;
use serde::de::IgnoredAny;

/// Returns `None` unless the value is a JSON object or array whose indented form is within the size limit.
pub fn indent(value: &[u8]) -> Option<String> {
    let text = str::from_utf8(value).ok()?.trim_start_matches('\u{feff}').trim_ascii();
    if !text.starts_with(['{', '[']) || serde_json::from_str::<IgnoredAny>(text).is_err() {
        return None;
    }
    let mut lines = String::new();
    let mut depth = 0;
    let mut is_in_string = false;
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        if is_in_string {
            lines.push(letter);
            is_in_string = letter != '"';
            if letter == '\\' {
                lines.extend(letters.next());
            }
        } else if !letter.is_ascii_whitespace() {
            let is_first = lines.ends_with(['{', '[']);
            let is_end = matches!(letter, '}' | ']');
            depth -= usize::from(is_end);
            if is_first != is_end || lines.ends_with(',') {
                lines.push('\n');
                lines.extend(std::iter::repeat_n("  ", depth));
            }
            lines.push(letter);
            lines.extend((letter == ':').then_some(' '));
            depth += usize::from(matches!(letter, '{' | '['));
            is_in_string = letter == '"';
        }
        if lines.len() > INDENTED_BYTES_MAX {
            return None;
        }
    }
    Some(escape_controls(&lines) + "\n")
}

/// JSON's strings may have some characters that a terminal would act on.
fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter == '\n' || super::yaml_scalar::is_printable(letter) {
            escaped.push(letter);
        } else {
            escaped += &format!("\\u{:04x}", u32::from(letter));
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_keep_their_order_and_spelling() {
        let value = "\u{feff} {\"b\" :1.10,\r\n\"a\":[{}, [ ],\"{,\\\"\u{9b}\"]}";
        let expected = "{\n  \"b\": 1.10,\n  \"a\": [\n    {},\n    [],\n    \"{,\\\"\\u009b\"\n  ]\n}\n";
        assert_eq!(indent(value.as_bytes()).unwrap(), expected);
        for other in ["1", "{", "{} x", &("[".repeat(10_000) + &"]".repeat(10_000))] {
            assert_eq!(indent(other.as_bytes()), None);
        }
    }
}
