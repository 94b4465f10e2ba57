//! The path prefixes of a key, and its printable form.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

/// The most levels of a key prefix in diagnostics. Keys below a deeper prefix count for its parent.
pub const PREFIX_DEPTH_MAX: usize = 16;
/// The most bytes of a key prefix in diagnostics and flows. Keys below a longer prefix count for its parent.
pub const PREFIX_BYTES_MAX: usize = 128;

/// The prefixes of `key` that are longer than `start` bytes and end with `separator`, shortest first. A separator at
/// the very beginning is no level: `/a/b/c` has the prefixes `/a/` and `/a/b/`.
pub fn prefixes(key: &[u8], start: usize, separator: u8) -> impl Iterator<Item = &[u8]> {
    let ends = start.max(1)..key.len().min(PREFIX_BYTES_MAX);
    ends.filter(move |at| key[*at] == separator).map(|at| &key[..=at])
}

/// The start of `key` that `pattern` matches. A `*` matches up to the next `/`.
pub fn matched_prefix<'k>(pattern: &[u8], key: &'k [u8]) -> Option<&'k [u8]> {
    let mut literals = pattern.split(|byte| *byte == b'*');
    let mut rest = key.strip_prefix(literals.next()?)?;
    for literal in literals {
        rest = rest[rest.iter().position(|byte| *byte == b'/')?..].strip_prefix(literal)?;
    }
    Some(&key[..key.len() - rest.len()]).filter(|prefix| prefix.len() <= PREFIX_BYTES_MAX)
}

/// Makes a key or name safe for terminals, metric labels and logs. Visible ASCII, spaces, and the letters and digits of
/// all scripts stay; a backslash is doubled; every other byte becomes `\xNN`. Different inputs give different texts.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    let escape = |text: &mut String, bytes: &[u8]| {
        // `write!` is several times slower, too slow for an audit log of binary keys.
        let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value)]);
        for byte in bytes {
            text.push_str(r"\x");
            text.push(digit(byte >> 4));
            text.push(digit(byte & 15));
        }
    };
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str(r"\\"),
                ' '..='~' => text.push(c),
                c if c.is_alphanumeric() => text.push(c),
                c => escape(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

/// The first `length` bytes, or all of them if there are fewer.
pub fn truncated(bytes: &[u8], length: usize) -> &[u8] {
    &bytes[..bytes.len().min(length)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_end_with_the_separator_and_are_bounded() {
        let of = |key: &str, start| -> Vec<String> { prefixes(key.as_bytes(), start, b'/').map(printable).collect() };
        assert_eq!(of("/a/b/c", 0), ["/a/", "/a/b/"]);
        assert_eq!(of("a//", 0), ["a/", "a//"]);
        assert_eq!(of("/a/b/c", 3), ["/a/b/"]);
        assert_eq!(of(&format!("a/{}/c", "b".repeat(PREFIX_BYTES_MAX)), 0), ["a/"]);
        assert!(of("", 0).is_empty() && of("/", 0).is_empty() && of("a/", 9).is_empty());
    }

    #[test]
    fn wildcard_matches_one_level() {
        let matched = |pattern: &str, key: &str| matched_prefix(pattern.as_bytes(), key.as_bytes()).map(<[u8]>::len);
        assert_eq!(matched("/a/*/", "/a/bb/c/d"), Some(6));
        assert_eq!(matched("/*/b/*/", "/a/b/c/d"), Some(7));
        assert_eq!(matched("/a", "/ab"), Some(2));
        assert_eq!(matched("/a/*/", "/a/b"), None);
        assert_eq!(matched("/*/b/", "/a/c/b/"), None);
    }

    #[test]
    fn printable_escapes_controls_and_invalid_utf8() {
        assert_eq!(printable("/a b/größe/鍵".as_bytes()), "/a b/größe/鍵");
        assert_eq!(printable(b"\x1b[2J\n\xff\\x00"), r"\x1b[2J\x0a\xff\\x00");
        assert_eq!(printable("\u{202e}\u{9b}".as_bytes()), r"\xe2\x80\xae\xc2\x9b");
    }
}
