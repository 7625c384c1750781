//! Follows the members that have failed and the reports of members, at a cost that depends only on the changes.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use imbl::ordmap::DiffItem;
use uuid::Uuid;

use super::sender::{TAG, WRITE_WAIT};
use lictor_catalog::{Catalog, FailedHosts, HealthReport, Key};
use lictor_gossip::{Member, Members, Status};

/// What this agent knows from gossip, by the names of the members in lower case.
#[derive(Default)]
pub struct Receiver {
    members: Members,
    failed: BTreeMap<Key, Option<Uuid>>,
    reports: BTreeMap<Key, Received>,
    is_changed: bool,
    /// When the catalog was last stale. `None` once it has the reported changes, or if it was not stale with a report.
    last_stale: Option<Instant>,
}

struct Received {
    report: Arc<HealthReport>,
    /// When the member has ended the report, has restarted, or has failed. The report still applies to a stale catalog.
    ended: Option<Instant>,
}

impl Receiver {
    /// Reads the members that differ from those of the last call.
    pub fn follow(&mut self, members: Members, now: Instant) {
        let before = std::mem::replace(&mut self.members, members.clone());
        for item in before.diff(&members) {
            match item {
                DiffItem::Add(name, member) | DiffItem::Update { new: (name, member), .. } => {
                    self.member_changed(name, member, now)
                }
                DiffItem::Remove(name, _) => {
                    self.is_changed |=
                        self.failed.remove(name).is_some() | self.reports.remove(name).is_some()
                }
            }
        }
    }

    /// Forgets the reports that a current catalog has replaced. Returns whether the catalogs must count as stale because of
    /// reports. This begins only while they are stale, and ends at most [`WRITE_WAIT`] later.
    ///
    /// The catalogs have all writes from before `confirmed`, which is `None` while they are stale.
    pub fn compare<'a>(
        &mut self,
        confirmed: Option<Instant>,
        catalogs: impl Iterator<Item = &'a Catalog> + Clone,
        now: Instant,
    ) -> bool {
        let Some(confirmed) = confirmed else {
            self.last_stale = self.has_reports().then_some(now);
            return self.has_reports();
        };
        let differs = |name: &Key, received: &Received| {
            catalogs.clone().filter_map(|it| it.node(name)).any(|node| received.report.differs_from(node))
        };
        let count = self.reports.len();
        self.reports.retain(|name, it| it.ended.is_none_or(|at| confirmed < at && differs(name, it)));
        self.is_changed |= self.reports.len() < count;
        self.last_stale = self
            .last_stale
            .filter(|at| now < *at + WRITE_WAIT && self.reports.iter().any(|(name, it)| differs(name, it)));
        self.last_stale.is_some()
    }

    pub fn has_reports(&self) -> bool {
        !self.reports.is_empty()
    }

    /// Returns the value for the DNS server if it has changed since the last call.
    pub fn take_changed(&mut self) -> Option<FailedHosts> {
        let failed = self.failed.iter().map(|(name, id)| (name.clone(), *id));
        let reports = self.reports.iter().map(|(name, it)| (name.clone(), it.report.clone()));
        std::mem::take(&mut self.is_changed).then(|| FailedHosts::new(failed, reports))
    }

    fn member_changed(&mut self, name: &Key, member: &Member, now: Instant) {
        let id: Option<Uuid> = member.tag("id").and_then(|id| id.parse().ok());
        self.is_changed |= match member.status.is_present() {
            true => self.failed.remove(name).is_some(),
            false => self.failed.insert(name.clone(), id) != Some(id),
        };
        let former = self.reports.remove(name);
        let report = match id.zip(member.tag(TAG)).and_then(|(id, text)| HealthReport::parse(id, text)) {
            // An agent also leaves when it restarts. Its failed instances must not return because of that.
            _ if member.status == Status::Left => {
                let known = former.as_ref().filter(|it| Some(it.report.node_id()) == id);
                known.and_then(|it| it.report.failures()).map(|report| (Arc::new(report), true))
            }
            Some(report) => Some((Arc::new(report), member.status == Status::Failed)),
            None => {
                former.as_ref().map(|it| (it.report.clone(), true)).filter(|it| Some(it.0.node_id()) == id)
            }
        };
        self.is_changed |= report.as_ref().map(|(report, _)| report) != former.as_ref().map(|it| &it.report);
        if let Some((report, has_ended)) = report {
            let ended = has_ended.then(|| former.and_then(|it| it.ended).unwrap_or(now));
            self.reports.insert(name.clone(), Received { report, ended });
        }
    }
}
