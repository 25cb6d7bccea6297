//! A table that can be rendered as HTML or for a terminal.

use std::fmt::Write;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{CellAlignment, ContentArrangement};

use super::text;

/// The maximum table width in a terminal. At 80 columns, most cells of the targets table would wrap.
const TERMINAL_WIDTH: u16 = 150;

/// The content of a table cell or list item. The text is stored raw, and each renderer escapes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cell {
    Text(String),
    /// Emphasized text.
    Strong(String),
    /// A command or symbol, in a monospace font.
    Code(String),
    /// A formatted number. Columns of numbers are right-aligned.
    Number(String),
    /// No value, rendered as a dash.
    Missing,
}

impl Cell {
    /// A number with its unit.
    pub fn figure(value: f64, unit: &str) -> Self {
        Self::Number(text::figure(value, unit))
    }

    /// A number rounded to three digits, or [`Self::Missing`] for `None`.
    pub fn number(value: impl Into<Option<f64>>) -> Self {
        value.into().map_or(Self::Missing, |value| Self::Number(text::number(value)))
    }

    /// An exact count.
    pub fn count(value: u64) -> Self {
        Self::Number(text::count(value))
    }

    /// Text, or [`Self::Missing`] if it is blank.
    pub fn text(text: &str) -> Self {
        if text.trim().is_empty() { Self::Missing } else { Self::Text(text.to_owned()) }
    }

    pub fn html(&self) -> String {
        match self {
            Self::Text(text) | Self::Number(text) => text::html(text),
            Self::Strong(text) => format!("<strong>{}</strong>", text::html(text)),
            Self::Code(text) => format!("<code>{}</code>", text::html(text)),
            Self::Missing => "–".to_owned(),
        }
    }

    /// Emphasized text is rendered in capitals.
    fn terminal(&self) -> String {
        match self {
            Self::Text(text) | Self::Number(text) | Self::Code(text) => text::one_line(text),
            Self::Strong(text) => text::one_line(text).to_uppercase(),
            Self::Missing => "–".to_owned(),
        }
    }
}

/// A table in which every row has one cell per column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// The column headings.
    pub head: Vec<&'static str>,
    pub rows: Vec<Vec<Cell>>,
}

impl Table {
    pub fn new<const N: usize>(head: [&'static str; N], rows: impl IntoIterator<Item = [Cell; N]>) -> Self {
        Self { head: head.to_vec(), rows: rows.into_iter().map(Vec::from).collect() }
    }

    pub fn html(&self) -> String {
        let class = |column| if self.is_numeric(column) { " class=\"number\"" } else { "" };
        let mut out = "<div class=\"table\"><table>\n<thead><tr>".to_owned();
        for (column, name) in self.head.iter().enumerate() {
            let _ = write!(out, "<th{}>{}</th>", class(column), text::html(name));
        }
        out += "</tr></thead>\n<tbody>\n";
        for row in &self.rows {
            out += "<tr>";
            for (column, cell) in row.iter().enumerate() {
                let _ = write!(out, "<td{}>{}</td>", class(column), cell.html());
            }
            out += "</tr>\n";
        }
        out + "</tbody></table></div>\n"
    }

    pub fn terminal(&self) -> String {
        let mut table = comfy_table::Table::new();
        table
            .load_style(UTF8_FULL_CONDENSED)
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(TERMINAL_WIDTH)
            .set_header(&self.head);
        for row in &self.rows {
            table.add_row(row.iter().map(Cell::terminal));
        }
        for column in (0..self.head.len()).filter(|column| self.is_numeric(*column)) {
            if let Some(column) = table.column_mut(column) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        table.to_string()
    }

    fn is_numeric(&self, column: usize) -> bool {
        let mut cells = self.rows.iter().filter_map(|row| row.get(column));
        let all = cells.clone().all(|cell| matches!(cell, Cell::Number(_) | Cell::Missing));
        all && cells.any(|cell| matches!(cell, Cell::Number(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        Table::new(
            ["what", "value", "command"],
            [
                [Cell::Text("a | b <script>".into()), Cell::figure(1_234.0, "µs"), Cell::Code("x | y".into())],
                [Cell::Strong("no".into()), Cell::Missing, Cell::text("")],
            ],
        )
    }

    #[test]
    fn html_escapes_tags() {
        let html = table().html();
        assert!(html.contains("<td>a | b &lt;script&gt;</td><td class=\"number\">1,230 µs</td><td><code>x | y</code>"));
        assert!(html.contains("<td><strong>no</strong></td>"));
    }

    #[test]
    fn a_terminal_sees_strong_text_in_capitals() {
        let text = table().terminal();
        assert!(text.contains("NO") && text.contains("1,230 µs") && text.contains("<script>"), "{text}");
    }

    #[test]
    fn an_empty_table_still_has_its_header() {
        let table = Table::new(["a", "b"], []);
        assert!(table.html().contains("<tr><th>a</th><th>b</th></tr></thead>\n<tbody>\n</tbody>"));
        assert!(table.terminal().contains('a'));
    }
}
