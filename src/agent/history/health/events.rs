//! Lists the changes in a history as events. It blocks on the disk.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::{
    checks::{first_time, key_of},
    entry::Kind,
    files::Reader,
    selection::{LINES_MAX, Selection, Snapshot},
};
use lictor_api::http::HistoryQuery;
use lictor_catalog::{HealthChange, Level};
use lictor_client::routes::{EventList, HistoryEvent, Position, Time};

/// The changes that are not written yet count as a file whose number is at least this. An offset in it counts changes.
const UNWRITTEN_FILE_MIN: u64 = 1 << 63;

/// Returns the newest `limit` events of a query that are before a position.
pub fn list(
    history: &Snapshot,
    query: &HistoryQuery,
    (limit, before): (usize, Option<Position>),
    now: Time,
) -> Result<EventList, String> {
    let selection = Selection::new(&history.index, query)?;
    let period = query.since.0..=query.until.0;
    let is_wanted = |change: &HealthChange| is_listed(change) && selection.has(change, query);

    // The changes of flapping checks that are not written yet come first. They can fill several pages.
    let held =
        Vec::from_iter(history.checks.held().filter(|held| period.contains(&held.time) && is_wanted(held)));
    let unwritten_file = number_as_file(&held);
    let listed = match before {
        None => 0,
        Some((file, listed)) if file == unwritten_file => listed as usize,
        Some((UNWRITTEN_FILE_MIN.., _)) => {
            return Err("the flapping checks have changed since the last page; begin without a cursor, and with a higher limit".into());
        }
        Some(_) => held.len(),
    };
    let mut held = held.into_iter().skip(listed);
    let mut changes = Vec::from_iter(held.by_ref().take(limit).cloned());
    let next_held = held.next().map(|_| (unwritten_file, (listed + limit) as u32));

    // Read from the newest change to the oldest.
    let (mut lines_read, mut position) = (0, None);
    'files: for segment in history.index.segments_since(query.since.0).rev() {
        let mut reader = Reader::new(segment)?;
        for (at, entry) in reader.entries().iter().enumerate().rev() {
            if !selection.may_have(entry) || entry.kind == Kind::State || !period.contains(&entry.time) {
                continue;
            }
            if before.is_some_and(|before| (segment.number, entry.offset) >= before) {
                continue;
            }
            if changes.len() >= limit || lines_read == LINES_MAX {
                position = Some((segment.number, entry.offset + 1));
                break 'files;
            }
            lines_read += 1;
            changes.extend(Some(reader.change(at)?).filter(is_wanted));
        }
    }
    changes.reverse();

    // The line of a flapping check is written later than those of other checks.
    for late in 1..changes.len() {
        let (index, time) = (changes[late].index, changes[late].time);
        let newer =
            changes[..late].iter().rev().take_while(|other| other.index > index && other.time >= time);
        let first = late - newer.count();
        changes[first..=late].rotate_right(1);
    }
    let gaps = history.gaps(query, now);
    Ok(EventList {
        since: history.since(),
        last_gap: gaps.iter().map(|gap| gap.until).max().map(|until| until.to_string()).unwrap_or_default(),
        events: changes.into_iter().map(event).collect(),
        gaps,
        next: String::new(),
        position: next_held.or(position),
    })
}

/// Returns the number of the file for these unwritten changes. It changes when one of them is written or another is added.
fn number_as_file(held: &[&HealthChange]) -> u64 {
    let mut hasher = DefaultHasher::new();
    held.iter().for_each(|change| (key_of(change), first_time(change)).hash(&mut hasher));
    UNWRITTEN_FILE_MIN | hasher.finish()
}

/// Returns false for a check that comes with its instance, or goes with its instance or node. Their event covers it.
fn is_listed(change: &HealthChange) -> bool {
    change.check.is_empty() && change.former_share.is_none()
        || change.merged.is_some()
        || change.health[1].is_some() && (change.health[0].is_some() || change.instance.is_empty())
}

fn event(change: HealthChange) -> HistoryEvent {
    let name = |level: Option<Level>| level.map_or("", Level::as_str).to_string();
    let status = match (change.check.is_empty(), change.instance.is_empty()) {
        (false, _) => Some(change.status[1].unwrap_or_default()),
        (true, false) => change.health[1],
        (true, true) => None,
    };
    HistoryEvent {
        time: Time(change.time),
        status: name(status),
        before: name(change.health[0]),
        after: name(change.health[1]),
        text: text(&change),
        node: change.node,
        service: change.service,
        instance: change.instance,
        check: change.check,
        cause: Some(change.cause),
        output: change.output,
        is_approximate: change.is_approximate,
        changes: change.merged.map(|merged| merged.count),
        index: change.index,
    }
}

fn text(change: &HealthChange) -> String {
    let HealthChange { node, instance, name, output, .. } = change;
    if change.check.is_empty() {
        return match (instance.is_empty(), change.health[1]) {
            (true, Some(_)) => format!("node {node} was registered"),
            (true, None) => format!("node {node} was removed"),
            (false, Some(_)) if change.health[0].is_some() => {
                format!("{instance} on {node} has changed its tags")
            }
            (false, Some(Level::Passing)) => format!("{instance} was registered on {node}"),
            (false, Some(health)) => {
                format!("{instance} was registered on {node} and is {}", health.as_str())
            }
            (false, None) => format!("{instance} was removed from {node}"),
        };
    }
    let owner = if instance.is_empty() { format!("node {node}") } else { instance.to_string() };
    let flapping = change.merged.map_or(String::new(), |merged| {
        let from = Time(merged.from).short(Time(change.time));
        format!("changed {} times since {from} UTC, and ", merged.count)
    });
    let result = match change.status[1] {
        None => "was removed".into(),
        Some(status) if status == Level::Passing || output.is_empty() => format!("is {}", status.as_str()),
        Some(status) => format!("is {}: {output}", status.as_str()),
    };
    format!("check '{name}' of {owner} {flapping}{result}")
}
