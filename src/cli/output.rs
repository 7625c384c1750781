//! Prints lines, tables, JSON and the progress of commands.
//!
//! Texts of users may contain sequences that control the terminal, so control characters are escaped. Only
//! [`print_exact`], [`print_bytes`] and [`print_json`] leave them as they are.

use std::{
    fmt::{self, Display},
    io::{self, IsTerminal, Write},
};

use clap::Args;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::failure::{Failure, Outcome, ResultExt};
use lictor_client::Response;
use lictor_io::{
    host::{self, Output},
    telemetry::escape_controls,
};

/// The flag of commands that can print JSON.
#[derive(Args)]
pub struct OutputFormat {
    /// output format (default: pretty)
    #[arg(long, value_parser = ["pretty", "json"])]
    format: Option<String>,
}

tokio::task_local! {
    /// The stream of [`report`], if a command has chosen one.
    static REPORTS: Output;
}

impl OutputFormat {
    /// Runs a command that uses [`report`]. Those lines go to standard error if standard output is for JSON.
    pub async fn with_reports<T>(&self, command: impl Future<Output = T>) -> T {
        REPORTS.scope(if self.is_json() { Output::Error } else { Output::Standard }, command).await
    }

    pub fn is_json(&self) -> bool {
        self.format.as_deref() == Some("json")
    }

    /// Prints the body of a response if the format is JSON, and otherwise passes the parsed body to `pretty`. `what` is the
    /// start of the error for an invalid body.
    pub fn print<T: DeserializeOwned>(
        &self,
        response: &Response,
        what: &str,
        pretty: impl FnOnce(T) -> Outcome,
    ) -> Outcome {
        if self.is_json() { print_json(&response.body) } else { pretty(response.read().context(what)?) }
    }
}

/// Prints a text and a line break on standard output. The text may have several lines.
pub fn print(text: impl Display) -> Outcome {
    print_exact(printable(&text.to_string()))
}

/// Prints a text as one line, also if it contains line breaks.
pub fn print_line(text: impl Display) -> Outcome {
    print_exact(escape_controls(&text.to_string()))
}

/// Prints a value for programs, and a line break.
pub fn print_exact(text: impl Display) -> Outcome {
    print_bytes(format!("{text}\n").as_bytes())
}

/// Writes bytes to standard output. If it is closed, the command ends with code 1 and without a message.
pub fn print_bytes(bytes: &[u8]) -> Outcome {
    host::write(Output::Standard, bytes).map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::silent(1),
        _ => Failure::new(format!("Error writing to standard output: {error}")),
    })
}

/// Prints a line about the progress of a command, which continues even if standard output is closed.
pub fn report(text: impl Display) {
    let stream = REPORTS.try_get().unwrap_or(Output::Standard);
    let _ignored = host::write(stream, (printable(&text.to_string()) + "\n").as_bytes());
}

/// Prints a line on standard error. If that is closed, the line is lost.
pub fn print_error(text: impl Display) {
    let _ignored = host::write(Output::Error, (printable(&text.to_string()) + "\n").as_bytes());
}

/// Escapes control characters, except tabs and the ends of lines.
fn printable(text: &str) -> String {
    let line = |line: &str| {
        let content = line.strip_suffix("\r\n").or_else(|| line.strip_suffix('\n')).unwrap_or(line);
        escape_cells(content) + &line[content.len()..]
    };
    text.split_inclusive('\n').map(line).collect()
}

/// Escapes control characters, except tabs.
fn escape_cells(line: &str) -> String {
    line.split('\t').map(escape_controls).collect::<Vec<_>>().join("\t")
}

/// Formats a table with two spaces between the columns. Tabs separate the cells of a line.
pub fn table(lines: &[String]) -> String {
    align(lines, 2)
}

/// Formats a table with six spaces between the columns. Tabs separate the cells of a line.
pub fn wide_table(lines: &[String]) -> String {
    align(lines, 6)
}

/// Pads all cells to the width of their column, except the last of each line. A cell cannot begin another line.
fn align(lines: &[String], space: usize) -> String {
    let lines: Vec<String> = lines.iter().map(|line| escape_cells(line)).collect();
    let mut widths = Vec::new();
    for (column, cell) in lines.iter().flat_map(|line| line.split('\t').enumerate()) {
        widths.resize(widths.len().max(column + 1), 0);
        widths[column] = widths[column].max(cell.chars().count() + space);
    }
    let pad = |line: &String| {
        let (cells, last) = line.rsplit_once('\t').unwrap_or(("", line));
        let cells = cells.split('\t').zip(&widths).filter(|_| cells.len() + last.len() < line.len());
        cells.map(|(cell, width)| format!("{cell:<width$}")).collect::<String>() + last
    };
    lines.iter().map(pad).collect::<Vec<_>>().join("\n")
}

