//! Finds the instances that a service or node had during some time, and their outages. It blocks on the disk.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    checks::{CheckKey, LINE_INTERVAL, first_time, key_of},
    entry::{Entry, Kind, name_hash},
    files::Reader,
    index::Segment,
    kept,
    presence::{self, OwnerKey, Past, Presence},
    selection::{LINES_MAX, Selection, Snapshot},
};
use lictor_api::http::HistoryQuery;
use lictor_catalog::{HealthChange, Text};
use lictor_client::routes::{InstanceHistory, InstanceList, Outage, Period, Time};

/// The outages of checks, as far as their changes have been read.
#[derive(Default)]
struct Outages {
    lasting: BTreeMap<CheckKey, Outage>,
    ended: Vec<(CheckKey, Outage)>,
}

/// Maximum number of instances in a response. Those without outages are left out first.
const INSTANCES_MAX: usize = 200;
/// Maximum number of outages of an instance. The older ones become one, which counts as flapping.
const OUTAGES_MAX: usize = 100;

pub fn list(history: &Snapshot, query: &HistoryQuery, now: Time) -> Result<InstanceList, String> {
    let selection = Selection::new(&history.index, query)?;
    let (start, mut outages) = read_outages(history, &selection, query)?;
    let first = query.since.max(start);
    let asked = Period { from: Some(first), until: Some(query.until) };
    let Past { mut owners, shares, gap } = presence::read(history, &selection, query, first)?;
    outages.values_mut().for_each(|all| all.retain(|outage| overlap(period_of(outage), asked)));
    // The registration and the removal of a failing instance may be in gaps.
    for (key, _) in outages.iter().filter(|(key, all)| !all.is_empty() && !key[1].is_empty()) {
        owners.entry(key.clone()).or_insert_with(Presence::lasting);
    }

    owners.retain(|_, presence| start <= query.until && presence.has_tag(query));
    let mut instances = Vec::from_iter(
        owners.into_iter().filter_map(|(key, presence)| describe(key, presence, &outages, asked)),
    );
    instances.sort_by_cached_key(|instance| {
        Reverse(instance.outages.iter().map(|outage| outage.until.unwrap_or(Time(i64::MAX))).max())
    });
    kept::mark(&mut instances, INSTANCES_MAX, &shares, first);
    let total = instances.len();
    instances.truncate(INSTANCES_MAX);
    for InstanceHistory { kept, .. } in &mut instances {
        kept.retain(|period| overlap(*period, asked));
        kept.drain(..kept.len().saturating_sub(OUTAGES_MAX));
    }
    Ok(InstanceList {
        since: start,
        gaps: history.gaps(query, now).into_iter().chain(gap).collect(),
        total,
        instances,
    })
}

/// Returns an instance or a node, if it has existed in the asked time.
fn describe(
    key: OwnerKey,
    presence: Presence,
    all: &BTreeMap<OwnerKey, Vec<Outage>>,
    asked: Period,
) -> Option<InstanceHistory> {
    let Presence { mut registered, absences: mut outages, .. } = presence;
    registered.retain(|period| overlap(*period, asked));
    outages.retain(|outage| overlap(period_of(outage), asked));
    if registered.is_empty() && outages.is_empty() {
        return None;
    }
    // The checks of a node count for the instances that were on it.
    let node = (!key[1].is_empty()).then(|| [key[0].clone(), Text::default(), Text::default()]);
    let of_node = node.and_then(|node| all.get(&node)).into_iter().flatten();
    let applies = |outage: &&Outage| registered.iter().any(|period| overlap(*period, period_of(outage)));
    outages.extend(all.get(&key).into_iter().flatten().chain(of_node.filter(applies)).cloned());
    if registered.len() > OUTAGES_MAX {
        let first = registered[0].from;
        registered.drain(..registered.len() - OUTAGES_MAX);
        registered[0].from = first;
    }
    let [node, instance, service] = key;
    Some(InstanceHistory { node, service, instance, registered, outages: limited(outages), kept: Vec::new() })
}

/// Returns the time from which the outages are complete, and those of each instance and node.
fn read_outages(
    history: &Snapshot,
    selection: &Selection,
    query: &HistoryQuery,
) -> Result<(Time, BTreeMap<OwnerKey, Vec<Outage>>), String> {
    // The line of a flapping check has the time of the last change that it replaces.
    let latest = query.until.0.saturating_add(2 * LINE_INTERVAL.as_millis() as i64);
    let is_needed =
        |entry: &Entry| selection.may_have(entry) && entry.kind != Kind::Presence && entry.time <= latest;

    // Go back to the file that has the start of the query, unless there are too many lines.
    let (mut files, mut lines, mut start) = (Vec::<(&Segment, Vec<usize>)>::new(), 0, history.since());
    for segment in history.index.segments.iter().rev().filter(|segment| segment.start <= query.until.0) {
        let entries = Reader::new(segment)?.entries();
        let needed = entries.iter().enumerate().filter(|(_, entry)| is_needed(entry));
        let needed = Vec::from_iter(needed.map(|(at, _)| at));
        lines += needed.len();
        if let Some((later, _)) = files.last().filter(|_| lines > LINES_MAX) {
            start = Time(later.start);
            break;
        }
        files.push((segment, needed));
        if segment.start <= query.since.0 {
            break;
        }
    }

    let mut outages = Outages::default();
    let is_wanted =
        |change: &HealthChange| first_time(change) <= query.until.0 && selection.has(change, query);
    for (segment, needed) in files.into_iter().rev() {
        let mut reader = Reader::new(segment)?;
        let entries = reader.entries();
        let mut state = Vec::new();
        let mut changes = Vec::new();
        for at in needed {
            let list = if entries[at].kind == Kind::State { &mut state } else { &mut changes };
            list.extend(Some(reader.change(at)?).filter(is_wanted));
        }
        outages.begin_file(segment.start, &state);
        changes.iter().for_each(|change| outages.add(change));
    }
    history.checks.held().filter(|held| is_wanted(held)).for_each(|held| outages.add(held));
    outages.read_ends(history, query.until)?;
    let mut by_owner = BTreeMap::<OwnerKey, Vec<Outage>>::new();
    for ([node, instance, service, _], outage) in outages.ended.into_iter().chain(outages.lasting) {
        by_owner.entry([node, instance, service]).or_default().push(outage);
    }
    Ok((start, by_owner))
}

