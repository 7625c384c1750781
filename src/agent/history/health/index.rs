//! What a server knows about its files, so that a query reads only the lines that it needs. It does no I/O.

use std::{path::PathBuf, sync::Arc};

use super::{
    entry::{Entry, Kind, name_hash},
    line::Line,
    spill::SpilledEntries,
};
use lictor_client::routes::{Gap, Time};

/// The files of a history, oldest first. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Index {
    pub segments: Vec<Segment>,
    /// The time up to which the files have all changes, except in their gaps.
    pub known: Option<i64>,
    /// Whether a line after `known` is damaged.
    pub is_damaged: bool,
}

/// One file.
#[derive(Clone)]
pub struct Segment {
    pub number: u64,
    pub start: i64,
    pub length: usize,
    /// Length of the lines with the state at the start.
    pub state_length: usize,
    /// The highest time of an entry.
    pub latest: i64,
    /// The entries, until they move to `spilled`. Queries get them from a [`super::files::Reader`].
    pub resident: Arc<Vec<Entry>>,
    pub spilled: Option<Arc<SpilledEntries>>,
    pub gaps: Arc<Vec<Gap>>,
    pub content: Content,
}

#[derive(Clone)]
pub enum Content {
    File(Arc<PathBuf>),
    /// For a server without a data directory.
    Memory(Arc<Vec<u8>>),
}

pub const NOT_WRITTEN: &str = "the server could not write its history";
const DAMAGED: &str = "a file of the history is damaged";

impl Index {
    /// Adds a file. Its first line has this length.
    pub fn begin(&mut self, number: u64, content: Content, length: usize) {
        self.segments.push(Segment {
            number,
            start: 0,
            length,
            state_length: 0,
            latest: i64::MIN,
            resident: Arc::default(),
            spilled: None,
            gaps: Arc::default(),
            content,
        });
    }

    /// Adds a line of this length to the last file. `None` is a line that cannot be used.
    pub fn add(&mut self, line: Option<&Line>, length: usize) {
        let Some(segment) = self.segments.last_mut() else { return };
        let offset = segment.length as u32;
        segment.length += length;
        let mut add_gap = |from: i64, until: i64, reason: &str| {
            let gap =
                Gap { from: Time(from.min(until)), until: Time(from.max(until)), reason: reason.into() };
            Arc::make_mut(&mut segment.gaps).push(gap);
        };
        let (change, kind) = match line {
            None => return,
            Some(Line::Start { time }) => {
                self.known
                    .filter(|known| known != time)
                    .into_iter()
                    .for_each(|from| add_gap(from, *time, NOT_WRITTEN));
                (segment.start, self.known, self.is_damaged) = (*time, Some(*time), false);
                return;
            }
            Some(Line::Gap { from, until, reason }) => {
                let damaged = self.known.filter(|known| self.is_damaged && known < from);
                damaged.into_iter().for_each(|known| add_gap(known, *from, DAMAGED));
                add_gap(*from, *until, reason);
                (self.known, self.is_damaged) = (Some(*until), false);
                return;
            }
            Some(Line::Mark { time, .. }) => {
                self.known
                    .filter(|_| self.is_damaged)
                    .into_iter()
                    .for_each(|from| add_gap(from, *time, DAMAGED));
                (self.known, self.is_damaged) = (Some(*time), false);
                return;
            }
            Some(Line::State(change)) => {
                segment.state_length += length;
                (change, Kind::State)
            }
            Some(Line::Change(change)) if change.check.is_empty() => (change, Kind::Presence),
            Some(Line::Change(change)) => (change, Kind::Check),
        };
        let (node, service) = (name_hash(&change.node), name_hash(&change.service));
        segment.latest = segment.latest.max(change.time);
        Arc::make_mut(&mut segment.resident).push(Entry { time: change.time, offset, node, service, kind });
    }

    /// Returns the files that have an entry at this time or later.
    pub fn segments_since(&self, time: i64) -> impl DoubleEndedIterator<Item = &Segment> {
        self.segments.iter().filter(move |segment| segment.latest >= time)
    }

    pub fn bytes(&self) -> usize {
        self.segments.iter().map(|segment| segment.length).sum()
    }
}
