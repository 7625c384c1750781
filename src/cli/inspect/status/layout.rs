//! Fits tables into the width of a terminal.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use lictor_io::{host, telemetry::escape_controls};

#[derive(Clone, Copy)]
pub struct Layout {
    /// Width of the terminal. `None` if the output goes to a program or a file.
    pub columns: Option<usize>,
}

/// Width of the lists of services and checks if there is no terminal.
const DEFAULT_COLUMNS: usize = 120;
/// Minimum width of the output. A narrower terminal breaks the lines itself.
const COLUMNS_MIN: usize = 40;
/// Minimum width of a last column that needs more than two lines. With less space, it moves below its row.
const TEXT_COLUMNS_MIN: usize = 40;
/// Indentation of a last column that is below its row.
const INDENT: usize = 4;
/// Number of spaces between two columns.
const GAP: usize = 2;

impl Layout {
    /// Returns the layout for standard output.
    pub fn of_output() -> Layout {
        let columns = host::terminal_columns().filter(|columns| *columns > 0);
        Layout { columns: columns.map(|columns| columns.max(COLUMNS_MIN)) }
    }

    /// Formats a table with names and texts of users, which may have any length.
    pub fn list<const N: usize>(self, rows: &[[String; N]]) -> String {
        fit(rows, self.columns.unwrap_or(DEFAULT_COLUMNS))
    }

    /// Formats a table with messages of lictor. Without a terminal, each row is one line, because scripts search them.
    pub fn messages<const N: usize>(self, rows: &[[String; N]]) -> String {
        fit(rows, self.columns.unwrap_or(usize::MAX))
    }

    /// Formats messages that each have a title.
    pub fn summary(self, lines: &[(&str, String)]) -> String {
        self.messages(&Vec::from_iter(lines.iter().map(|(title, text)| [title.to_string(), text.clone()])))
    }
}

/// Formats a table. It wraps the last column, and shortens the widest of the others until they fit.
fn fit<const N: usize>(rows: &[[String; N]], columns: usize) -> String {
    let clean = |cell: &String| escape_controls(&cell.replace(['\t', '\n'], " ")).to_string();
    let rows = Vec::from_iter(rows.iter().map(|row| row.each_ref().map(clean)));
    let width_of = |column: usize| rows.iter().map(|row| row[column].width()).max().unwrap_or(0);

    // Choose the widths.
    let mut widths = Vec::from_iter((0..N - 1).map(|column| width_of(column).min(columns)));
    let total = |widths: &[usize]| widths.iter().map(|width| width + GAP).sum::<usize>();
    while total(&widths) > columns
        && let Some(widest) = widths.iter_mut().max()
    {
        *widest -= 1;
    }
    let is_beside = columns - total(&widths) >= width_of(N - 1).div_ceil(2).min(TEXT_COLUMNS_MIN);
    let indent = if is_beside { total(&widths) } else { INDENT };

    // Write the rows.
    let mut lines = Vec::new();
    for row in &rows {
        let mut first: String = row.iter().zip(&widths).map(|(cell, width)| pad(cell, *width)).collect();
        let mut parts = wrap(&row[N - 1], columns - indent).into_iter();
        if is_beside {
            first += parts.next().unwrap_or_default();
        }
        lines.push(first.trim_end().to_string());
        lines.extend(parts.map(|part| " ".repeat(indent) + part));
    }
    lines.join("\n")
}

/// Returns a cell with exactly this width, and the gap after it.
fn pad(cell: &str, width: usize) -> String {
    let shown = if cell.width() <= width {
        cell.into()
    } else {
        format!("{}…", start_of(cell, width.saturating_sub(1)))
    };
    let spaces = width.saturating_sub(shown.width()) + GAP;
    shown + &" ".repeat(spaces)
}

/// Returns the start of a text that fits a width. It has at least the first character.
fn start_of(text: &str, width: usize) -> &str {
    let mut used = 0;
    for (at, character) in text.char_indices() {
        used += character.width().unwrap_or(0);
        if used > width && at > 0 {
            return &text[..at];
        }
    }
    text
}

/// Splits a text into lines, at spaces if possible.
fn wrap(mut text: &str, width: usize) -> Vec<&str> {
    let mut lines = Vec::new();
    while let line = start_of(text, width)
        && line.len() < text.len()
    {
        let ends_word = text[line.len()..].starts_with(' ');
        let end = line.rfind(' ').filter(|_| !ends_word).unwrap_or(line.len());
        lines.push(&text[..end]);
        text = text[end..].trim_start();
    }
    lines.extend((!text.is_empty()).then_some(text));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_fit_each_width_and_the_last_column_is_complete() {
        let text = format!("ß {} and\t{}", "ß".repeat(150), "ßß日本 ".repeat(40));
        let rows = [["critical".into(), "é日".repeat(45), "\x1b".repeat(30), text]];
        for columns in COLUMNS_MIN..400 {
            let table = Layout { columns: Some(columns) }.list(&rows);
            assert!(table.lines().all(|line| line.width() <= columns), "{columns}:\n{table}");
            assert_eq!(table.matches('ß').count(), 231, "{table}");
            assert!(table.starts_with("critical  é") && !table.contains('\x1b'), "{table}");
        }
        assert_eq!(Layout { columns: None }.messages(&rows).lines().count(), 1);
    }
}