impl Outages {
    /// Ends the lasting outages whose checks have changed after the time of a query.
    fn read_ends(&mut self, history: &Snapshot, after: Time) -> Result<(), String> {
        let owners = BTreeSet::from_iter(
            self.lasting.keys().map(|[node, _, service, _]| (name_hash(node), name_hash(service))),
        );
        let is_needed = |entry: &Entry| {
            entry.kind == Kind::Check && entry.time > after.0 && owners.contains(&(entry.node, entry.service))
        };
        let mut lines = 0;
        for segment in history.index.segments_since(after.0) {
            let mut reader = Reader::new(segment)?;
            for (at, _) in reader.entries().iter().enumerate().filter(|(_, entry)| is_needed(entry)) {
                lines += 1;
                if self.lasting.is_empty() || lines > LINES_MAX {
                    return Ok(());
                }
                self.end_by(&reader.change(at)?, after);
            }
        }
        history.checks.held().for_each(|held| self.end_by(held, after));
        Ok(())
    }

    fn end_by(&mut self, change: &HealthChange, after: Time) {
        let end = Time(first_time(change));
        if end > after
            && let Some((key, outage)) = self.lasting.remove_entry(&key_of(change))
        {
            self.ended.push((key, Outage { until: Some(end), ..outage }));
        }
    }

    /// Continues with the checks that fail at the start of a file. They differ from the lasting ones only after a gap.
    fn begin_file(&mut self, time: i64, state: &[HealthChange]) {
        let mut former = std::mem::take(&mut self.lasting);
        for change in state {
            let key = key_of(change);
            self.lasting.extend(former.remove_entry(&key));
            if self.lasting.get(&key).is_none_or(|outage| outage.from != Time(change.time)) {
                self.add(change);
            }
        }
        let end = |(key, outage): (CheckKey, Outage)| (key, Outage { until: Some(Time(time)), ..outage });
        self.ended.extend(former.into_iter().map(end));
    }

    fn add(&mut self, change: &HealthChange) {
        let (key, first) = (key_of(change), Time(first_time(change)));
        if let Some(outage) = self.lasting.remove(&key) {
            self.ended.push((key.clone(), Outage { until: Some(first.max(outage.from)), ..outage }));
        }
        let outage = Outage {
            from: Time(change.time),
            until: None,
            is_standby: false,
            status: change.status[1].unwrap_or_default(),
            check: change.check.clone(),
            name: change.name.clone(),
            cause: change.cause,
            output: change.output.clone(),
            is_approximate: change.is_approximate,
            changes: 0,
            index: change.index,
        };
        if let Some(merged) = change.merged {
            let (until, status, changes) = (Some(outage.from), merged.worst, merged.count);
            self.ended.push((key.clone(), Outage { from: first, until, status, changes, ..outage.clone() }));
        }
        if change.is_failure() {
            self.lasting.insert(key, outage);
        }
    }
}

/// Sorts outages by their start, and merges the oldest ones if there are too many. Those that last are kept.
fn limited(mut outages: Vec<Outage>) -> Vec<Outage> {
    if outages.len() > OUTAGES_MAX {
        outages.sort_by_key(|outage| (outage.until.is_none(), outage.from));
        let older = Vec::from_iter(outages.drain(..=outages.len() - OUTAGES_MAX));
        let worst = older.iter().max_by_key(|outage| outage.status).cloned().unwrap_or_default();
        outages.push(Outage {
            from: older.iter().map(|outage| outage.from).min().unwrap_or_default(),
            until: older.iter().try_fold(Time(0), |latest, outage| Some(latest.max(outage.until?))),
            changes: older.iter().fold(0, |sum: u32, outage| sum.saturating_add(outage.changes.max(2))),
            ..worst
        });
    }
    outages.sort_by_key(|outage| outage.from);
    outages
}

fn period_of(outage: &Outage) -> Period {
    Period { from: Some(outage.from), until: outage.until }
}

fn overlap(one: Period, other: Period) -> bool {
    let begins_by = |period: Period, end: Option<Time>| end.is_none() || period.from <= end;
    begins_by(one, other.until) && begins_by(other, one.until)
}
