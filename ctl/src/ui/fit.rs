//! Fits a table to a terminal. It omits empty and optional columns, wraps cells between words, and
//! finally prints one block per row. It never cuts a word, which may be an ID that the user copies.

use super::output::{GAP, MIN_COLUMN_WIDTH, render, sanitize};

/// Cells of a table are not wrapped to fewer characters than this.
const MIN_WRAP_WIDTH: usize = 20;

struct Column<'a> {
    head: &'a str,
    cells: Vec<String>,
    /// Length of the longest cell or the header, in characters.
    full_width: usize,
    /// Length of the longest word or the header, in characters.
    min_width: usize,
}

impl<'a> Column<'a> {
    fn new(head: &'a str, cells: Vec<String>) -> Self {
        let length = |text: &str| text.chars().count();
        let full_width = cells.iter().map(|cell| length(cell)).fold(length(head), usize::max);
        let words = cells.iter().flat_map(|cell| cell.split(' '));
        let min_width = words.map(length).fold(length(head), usize::max);
        Self { head, cells, full_width, min_width }
    }

    /// Returns the column's width if its cells are wrapped at `limit` characters.
    fn width(&self, limit: usize) -> usize {
        limit.clamp(self.min_width, self.full_width)
    }
}

/// Renders a table for a terminal with `width` columns. The columns with the `optional` headers are
/// omitted in their order, as far as necessary.
pub(super) fn fit(heads: &[&str], rows: &[Vec<String>], optional: &[&str], width: usize) -> String {
    let mut columns = Vec::new();
    for (index, head) in heads.iter().enumerate() {
        let cells = rows.iter().map(|row| row.get(index).map(sanitize).unwrap_or_default());
        columns.push(Column::new(head, cells.collect()));
    }
    if rows.is_empty() || total_width(&columns, usize::MAX) <= width {
        return render(heads, rows);
    }

    columns.retain(|column| column.cells.iter().any(|cell| !cell.is_empty()));
    for head in optional {
        if total_width(&columns, usize::MAX) > width {
            columns.retain(|column| column.head != *head);
        }
    }

    match (MIN_WRAP_WIDTH..=width).rfind(|limit| total_width(&columns, *limit) <= width) {
        Some(limit) => render_wrapped(&columns, rows.len(), limit),
        None => render_blocks(&columns, rows.len(), width),
    }
}

/// Returns the width of the table if its cells are wrapped at `limit` characters.
fn total_width(columns: &[Column<'_>], limit: usize) -> usize {
    let Some((last, others)) = columns.split_last() else { return 0 };
    let padded = others.iter().map(|column| (column.width(limit) + GAP).max(MIN_COLUMN_WIDTH));
    padded.sum::<usize>() + last.width(limit)
}

fn render_wrapped(columns: &[Column<'_>], row_count: usize, limit: usize) -> String {
    let mut lines: Vec<Vec<String>> = Vec::new();
    for row in 0..row_count {
        let cells: Vec<Vec<&str>> =
            columns.iter().map(|column| wrap(&column.cells[row], column.width(limit))).collect();
        for line in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
            let parts = cells.iter().map(|cell| cell.get(line).copied().unwrap_or_default());
            lines.push(parts.map(str::to_owned).collect());
        }
    }

    let heads: Vec<&str> = columns.iter().map(|column| column.head).collect();
    render(&heads, &lines)
}

/// Renders each row as a block, with each cell beside its header.
fn render_blocks(columns: &[Column<'_>], row_count: usize, width: usize) -> String {
    let indent = columns.iter().map(|column| column.head.len()).max().unwrap_or(0) + GAP;
    let mut text = String::new();
    for row in 0..row_count {
        for column in columns {
            let mut label = column.head;
            for line in wrap(&column.cells[row], width.saturating_sub(indent)) {
                text += &format!("{label:indent$}{line}\n");
                label = "";
            }
        }
        text.push('\n');
    }
    text
}

/// Wraps `text` for a terminal with `width` columns. The first `indent` bytes are a label, and
/// further lines start below its end.
pub(super) fn hang(text: &str, indent: usize, width: usize) -> String {
    let Some((label, rest)) = text.split_at_checked(indent) else { return text.to_owned() };
    let lines = wrap(rest, width.saturating_sub(indent).max(MIN_WRAP_WIDTH));
    let line_break = format!("\n{:indent$}", "");
    format!("{label}{}", lines.join(line_break.as_str()))
}

/// Splits `text` at spaces into lines of up to `limit` characters. A longer word gets its own line.
fn wrap(mut text: &str, limit: usize) -> Vec<&str> {
    let mut lines = Vec::new();
    while !text.is_empty() {
        let end = match text.char_indices().nth(limit) {
            Some((end, ' ')) => Some(end),
            Some((end, _)) => text[..end].rfind(' ').or(text.find(' ')),
            None => None,
        };
        let (line, rest) = text.split_at(end.unwrap_or(text.len()));
        lines.push(line);
        text = rest.trim_start_matches(' ');
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(cells: &[&str]) -> Vec<String> {
        cells.iter().map(|cell| (*cell).to_owned()).collect()
    }

    #[test]
    fn narrow_terminal_omits_columns_and_wraps_cells() {
        let heads = ["ID", "NAME", "ERROR", "PORTS"];
        let rows = [row(&["1", "web", "health check failed: connection refused", ""])];
        let fitted = |width| fit(&heads, &rows, &["ID"], width);

        assert_eq!(fitted(100), render(&heads, &rows));
        assert!(fitted(60).starts_with("ID        NAME      ERROR\n"), "{}", fitted(60));
        assert_eq!(
            fitted(35),
            "NAME      ERROR\nweb       health check failed:\n          connection refused\n"
        );
    }

    #[test]
    fn long_line_continues_below_its_label() {
        let text = "disk  the data directory is almost full";

        assert_eq!(hang(text, 6, 100), text);
        assert_eq!(hang(text, 6, 30), "disk  the data directory is\n      almost full");
    }

    #[test]
    fn table_fits_every_width_and_keeps_each_word() {
        let heads = ["STARTED", "STATE", "CONDITION", "SUMMARY", "ID"];
        let summary = "service shop_web cannot be scheduled: its volume shop_uploads is on node-2, \
                       which is down";
        let cells = [
            "2026-01-04 12:49:16 +0000 UTC",
            "firing",
            "service_unschedulable",
            summary,
            "shop_web.1.0123456789abcdefghijklmno",
        ];

        for width in 50..250 {
            let text = fit(&heads, &[row(&cells), row(&cells)], &[], width);
            assert!(text.lines().all(|line| line.chars().count() <= width), "{width}:\n{text}");
            for word in cells.iter().flat_map(|cell| cell.split(' ')) {
                assert!(text.split_whitespace().any(|shown| shown == word), "{word}:\n{text}");
            }
        }
    }
}
