//! What all queries share: one state of the history, its gaps, and the lines that may belong to a service or a node.

use super::{
    checks::Checks,
    entry::{Entry, name_hash},
    files::Reader,
    index::Index,
};
use lictor_api::http::HistoryQuery;
use lictor_catalog::{Access, HealthChange, acl::Resource, fold};
use lictor_client::routes::{Gap, Time};

/// The history after a step.
#[derive(Clone, Default)]
pub struct Snapshot {
    pub index: Index,
    pub checks: Checks,
    /// The start and the reason of a gap that has not ended.
    pub open_gap: Option<(i64, &'static str)>,
    pub time: i64,
}

/// The hashes of the names in a query.
pub struct Selection {
    node: Option<u32>,
    service: Option<u32>,
    /// The nodes that have, or had, an instance of the service. Their checks count for it. Sorted.
    nodes: Vec<u32>,
    no_service: u32,
}

/// Maximum number of lines that a query reads. A list of events then has a cursor, and one of instances begins later.
pub const LINES_MAX: usize = 10_000;
/// Maximum number of gaps in a response. The older ones become one.
const GAPS_MAX: usize = 100;

impl Snapshot {
    pub fn since(&self) -> Time {
        Time(self.index.segments.iter().map(|segment| segment.start).min().unwrap_or(self.time))
    }

    /// Returns the gaps in the time of a query.
    pub fn gaps(&self, query: &HistoryQuery, now: Time) -> Vec<Gap> {
        let open = self.open_gap.map(|(from, reason)| Gap {
            from: Time(from).min(now),
            until: Time(from).max(now),
            reason: reason.into(),
        });
        let all = self.index.segments.iter().flat_map(|segment| segment.gaps.iter()).chain(&open);
        let mut gaps =
            Vec::from_iter(all.filter(|gap| gap.from <= query.until && gap.until >= query.since).cloned());
        gaps.sort_by_key(|gap| gap.from);
        if gaps.len() > GAPS_MAX {
            let older = Vec::from_iter(gaps.drain(..=gaps.len() - GAPS_MAX));
            let until = older.iter().map(|gap| gap.until).max().unwrap_or_default();
            gaps.insert(
                0,
                Gap { from: older[0].from, until, reason: format!("there are {} gaps", older.len()) },
            );
        }
        gaps
    }
}

impl Selection {
    pub fn new(index: &Index, query: &HistoryQuery) -> Result<Selection, String> {
        let mut nodes = Vec::new();
        if let Some(name) =
            query.services.first().filter(|name| query.view.has(Resource::Service, name.as_str()))
        {
            let (key, hash) = (fold(name), name_hash(name));
            nodes.extend(
                query.view.instances(Access::Direct, &key).map(|instance| name_hash(&instance.node.name)),
            );
            for segment in index.segments_since(query.since.0) {
                for entry in Reader::new(segment)?.entries().iter() {
                    if entry.service == hash && entry.time >= query.since.0 {
                        nodes.push(entry.node);
                    }
                }
            }
            nodes.sort_unstable();
            nodes.dedup();
        }
        let service = query.services.first().map(|name| name_hash(name));
        Ok(Selection {
            node: query.node.as_deref().map(name_hash),
            service,
            nodes,
            no_service: name_hash(""),
        })
    }

    /// Returns whether the query may select a line. Its names and the rights decide afterwards.
    pub fn may_have(&self, entry: &Entry) -> bool {
        self.matches(entry.node, entry.service)
    }

    /// Returns whether the query selects a change, and the caller may read it.
    pub fn has(&self, change: &HealthChange, query: &HistoryQuery) -> bool {
        self.matches(name_hash(&change.node), name_hash(&change.service))
            && query.selects(&change.node, &change.service)
    }

    fn matches(&self, node: u32, service: u32) -> bool {
        let is_of_service = match self.service {
            None => true,
            Some(wanted) => {
                wanted == service || service == self.no_service && self.nodes.binary_search(&node).is_ok()
            }
        };
        is_of_service && self.node.is_none_or(|wanted| wanted == node)
    }
}
