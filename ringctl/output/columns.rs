//! Plain-text tables without borders, for the reports of `usage` and `top`.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

const GAP: &str = "  ";
/// On a narrow terminal, the last columns are cut off rather than the names.
const NAME_WIDTH_MIN: usize = 20;

/// Aligns rows: the first column to the left, the others to the right. With a `width`, the first column is padded or
/// shortened so that every line has that width.
pub fn align(rows: &[Vec<String>], width: Option<usize>) -> Vec<String> {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widest = |column| {
        rows.iter()
            .filter_map(|row| row.get(column))
            .map(|cell: &String| cell.width())
            .max()
    };
    let mut widths: Vec<usize> = (0..count).filter_map(widest).collect();
    if let (Some(width), [first, others @ ..]) = (width, &mut widths[..]) {
        *first = width.saturating_sub(others.iter().map(|other| other + GAP.len()).sum());
        *first = NAME_WIDTH_MIN.max(*first);
    }
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).enumerate().map(|(column, (cell, width))| {
            let cell = shorten(cell, *width);
            let padding = " ".repeat(width.saturating_sub(cell.width()));
            if column == 0 { cell + &padding } else { padding + &cell }
        });
        cells.collect::<Vec<_>>().join(GAP)
    };
    rows.iter().map(line).collect()
}

/// Replaces the middle of a text that is too wide, because the ends of a key say the most.
pub fn shorten(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_string();
    }
    let fitting = |mut left: usize| {
        move |c: &char| {
            left.checked_sub(c.width().unwrap_or(0))
                .map(|rest| left = rest)
                .is_some()
        }
    };
    let start: String = text.chars().take_while(fitting(width / 2)).collect();
    let end: Vec<char> = text
        .chars()
        .rev()
        .take_while(fitting(width.saturating_sub(1) / 2))
        .collect();
    format!("{start}…{}", String::from_iter(end.into_iter().rev()))
}
