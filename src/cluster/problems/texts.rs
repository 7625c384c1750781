//! Writes and reads the parts of a problem that only its text has, because agents with 0.4.0 send no field for them.
//! No other code may examine a text, and these forms must not change.

use std::fmt::Display;

const FURTHER: &str = " more of this kind; `lictor status` on each host lists all of its own";
const OTHER_REPLICA: &str = "the replica of the datacenter ";
const LOST_PRIMARY: &str = "the primary datacenter ";

/// Returns the text of the entry that replaces further problems of one kind.
pub fn count(omitted: usize) -> String {
    format!("{omitted}{FURTHER}")
}

pub fn is_count(text: &str) -> bool {
    text.ends_with(FURTHER)
}

/// Returns the start of a text about the replica of another datacenter.
pub fn other_replica(datacenter: &str) -> String {
    format!("{OTHER_REPLICA}{datacenter}")
}

pub fn is_about_other_replica(text: &str) -> bool {
    text.starts_with(OTHER_REPLICA)
}

/// Returns the text about a primary datacenter that is not available.
pub fn lost_primary(name: &str, state: &str) -> String {
    format!("{LOST_PRIMARY}{name} {state}")
}

/// Returns the name in a text of [`lost_primary`].
pub fn lost_primary_in(text: &str) -> &str {
    text.trim_start_matches(LOST_PRIMARY).split(' ').next().unwrap_or_default()
}

/// Returns whether a text has the word "datacenter", followed by this name.
pub fn names_datacenter(text: &str, name: &str) -> bool {
    let words = Vec::from_iter(text.split([' ', ':', ';', ',', '(', ')']));
    words.windows(2).any(|pair| pair == ["datacenter", name])
}

/// Returns a text about one service.
pub fn of_service(service: &str, what: impl Display) -> String {
    format!("{service}: {what}")
}

/// Returns the name in a text of [`of_service`].
pub fn service_in(text: &str) -> Option<&str> {
    text.split_once(": ").map(|(start, _)| start).filter(|start| !start.contains(' '))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_have_the_forms_of_the_release_and_are_read_again() {
        let further = "3 more of this kind; `lictor status` on each host lists all of its own";
        assert!(count(3) == further && is_count(further));
        let replica = "the replica of the datacenter dc1";
        assert!(other_replica("dc1") == replica && is_about_other_replica(replica));
        let lost = "the primary datacenter dc1 responds again";
        assert!(lost_primary("dc1", "responds again") == lost && lost_primary_in(lost) == "dc1");
        assert!(names_datacenter(lost, "dc1") && !names_datacenter(lost, "dc"));
        assert_eq!(service_in(&of_service("web", "too few: 1 of 3")), Some("web"));

        let other = "the replica of the catalog lags: it may lack changes";
        assert!(!is_count(other) && !is_about_other_replica(other) && service_in(other).is_none());
    }
}
