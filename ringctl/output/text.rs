//! The sentences of a report: counts, and wrapped lines.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// The width of the text output.
pub const COLUMNS: usize = 80;

pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Wraps `text` behind `label`, with a hanging indent.
pub fn wrap(label: &str, text: &str) -> String {
    let line_break = format!("\n{}", " ".repeat(label.len()));
    let mut wrapped = label.to_string();
    let mut column = label.len();
    for word in text.split_whitespace() {
        if column > label.len() && column + 1 + word.width() > COLUMNS {
            wrapped += &line_break;
            column = label.len();
        }
        for letter in (column > label.len()).then_some(' ').into_iter().chain(word.chars()) {
            let width = letter.width().unwrap_or(0);
            if column + width > COLUMNS {
                wrapped += &line_break;
                column = label.len();
            }
            wrapped.push(letter);
            column += width;
        }
    }
    wrapped + "\n"
}
