//! Generates `docs/reference/problems.md` from the table of problems, and compares the alerts, the dashboard and the last
//! release with that table.

use std::{collections::BTreeSet, fs};

use super::page::{check, table};
use crate::support::repository;
use lictor_cluster::problems::{Code, Kind, KindRow, Severity};

fn kinds(is_wanted: impl Fn(&KindRow) -> bool) -> BTreeSet<&'static str> {
    Kind::ALL.iter().map(|kind| kind.row()).filter(|kind| is_wanted(kind)).map(|kind| kind.name).collect()
}

#[test]
fn page_has_each_row_of_the_table() {
    let mut page = String::new();
    for (severity, title) in [(Severity::Problem, "Problems"), (Severity::Note, "Notes")] {
        page += &format!("\n## {title}\n");
        for kind in Kind::ALL.iter().filter(|kind| kind.row().severity == severity) {
            let KindRow { name, is_counted, manual, .. } = kind.row();
            let metric = if *is_counted { "" } else { " No metric counts it." };
            page += &format!("\n### `{name}`\n\n{}{metric}\n", manual.trim());
            let rows = Code::ALL.iter().filter(|code| code.kind() == *kind).map(|code| code.row());
            let cells = rows.map(|row| [format!("`{}`", row.name), row.summary.into(), row.advice.into()]);
            page += &table(["Code", "Meaning", "What to do"], &Vec::from_iter(cells));
        }
    }
    let mut names = BTreeSet::new();
    let repeated = Code::ALL.iter().filter(|code| !names.insert(code.row().name));
    check("problems", &page, &Vec::from_iter(repeated.map(|code| format!("{code:?} repeats a name"))));
}

/// That command exits with 1 for any other kind.
#[test]
fn notes_have_the_kinds_that_the_released_command_takes_for_notes() {
    let released = "check_not_run container_note mixed_versions read_replica_votes replica_near_limit \
        security_ignored unsupported";
    assert_eq!(kinds(|kind| kind.severity == Severity::Note), released.split(' ').collect());
}

#[test]
fn alerts_and_dashboard_leave_out_the_notes_of_the_table() {
    let notes = Vec::from_iter(kinds(|kind| kind.is_counted && kind.severity == Severity::Note)).join("|");
    for file in ["alerts.yml", "dashboard.json"] {
        let text = fs::read_to_string(repository().join("examples/monitoring").join(file)).unwrap();
        let selector = format!("kind!~\"{notes}\"");
        assert!(text.replace("\\\"", "\"").contains(&selector), "{file} lacks {selector}");
    }
}