/// Changes only the whitespace of JSON: indents it with `indent`, or removes all whitespace. The order of
/// keys, numbers and escapes stay the same.
pub fn reformat(json: &str, indent: Option<&str>) -> String {
    let (mut out, mut depth) = (String::with_capacity(json.len()), 0_usize);
    let mut letters = json.chars().peekable();
    let new_line = |out: &mut String, depth: usize| {
        if let Some(indent) = indent {
            out.push('\n');
            (0..depth).for_each(|_| out.push_str(indent));
        }
    };
    while let Some(letter) = letters.next() {
        match letter {
            '"' => {
                out.push('"');
                while let Some(letter) = letters.next() {
                    out.push(letter);
                    match letter {
                        '"' => break,
                        '\\' => out.extend(letters.next()),
                        _ => {}
                    }
                }
            }
            '{' | '[' => {
                out.push(letter);
                while letters.next_if(|next| next.is_ascii_whitespace()).is_some() {}
                if let Some(close) = letters.next_if(|next| matches!(next, '}' | ']')) {
                    out.push(close);
                } else {
                    depth += 1;
                    new_line(&mut out, depth);
                }
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                new_line(&mut out, depth);
                out.push(letter);
            }
            ',' => {
                out.push(',');
                new_line(&mut out, depth);
            }
            ':' => out.push_str(if indent.is_some() { ": " } else { ":" }),
            letter if letter.is_ascii_whitespace() => {}
            letter => out.push(letter),
        }
    }
    out
}

/// Formats a JSON value for people. Strings have no quotes.
pub fn value_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), String::from)
}

/// Does the same for a value that must not begin another line.
pub fn value_line(value: &Value) -> String {
    escape_cells(&value_text(value))
}

/// Prints the result of a command as JSON.
pub fn print_serialized(result: &impl Serialize) -> Outcome {
    print_json(&serde_json::to_vec(result).context("Error writing JSON")?)
}

/// Prints a JSON response of the API.
pub fn print_json(body: &[u8]) -> Outcome {
    print_exact(reformat(&String::from_utf8_lossy(body), Some("    ")))
}

/// Shows the progress of a long command on standard error, if that is a terminal. The line is removed at the
/// end.
pub struct Progress {
    what: &'static str,
    unit: &'static str,
    done: u64,
    reported: u64,
    /// Number of units between two updates.
    step: u64,
    out: Option<Box<dyn Write + Send>>,
}

impl Progress {
    pub fn for_bytes(what: &'static str) -> Progress {
        Progress::new(what, "bytes", 1 << 20, io::stderr().is_terminal())
    }

    /// Shows the number of processed items. It is hidden if standard output is a terminal, because the
    /// command prints each item there.
    pub fn for_items(what: &'static str, unit: &'static str) -> Progress {
        Progress::new(what, unit, 50, io::stderr().is_terminal() && !io::stdout().is_terminal())
    }

    fn new(what: &'static str, unit: &'static str, step: u64, visible: bool) -> Progress {
        let out = visible.then(|| Box::new(io::stderr()) as Box<dyn Write + Send>);
        Progress { what, unit, done: 0, reported: 0, step, out }
    }

    pub fn add(&mut self, more: u64) {
        self.done += more;
        if self.done - self.reported >= self.step {
            self.reported = self.done;
            let (what, done, unit) = (self.what, self.done, self.unit);
            self.write(format_args!("\r{what}: {done} {unit}"));
        }
    }

    fn write(&mut self, text: fmt::Arguments) {
        let Some(out) = &mut self.out else { return };
        // If writing fails, only the progress is not visible.
        let _ignored = out.write_fmt(text).and_then(|()| out.flush());
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.reported > 0 {
            self.write(format_args!("\r\x1b[K"));
        }
    }
}

/// Formats a number of things: `1 node`, `2 nodes`.
pub fn count(number: usize, thing: &str) -> String {
    format!("{number} {thing}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[test]
    fn all_columns_but_the_last_are_padded() {
        let lines = ["Node\tAddress", "é-long\ta", "x\t", "single"].map(String::from);
        assert_eq!(table(&lines), "Node    Address\né-long  a\nx       \nsingle");
        assert_eq!(wide_table(&["Key\ta".into(), "Value\t".into()]), "Key        a\nValue      ");
    }

    #[test]
    fn texts_cannot_control_the_terminal_or_add_rows() {
        assert_eq!(printable("a\tb\r\nc\rd\u{1b}[2J\u{85}\n"), "a\tb\r\nc\\rd\\u001b[2J\\u0085\n");
        assert_eq!(table(&["a\nb\tc".into(), "d\te".into()]), "a\\nb  c\nd     e");
    }

    #[test]
    fn reformat_changes_only_whitespace() {
        let json = r#"{"b":[1.50,{"a":"x\"{,:"}, null],  "c":{ },"d":[]}"#;
        let nested = "{\n  \"b\": [\n    1.50,\n    {\n      \"a\": \"x\\\"{,:\"\n    },\n    null\n  ],\n  \"c\": {},\n  \"d\": []\n}";
        assert_eq!(reformat(json, Some("  ")), nested);
        assert_eq!(reformat(nested, None), r#"{"b":[1.50,{"a":"x\"{,:"},null],"c":{},"d":[]}"#);
    }
    #[test]
    fn progress_is_updated_at_intervals_and_removed_at_the_end() {
        #[derive(Clone, Default)]
        struct Output(Arc<Mutex<Vec<u8>>>);
        impl Write for Output {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0.lock().unwrap().write(bytes)
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let written = Output::default();
        let mut progress = Progress::new("Importing", "keys", 50, false);
        progress.out = Some(Box::new(written.clone()));
        (0..120).for_each(|_| progress.add(1));
        drop(progress);
        let written = String::from_utf8(written.0.lock().unwrap().clone()).unwrap();
        assert_eq!(written, "\rImporting: 50 keys\rImporting: 100 keys\r\x1b[K");
    }
}
