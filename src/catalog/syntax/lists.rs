//! Formats lists of errors and of names for messages.

use std::borrow::Borrow;

/// Formats one or more errors as Consul does.
pub fn error_list(errors: &[String]) -> String {
    let count = if errors.len() == 1 { "1 error".into() } else { format!("{} errors", errors.len()) };
    format!("{count} occurred:\n{}\n", errors.iter().map(|text| format!("\t* {text}\n")).collect::<String>())
}

/// Lists at most `shown_max` names, and counts the others: `ash, elm and 3 more`.
pub fn first_names(names: &[impl Borrow<str>], shown_max: usize) -> String {
    match names.split_at_checked(shown_max) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
