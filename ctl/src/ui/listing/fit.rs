//! Fits a table to a terminal: omits empty and optional columns, and wraps long cells.

use super::{Row, Table};
use crate::ui::output::{GAP, MIN_COLUMN_WIDTH, sanitize};

/// Cells are not wrapped to fewer characters than this.
const MIN_WRAP_WIDTH: usize = 24;

struct Column {
    field: &'static str,
    cells: Vec<String>,
    width: usize,
}

/// Returns the headers and the lines of a table that is at most `width` characters wide, if possible.
pub(super) fn fit(
    table: Table<'_>,
    optional: &[&str],
    rows: &[Row],
    width: usize,
) -> (Vec<&'static str>, Vec<Vec<String>>) {
    let columns = table.shown.iter().map(|&field| {
        let cells: Vec<String> = rows.iter().map(|row| sanitize(row.cell(field))).collect();
        let widths = cells.iter().map(|cell| cell.chars().count());
        Column { field, width: widths.fold(table.header(field).len(), usize::max), cells }
    });
    let mut columns: Vec<Column> = columns.collect();

    let fits = |columns: &[Column], limit: usize| {
        let widths =
            columns.iter().map(|column| (column.width.min(limit) + GAP).max(MIN_COLUMN_WIDTH));
        widths.sum::<usize>() <= width + GAP
    };
    if !fits(&columns, width) && !rows.is_empty() {
        columns.retain(|column| column.cells.iter().any(|cell| !cell.is_empty()));
    }
    for field in optional {
        if !fits(&columns, width) {
            columns.retain(|column| column.field != *field);
        }
    }

    let limit = (MIN_WRAP_WIDTH..=width).rfind(|limit| fits(&columns, *limit));
    let limit = limit.unwrap_or(MIN_WRAP_WIDTH);
    let mut lines = Vec::new();
    for row in 0..rows.len() {
        let mut rest: Vec<&str> = columns.iter().map(|column| column.cells[row].as_str()).collect();
        while rest.iter().any(|cell| !cell.is_empty()) {
            lines.push(rest.iter_mut().map(|cell| take_line(cell, limit)).collect());
        }
    }
    (columns.iter().map(|column| table.header(column.field)).collect(), lines)
}

/// Removes and returns up to `limit` characters from the start of `text`, in whole words if possible.
fn take_line(text: &mut &str, limit: usize) -> String {
    let end = match text.char_indices().nth(limit) {
        Some((end, ' ')) => end,
        Some((end, _)) => text[..end].rfind(' ').unwrap_or(end),
        None => text.len(),
    };
    let (line, rest) = text.split_at(end);
    *text = rest.trim_start();
    line.to_owned()
}

#[cfg(test)]
mod tests {
    use shoal_docker::object;

    use super::*;
    use crate::ui::output::render;

    #[test]
    fn narrow_terminal_omits_columns_and_wraps_cells() {
        let table = Table {
            headers: &[("ID", "ID"), ("Name", "NAME"), ("Error", "ERROR"), ("Ports", "PORTS")],
            shown: &["ID", "Name", "Error", "Ports"],
        };
        let error = "health check failed: connection refused";
        let rows = [Row::new("1", object! { "ID": "1", "Name": "web", "Error": error })];
        assert_eq!(fit(table, &["ID"], &rows, 100).0, ["ID", "NAME", "ERROR", "PORTS"]);
        assert_eq!(fit(table, &["ID"], &rows, 60).0, ["ID", "NAME", "ERROR"]);
        let (heads, lines) = fit(table, &["ID"], &rows, 40);
        let wrapped =
            "NAME      ERROR\nweb       health check failed:\n          connection refused\n";
        assert_eq!(render(&heads, &lines), wrapped);
    }
}
