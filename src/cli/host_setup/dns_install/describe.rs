//! Describes planned and reverted changes.

use super::{
    files::{Change, State},
    render::Snippet,
    system::Host,
};
use crate::output::report;

/// Reverts changes, and returns a sentence about the result.
pub fn revert(host: &Host, changes: &[Change]) -> String {
    capitalized(&host.revert(changes).err().unwrap_or("all changes were reverted".into()))
}

/// Prints a planned change. Of a file that does not belong to lictor, only the new lines are printed.
pub fn show(change: &Change, snippets: &[Snippet]) {
    report(format!("{} would be {}:", change.path, action(change)));
    let State::File(file) = &change.after else { return };
    let is_whole = matches!(change.before, State::Missing) || file.text.starts_with('#');
    let within = snippets.iter().filter(|snippet| file.text.contains(&snippet.text));
    let text =
        if is_whole { file.text.clone() } else { within.map(|snippet| snippet.text.clone()).collect() };
    text.lines().for_each(|line| report(format!("    {line}")));
}

pub fn action(change: &Change) -> &'static str {
    match (&change.before, &change.after) {
        (_, State::Missing) => "removed",
        (State::Missing, _) => "created",
        _ => "changed",
    }
}

fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}
