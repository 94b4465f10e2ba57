//! The parts of long texts that fit into one response.

use super::limits::{DIFF_BYTES_MAX, DIFF_LINE_BYTES_MAX};
use std::borrow::Cow;

/// The text from `offset` on, and the offset of the rest. It ends with a whole line, unless that would halve it.
pub(super) fn part(text: &str, offset: usize, bytes_max: usize) -> (String, Option<usize>) {
    let rest = text.get(offset..).unwrap_or_default();
    if rest.len() <= bytes_max {
        return (rest.to_string(), None);
    }
    let fitting = &rest[..rest.floor_char_boundary(bytes_max)];
    let line_end = fitting.rfind('\n').filter(|end| *end >= bytes_max / 2);
    let length = line_end.map_or(fitting.len(), |end| end + 1);
    (rest[..length].to_string(), Some(offset + length))
}

pub(super) fn is_change(line: &&str) -> bool {
    line.starts_with(['+', '-'])
}

/// Returns a unified diff that fits, and whether anything was left out. Long lines are shortened first, so that one of
/// them cannot crowd out the line that replaces it.
pub(super) fn of_diff(diff: &str) -> (String, bool) {
    if diff.len() <= DIFF_BYTES_MAX {
        return (diff.to_string(), false);
    }
    let mut text = String::new();
    for block in Vec::from_iter(diff.lines()).chunk_by(|one, next| is_change(one) && is_change(next)) {
        let (removed, added) = block.split_at(block.iter().take_while(|line| line.starts_with('-')).count());
        for (lines, counterparts) in [(removed, added), (added, removed)] {
            for (position, line) in lines.iter().enumerate() {
                text += &shorten(line, counterparts.get(position).copied().unwrap_or_default());
                text.push('\n');
            }
        }
    }
    (part(&text, 0, DIFF_BYTES_MAX).0, true)
}

/// Keeps a long line's sign, and the text around its first difference from `counterpart`.
fn shorten<'a>(line: &'a str, counterpart: &str) -> Cow<'a, str> {
    if line.len() <= DIFF_LINE_BYTES_MAX {
        return line.into();
    }
    let (sign, text) = line.split_at(line.ceil_char_boundary(1));
    let pairs = text.bytes().zip(counterpart.bytes().skip(1));
    let equal = pairs.take_while(|(one, other)| one == other).count();
    let start = text.floor_char_boundary(equal.saturating_sub(DIFF_LINE_BYTES_MAX / 8));
    let end = text.floor_char_boundary(start + DIFF_LINE_BYTES_MAX);
    let [before, after] = [start > 0, end < text.len()].map(|is_cut| if is_cut { "…" } else { "" });
    format!("{sign}{before}{}{after}", &text[start..end]).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_of_long_lines_shows_both_sides_of_a_change_anywhere() {
        for (before, after) in [(0, 40_000), (20_000, 20_000), (40_000, 0)] {
            let [before, after] = [before, after].map(|length| "ß".repeat(length));
            let context = "c".repeat(40_000);
            let diff = format!("@@ -1,3 +1,3 @@\n {context}\n-{before}öld{after}\n+{before}änew{after}\n end\n");
            let (text, is_cut) = of_diff(&diff);
            let lines = Vec::from_iter(text.lines());
            assert!(is_cut && text.len() <= DIFF_BYTES_MAX && lines[4] == " end");
            assert!(lines[2].starts_with('-') && lines[2].contains("öld") && lines[2].contains('…'));
            assert!(lines[3].starts_with('+') && lines[3].contains("änew"));
        }
    }

    #[test]
    fn part_is_not_emptied_by_a_long_line() {
        assert_eq!(part("a\nbcdefghij", 0, 8), ("a\nbcdefg".to_string(), Some(8)));
        assert_eq!(part("abcde\nfghij", 0, 8), ("abcde\n".to_string(), Some(6)));
    }
}
