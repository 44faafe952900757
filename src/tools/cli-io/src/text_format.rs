//! Formatting of text tables and human-readable numbers.

pub use quorate_config::units::{format_bytes, format_usage};

/// The number of spaces between two columns.
const GAP: usize = 2;

/// Returns the count and the noun, which must have a regular plural: `1 key`, `2 keys`.
pub fn plural(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

/// A table under construction.
#[derive(Debug)]
pub struct Table {
    widths: Vec<usize>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Returns a table without rows.
    pub fn new(headings: &[&str]) -> Self {
        let mut table = Self { widths: vec![0; headings.len()], rows: Vec::new() };
        table.row(headings.iter().map(ToString::to_string).collect());
        table
    }

    /// Makes a column at least this wide, so that it stays in place while its numbers change.
    pub fn min_width(mut self, column: usize, width: usize) -> Self {
        self.widths[column] = self.widths[column].max(width);
        self
    }

    /// Adds a row; an empty cell shows as `-`.
    pub fn row(&mut self, cells: Vec<String>) {
        let cells: Vec<String> =
            cells.into_iter().map(|c| if c.is_empty() { "-".into() } else { c }).collect();
        for (width, cell) in self.widths.iter_mut().zip(&cells) {
            *width = (*width).max(cell.chars().count());
        }
        self.rows.push(cells);
    }

    /// Returns the table as aligned lines.
    pub fn render(&self) -> String {
        self.rows.iter().map(|row| self.line(row)).collect()
    }

    fn line(&self, row: &[String]) -> String {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&self.widths) {
            line += &format!("{cell:<w$}", w = width + GAP);
        }
        line.trim_end().to_owned() + "\n"
    }
}

/// Formats a list of ids: `1,2,3`.
pub fn ids(ids: &[impl ToString]) -> String {
    let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
    ids.join(",")
}

/// Formats a number, or nothing if it is unknown.
pub fn format_optional(number: Option<u64>) -> String {
    number.map(|n| n.to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align_without_trailing_spaces() {
        let mut table = Table::new(&["ID", "NAME", "ZONE"]).min_width(1, 6);
        table.row(vec!["1".into(), "a".into(), String::new()]);
        table.row(vec!["1000".into(), "b".into(), "eu".into()]);
        let expected = "ID    NAME    ZONE\n1     a       -\n1000  b       eu\n";
        assert_eq!(table.render(), expected);
    }

    #[test]
    fn bytes_are_readable() {
        let table = [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1.0K"),
            (1536, "1.5K"),
            ((1 << 20) - 1, "1.0M"),
            (4 << 30, "4.0G"),
            (u64::MAX, "16384.0P"),
        ];
        for (bytes, text) in table {
            assert_eq!(format_bytes(bytes), text);
        }
        assert_eq!(format_usage(3_328_599_654, 8 << 30), "3.1/8.0G");
        assert_eq!(format_usage(12 << 20, 8 << 30), "12.0M/8.0G");
    }
}
