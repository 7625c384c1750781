//! Describes what `lictor snapshot restore` does, or would do.

use lictor_cluster::restore::{Difference, Names, Report, Scope};
use lictor_io::telemetry::escape_controls;

/// Number of names that are printed for each kind of change, except for tokens.
const PRINTED_NAMES: usize = 20;

/// Returns the sentence that says which rule of a restore applies.
pub fn rule(report: &Report) -> String {
    let reason = match report.scope {
        Scope::Written if report.kept_acls.is_some() => {
            return "The snapshot is from this datacenter's own history, so only what operators wrote goes back. Tokens, policies, members, sessions and locks stay.".into();
        }
        Scope::Written => {
            return "The snapshot is from this datacenter's own history, so only what operators wrote goes back, including tokens and policies. Members, sessions and locks stay.".into();
        }
        Scope::Requested => "of -all",
        Scope::FromConsul => "it is from Consul",
        Scope::OtherHistory => "it is not an earlier state of these servers",
    };
    format!("The whole snapshot applies, including its nodes, sessions and locks, because {reason}.")
}

/// Lists the objects of access control that stay although they differ from the snapshot. `None` if there are none.
pub fn kept_acls(report: &Report) -> Option<String> {
    let kept = report.kept_acls.as_ref().filter(|kept| !kept.is_empty())?;
    let tables = Vec::from_iter(kept.iter().map(table)).join("\n");
    Some(format!(
        "Access control stays as it is, so that revoked access does not return. With -acls:\n{tables}"
    ))
}

/// Names the prefixes whose programs are running. `None` if no key is locked.
pub fn locks(report: &Report) -> Option<String> {
    let title = match report.scope {
        Scope::Written => {
            "Programs hold locks under these prefixes. Their other keys go back, so check these programs:"
        }
        _ => "Programs hold locks under these prefixes, and can lose them:",
    };
    (report.locked_prefixes.count > 0)
        .then(|| format!("{title}{}", list("  ", &report.locked_prefixes, usize::MAX)))
}

/// Lists the changes of a dry run.
pub fn differences(report: &Report) -> String {
    if report.differences.is_empty() {
        return "The restore would change nothing.".into();
    }
    let mut sections = Vec::from_iter(report.differences.iter().map(table));
    if report.differences.iter().all(|difference| difference.table != Difference::TOKENS) {
        sections.insert(0, "No token would return, change or end.".into());
    }
    sections.join("\n\n")
}

fn table(difference: &Difference) -> String {
    let (verbs, printed) = match &*difference.table {
        Difference::TOKENS => (["return", "change", "end"], usize::MAX),
        _ => (["be added", "change", "be deleted"], PRINTED_NAMES),
    };
    let kinds = [("  + ", &difference.added), ("  ~ ", &difference.changed), ("  - ", &difference.deleted)];
    let mut counts = Vec::new();
    let mut lines = String::new();
    for ((mark, names), verb) in kinds.into_iter().zip(verbs).filter(|((_, names), _)| names.count > 0) {
        counts.push(format!("{} would {verb}", names.count));
        lines += &list(mark, names, printed);
    }
    format!("{}: {}{lines}", difference.table, counts.join(", "))
}

/// Returns a line for each of the first names, and one that counts the others. Each starts with a line break.
fn list(mark: &str, names: &Names, printed: usize) -> String {
    let mut lines = Vec::from_iter(
        names.first.iter().take(printed).map(|name| format!("\n{mark}{}", escape_controls(name))),
    );
    if names.count > lines.len() {
        lines.push(format!("\n{mark}and {} more", names.count - lines.len()));
    }
    lines.concat()
}
