//! The `table` output format of etcdctl and etcdutl, and the sizes that they print in it.

use unicode_width::UnicodeWidthStr;

pub struct Table {
    pub headings: Vec<&'static str>,
    pub rows: Vec<Vec<String>>,
}

impl Table {
    /// Draws the table, with centred headings and right-aligned cells.
    pub fn render(&self) -> String {
        let mut widths: Vec<usize> = self.headings.iter().map(|heading| heading.len()).collect();
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.trim().width().max(*width);
            }
        }
        let rule = |left: &str, middle: &str, right: &str| {
            let parts: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
            format!("{left}{}{right}\n", parts.join(middle))
        };
        let mut text = rule("┌", "┬", "┐");
        for (heading, width) in self.headings.iter().zip(&widths) {
            // `format!` panics on a width above 65 535, and a server chooses the length of a cell.
            let padding = " ".repeat(width - heading.len());
            let (left, right) = padding.split_at(padding.len() / 2);
            text += &format!("│ {left}{}{right} ", heading.to_uppercase());
        }
        text += "│\n";
        if !self.rows.is_empty() {
            text += &rule("├", "┼", "┤");
        }
        for row in &self.rows {
            for (cell, width) in row.iter().map(|cell| cell.trim()).zip(&widths) {
                text += &format!("│ {}{cell} ", " ".repeat(width - cell.width()));
            }
            text += "│\n";
        }
        text + &rule("└", "┴", "┘")
    }
}

/// Formats a size in powers of 1000, with one decimal below 10.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let unit = bytes.ilog(1000) as usize;
    let value = (bytes as f64 / 1000f64.powi(unit as i32) * 10.0 + 0.5).floor() / 10.0;
    match value < 10.0 {
        true => format!("{value:.1} {}", UNITS[unit]),
        false => format!("{value:.0} {}", UNITS[unit]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heading_is_centred_over_a_cell_of_any_width() {
        let render = |width| {
            Table {
                headings: vec!["id"],
                rows: vec![vec!["x".repeat(width)]],
            }
            .render()
        };
        assert!(render(5).contains("│  ID   │"));
        assert_eq!(render(70_000).lines().count(), 5);
    }
}
