//! Finds when instances were registered, with which tags, and under which policy. It blocks on the disk.
//!
//! Each line has the value from before its change, so the catalog and the later lines give the past.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    entry::{Entry, Kind},
    files::Reader,
    kept::Shares,
    selection::{LINES_MAX, Selection, Snapshot},
};
use lictor_api::http::HistoryQuery;
use lictor_catalog::{Access, CatalogHealth, ChangeCause, HealthChange, Level, Text, fold};
use lictor_client::routes::{Gap, Outage, Period, Time};

/// Node, ID of the instance, and service. The last two are empty for a node.
pub type OwnerKey = [Text; 3];

#[derive(Default)]
pub struct Past {
    pub owners: BTreeMap<OwnerKey, Presence>,
    pub shares: Shares,
    pub gap: Option<Gap>,
}

#[derive(Default)]
pub struct Presence {
    pub registered: Vec<Period>,
    /// The times after its host has left.
    pub absences: Vec<Outage>,
    /// Its tags, each with the time until which it had them. Lines of 0.2.0 have none.
    tags: Vec<(Time, Option<Arc<[Text]>>)>,
}

/// Number of milliseconds for which the instances of a host that has left count as out, unless they return.
const ABSENCE_MAX: i64 = Time::DAY;
const END: Time = Time(i64::MAX);
const TOO_MANY: &str = "too many instances were registered since then to know which ones existed";

/// Reads the past from `start` on. A query for a node also gets the node itself.
pub fn read(
    history: &Snapshot,
    selection: &Selection,
    query: &HistoryQuery,
    start: Time,
) -> Result<Past, String> {
    let mut past = Past::default();
    let is_selected = |entry: &Entry| entry.kind == Kind::Presence && selection.may_have(entry);
    let absences_start = start.0 - ABSENCE_MAX;
    let mut selected = 0;
    for segment in history.index.segments_since(absences_start) {
        let entries = Reader::new(segment)?.entries();
        selected += entries.iter().filter(|entry| is_selected(entry) && entry.time >= absences_start).count();
    }
    let earliest = if selected > LINES_MAX { start.0 } else { absences_start };
    let mut lines = 0;
    'files: for segment in history.index.segments_since(earliest) {
        let mut reader = Reader::new(segment)?;
        for (at, entry) in reader.entries().iter().enumerate() {
            if entry.time < earliest || !is_selected(entry) {
                continue;
            }
            lines += 1;
            if lines > LINES_MAX {
                let until = query.until.min(Time(history.time.max(entry.time)));
                past.gap = Some(Gap { from: start, until, reason: TOO_MANY.into() });
                break 'files;
            }
            let change = reader.change(at)?;
            if let Some(percent) = change.former_share {
                past.shares.entry(Time(change.time)).or_insert(percent);
            } else if selection.has(&change, query)
                && (!change.instance.is_empty() || query.services.is_empty())
            {
                let key = [&change.node, &change.instance, &change.service].map(Text::clone);
                past.owners.entry(key).or_default().add(change, history.time);
            }
        }
    }
    past.add_current(query, start);
    Ok(past)
}

impl Past {
    fn add_current(&mut self, query: &HistoryQuery, start: Time) {
        let catalog = query.view.unfiltered();
        let mut current = Vec::new();
        let mut instances = Vec::new();
        if let Some(service) = query.services.first().map(|service| fold(service)) {
            instances.extend(query.view.instances(Access::Direct, &service).cloned());
            // The share needs all instances.
            self.shares
                .extend(query.node.is_none().then(|| (END, CatalogHealth::of(catalog).share(&service))));
        } else if let Some(entry) = query.node.as_ref().and_then(|node| catalog.node(&fold(node))) {
            current.push(([entry.node().name.clone(), Text::default(), Text::default()], None));
            instances.extend(entry.instances().cloned());
        }
        for instance in instances {
            let key = [&instance.node.name, &instance.service.id, &instance.service.name].map(Text::clone);
            current.push((key, Some(instance.service.tags.clone())));
        }
        for (key, tags) in current.into_iter().filter(|([node, _, service], _)| query.selects(node, service))
        {
            let presence = self.owners.entry(key).or_default();
            // Its return may be in a gap.
            if presence.registered.iter().all(|period| period.until.is_some_and(|until| until < start)) {
                *presence = Presence::lasting();
            }
            presence.tags.push((END, tags));
        }
    }
}

impl Presence {
    pub fn lasting() -> Presence {
        Presence { registered: vec![Period::default()], ..Presence::default() }
    }

    /// Returns whether it may have had the tag of a query in that time. A tag with dots can mean several.
    pub fn has_tag(&self, query: &HistoryQuery) -> bool {
        let Some(wanted) = &query.tag else { return true };
        let position = |time| {
            self.tags.partition_point(|(until, _)| *until <= time).min(self.tags.len().saturating_sub(1))
        };
        let Some(lists) = self.tags.get(position(query.since)..=position(query.until)) else { return true };
        lists.iter().any(|(_, tags)| {
            let has = |wanted: &str| {
                tags.as_ref().is_none_or(|tags| tags.iter().any(|tag| tag.eq_ignore_ascii_case(wanted)))
            };
            has(wanted) || wanted.split('.').all(has)
        })
    }

    fn add(&mut self, change: HealthChange, now: i64) {
        let time = Time(change.time);
        if change.health[0].is_none() {
            if self.registered.last().is_none_or(|last| last.until.is_some()) {
                self.registered.push(Period { from: Some(time), until: None });
            }
            if let Some(absence) = self.absences.last_mut() {
                absence.until = Some(absence.until.unwrap_or(END).min(time));
            }
            return;
        }
        self.tags.push((time, change.former_tags));
        let until = change.health[1].is_none().then_some(time);
        match self.registered.last_mut() {
            Some(last) => last.until = until,
            None => self.registered.push(Period { from: None, until }),
        }
        if change.has_host_left {
            self.absences.push(Outage {
                from: time,
                until: Some(Time(time.0 + ABSENCE_MAX)).filter(|end| end.0 < now),
                status: Level::Critical,
                name: "its host has left".into(),
                cause: ChangeCause::Removal,
                is_approximate: change.is_approximate,
                index: change.index,
                ..Outage::default()
            });
        }
    }
}
