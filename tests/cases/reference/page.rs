//! Reads the descriptions for the pages in `docs/reference`, and compares a page with its generated text. The unit tests
//! use this file, too.
//!
//! A file with descriptions has sections that start with `== TITLE`. Each further line is a row, whose cells are
//! separated by ` | `. Lines that start with `#` are comments.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The text of a page before this line is written by hand.
const MARK: &str =
    "<!-- The rest of this page is generated. docs/development/recipes.md says how to change it. -->\n";

pub struct Section {
    pub title: String,
    pub rows: Vec<Vec<String>>,
}

/// Returns the path of a file of the repository. Tests run in the folder of their own crate.
fn in_repository(path: &str) -> PathBuf {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    folders.find(|folder| folder.join("docs/reference").is_dir()).unwrap().join(path)
}

pub fn sections(path: &str) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    let text = fs::read_to_string(in_repository(path)).unwrap();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match (line.strip_prefix("== "), sections.last_mut()) {
            (Some(title), _) => sections.push(Section { title: title.into(), rows: Vec::new() }),
            (None, Some(section)) => section.rows.push(line.split(" | ").map(String::from).collect()),
            (None, None) => panic!("{path}: {line:?} is in no section"),
        }
    }
    sections
}

/// Returns a table in Markdown, after an empty line. Without rows, the text is empty.
pub fn table<const N: usize>(head: [&str; N], rows: &[[String; N]]) -> String {
    let line = |cells: [String; N]| format!("| {} |\n", cells.join(" | "));
    let lines = rows.iter().map(|row| line(row.each_ref().map(|cell| cell.replace('|', "\\|"))));
    match lines.collect::<String>() {
        lines if lines.is_empty() => lines,
        lines => format!("\n{}|{}\n{lines}", line(head.map(String::from)), "---|".repeat(N)),
    }
}

/// Fails if there are faults, or if a page has another text. With `LICTOR_EXPECT=write`, it replaces the text.
pub fn check(name: &str, generated: &str, faults: &[String]) {
    let path = format!("docs/reference/{name}.md");
    assert!(faults.is_empty(), "{path} cannot be generated:\n{}", faults.join("\n"));
    let page = fs::read_to_string(in_repository(&path)).unwrap();
    let (head, found) = page.split_once(MARK).unwrap_or_else(|| panic!("{path} lacks the line {MARK}"));
    if found == generated {
        return;
    }
    if std::env::var("LICTOR_EXPECT").is_ok_and(|mode| mode == "write") {
        return fs::write(in_repository(&path), [head, MARK, generated].concat()).unwrap();
    }
    let difference = found.lines().zip(generated.lines()).find(|(found, generated)| found != generated);
    let (found, generated) = difference.unwrap_or(("another number of lines", ""));
    panic!("{path} is out of date; run this test with LICTOR_EXPECT=write\n- {found}\n+ {generated}");
}
