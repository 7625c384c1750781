//! Follows the members that have failed and the reports of members, at a cost that depends only on the changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use imbl::ordmap::DiffItem;
use uuid::Uuid;

use super::{sender::TAG, written};
use lictor_catalog::{Catalog, FailedHosts, Health, HealthReport, Key, NodeEntry, SERF_HEALTH, Text};
use lictor_cluster::node::agent_node::is_of_agent;
use lictor_gossip::{Member, Members, Status};
use lictor_io::health_timers::WRITE_WAIT;

/// What this agent knows from gossip, by the names of the members in lower case.
#[derive(Default)]
pub struct Receiver {
    members: Members,
    failed: BTreeMap<Key, Option<Uuid>>,
    /// The members in `failed` that have left. They do not count for a majority.
    left: BTreeSet<Key>,
    /// The members in `failed` that the catalog may still have as healthy.
    unwritten: BTreeMap<Key, Unwritten>,
    reports: BTreeMap<Key, Received>,
    /// Whether members must sign their tags, so that a report proves that its host runs.
    are_signed: bool,
    /// The members whose hosts are silent.
    silent: BTreeSet<Key>,
    /// Whether this agent has announced that it is cut off, so that the others list their written failures.
    is_cut_off: bool,
    is_changed: bool,
    /// When the catalog was last stale. `None` once it has the reported changes, or if it was not stale with a report.
    last_stale: Option<Instant>,
    /// The living members whose report differs from a current catalog, by their names as they are written.
    cut_off: Vec<Text>,
}

/// What responses from a current catalog do with a failed member that this catalog has as healthy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unwritten {
    /// They contain it. It has failed while there was a leader, which decides whether to believe that.
    Answered,
    /// They leave it out, because stale responses have done so, or because it had failed before this agent knew it. A new
    /// leader waits before it writes such a failure.
    LeftOut,
}

struct Received {
    report: Arc<HealthReport>,
    /// When the member has ended the report, has restarted, or has failed. The report applies until a catalog replaces it.
    ended: Option<Instant>,
}

impl Receiver {
    /// Reads the members that differ from those of the last call.
    pub fn follow(&mut self, members: Members, now: Instant) {
        let saw_majority = self.sees_majority();
        let before = std::mem::replace(&mut self.members, members.clone());
        for item in before.diff(&members) {
            match item {
                DiffItem::Add(name, member) => self.member_changed(name, member, Unwritten::LeftOut, now),
                DiffItem::Update { new: (name, member), .. } => {
                    self.member_changed(name, member, Unwritten::Answered, now)
                }
                DiffItem::Remove(name, _) => {
                    self.unwritten.remove(name);
                    self.left.remove(name);
                    self.is_changed |=
                        self.failed.remove(name).is_some() | self.reports.remove(name).is_some()
                }
            }
        }
        self.is_changed |= !self.failed.is_empty() && self.sees_majority() != saw_majority;
    }

    /// Sets whether members must sign their tags.
    pub fn set_signed(&mut self, are_signed: bool, now: Instant) {
        if std::mem::replace(&mut self.are_signed, are_signed) == are_signed {
            return;
        }
        for (name, member) in &self.members.clone() {
            if member.status == Status::Alive {
                self.member_changed(name, member, Unwritten::Answered, now);
            }
        }
    }

    pub fn set_silent(&mut self, silent: &BTreeSet<Key>) {
        self.is_changed |= self.silent != *silent;
        self.silent.clone_from(silent);
    }

    /// Sets whether this agent has announced that it is cut off from the servers.
    pub fn set_cut_off(&mut self, is_cut_off: bool) {
        self.is_changed |= std::mem::replace(&mut self.is_cut_off, is_cut_off) != is_cut_off;
    }

    /// Keeps the failed members out of responses until the catalog has their failures, because stale responses lack them.
    pub fn leave_out_failed(&mut self) {
        for state in self.unwritten.values_mut() {
            self.is_changed |= std::mem::replace(state, Unwritten::LeftOut) != Unwritten::LeftOut;
        }
    }

    /// Returns whether more than half of the members are alive.
    pub fn sees_majority(&self) -> bool {
        let alive = self.members.len() - self.failed.len();
        2 * alive > self.members.len() - self.left.len()
    }

    /// Forgets the failures and reports that a current catalog has replaced. Returns whether the catalogs must count as stale
    /// because of reports. This begins only while they are stale, and ends at most [`WRITE_WAIT`] later.
    ///
    /// The catalogs have all writes from before `confirmed`, which is `None` while they are stale.
    pub fn compare<'a>(
        &mut self,
        confirmed: Option<Instant>,
        catalogs: impl Iterator<Item = &'a Catalog> + Clone,
        now: Instant,
    ) -> bool {
        if confirmed.is_none() || self.last_stale.is_some() {
            self.leave_out_failed();
        }
        self.cut_off.clear();
        let Some(confirmed) = confirmed else {
            self.last_stale = self.has_reports().then_some(now);
            return self.has_reports();
        };
        self.unwritten.retain(|name, state| {
            let id = self.failed.get(name).copied().flatten();
            let is_unwritten =
                catalogs.clone().filter_map(|catalog| catalog.node(name)).any(|node| is_healthy(node, id));
            self.is_changed |= !is_unwritten && *state == Unwritten::LeftOut;
            is_unwritten
        });
        let differs = |name: &Key, received: &Received| {
            let mut nodes = catalogs.clone().filter_map(|it| it.node(name));
            nodes.any(|node| is_of_agent(node) && received.report.differs_from(node))
        };
        let count = self.reports.len();
        self.reports.retain(|name, received| {
            // The failed instances of a member that has failed, too, must not return until the leader has written that.
            let awaits_leader = self.unwritten.contains_key(name) && received.report.failures().is_some();
            // The leader writes the return of a host only after its report has ended. Its instances must stay until then.
            let mut nodes = catalogs.clone().filter_map(|catalog| catalog.node(name));
            let awaits_return = self.last_stale.is_some()
                && received.report.is_host_alive()
                && nodes.any(|node| !is_healthy(node, None));
            received.ended.is_none_or(|at| {
                (confirmed < at || awaits_leader || awaits_return) && differs(name, received)
            })
        });
        self.is_changed |= self.reports.len() < count;
        self.last_stale = self
            .last_stale
            .filter(|at| now < *at + WRITE_WAIT && self.reports.iter().any(|(name, it)| differs(name, it)));
        if self.last_stale.is_none() {
            let is_written = |name: &Key| {
                let nodes = catalogs.clone().filter_map(|catalog| catalog.node(name));
                nodes.flat_map(|node| node.all_checks()).any(|check| check.is_for_report())
            };
            let running = self.reports.iter().filter(|(_, received)| received.ended.is_none());
            let differing = running.filter(|(name, received)| differs(name, received) || is_written(name));
            let members = differing.filter_map(|(name, _)| self.members.get(name));
            self.cut_off.extend(members.map(|member| member.name.clone()));
        }
        self.last_stale.is_some()
    }

    /// Returns the members that have no contact with the leader, and report health that they could not write.
    pub fn cut_off(&self) -> &[Text] {
        &self.cut_off
    }

    pub fn has_reports(&self) -> bool {
        !self.reports.is_empty()
    }

    /// Returns whether [`Receiver::compare`] is only needed after a change of the members.
    pub fn is_idle(&self) -> bool {
        !self.has_reports() && self.unwritten.is_empty()
    }

    /// Returns the failed members that responses leave out although a current catalog has them as healthy.
    pub fn left_out(&self) -> impl Iterator<Item = &Key> {
        self.unwritten.iter().filter(|(_, state)| **state == Unwritten::LeftOut).map(|(name, _)| name)
    }

    /// Returns the value for the DNS server if it has changed since the last call. It lacks the members that have the name of
    /// a node without an agent.
    pub fn take_changed<'a>(
        &mut self,
        catalogs: impl Iterator<Item = &'a Catalog> + Clone,
    ) -> Option<FailedHosts> {
        if !std::mem::take(&mut self.is_changed) {
            return None;
        }
        let counts =
            |name: &Key| catalogs.clone().filter_map(|it| it.node(name)).all(|node| is_of_agent(node));
        let failed =
            self.failed.iter().filter(|(name, _)| counts(name)).map(|(name, id)| (name.clone(), *id));
        let received = || self.reports.iter().filter(|(name, _)| counts(name));
        let reports = received().map(|(name, it)| (name.clone(), it.report.clone()));
        let reports = reports.chain(self.written_failures().filter(|(name, _)| counts(name)));
        let silent = self.silent.iter().filter(|name| counts(name));
        let silent = silent.filter_map(|name| Some((name.clone(), node_id(self.members.get(name)?))));
        let left_out = self
            .left_out()
            .filter(|name| counts(name))
            .filter_map(|name| Some((name.clone(), *self.failed.get(name)?)));
        // Access control does not check reports, so only the leader may put an instance into a current catalog.
        let failures =
            received().filter_map(|(name, it)| Some((name.clone(), Arc::new(it.report.failures()?))));
        let corrections = FailedHosts::new(left_out, failures).with_majority(self.sees_majority());
        Some(
            FailedHosts::new(failed, reports)
                .with_majority(self.sees_majority())
                .with_corrections(corrections)
                .with_silent(silent.collect()),
        )
    }

    /// Returns the failures that members list for this agent while it is cut off. They replace reports that have ended.
    fn written_failures(&self) -> impl Iterator<Item = (Key, Arc<HealthReport>)> {
        let members = self.is_cut_off.then_some(&self.members).into_iter().flatten();
        members.filter(|(_, member)| member.tag(TAG).is_none()).filter_map(|(name, member)| {
            let list =
                member.tag(written::TAG).and_then(|text| HealthReport::parse(node_id(member)?, text))?;
            Some((name.clone(), Arc::new(list.failures()?)))
        })
    }

    /// Records the new state of a member. `if_failed` applies if it has failed or left.
    fn member_changed(&mut self, name: &Key, member: &Member, if_failed: Unwritten, now: Instant) {
        let id = node_id(member);
        // Its list of written failures may have changed.
        self.is_changed |= self.is_cut_off;
        self.is_changed |= match member.status.is_present() {
            true => self.failed.remove(name).is_some(),
            false => self.failed.insert(name.clone(), id) != Some(id),
        };
        if member.status.is_present() {
            self.unwritten.remove(name);
        } else {
            self.unwritten.entry(name.clone()).or_insert(if_failed);
        }
        if member.status == Status::Left {
            self.left.insert(name.clone());
        } else {
            self.left.remove(name);
        }
        let alive_at = (self.are_signed && member.status == Status::Alive).then(|| member.address.ip());
        let former = self.reports.remove(name);
        let report = match id.zip(member.tag(TAG)).and_then(|(id, text)| HealthReport::parse(id, text)) {
            // An agent also leaves when it restarts. Its failed instances must not return because of that.
            _ if member.status == Status::Left => {
                let known = former.as_ref().filter(|it| Some(it.report.node_id()) == id);
                known
                    .and_then(|it| it.report.failures())
                    .map(|report| (Arc::new(report.with_host_alive_at(None)), true))
            }
            Some(report) => {
                Some((Arc::new(report.with_host_alive_at(alive_at)), member.status == Status::Failed))
            }
            None => former.as_ref().filter(|former| Some(former.report.node_id()) == id).map(|former| {
                // A report from before a failure says nothing about the time after it.
                let alive_at = alive_at.filter(|_| former.report.is_host_alive());
                (Arc::new(HealthReport::clone(&former.report).with_host_alive_at(alive_at)), true)
            }),
        };
        self.is_changed |= report.as_ref().map(|(report, _)| report) != former.as_ref().map(|it| &it.report);
        if let Some((report, has_ended)) = report {
            let ended = has_ended.then(|| former.and_then(|it| it.ended).unwrap_or(now));
            self.reports.insert(name.clone(), Received { report, ended });
        }
    }
}

fn node_id(member: &Member) -> Option<Uuid> {
    member.tag("id")?.parse().ok()
}

/// Returns whether a node belongs to the agent with this ID, and is not marked as failed. A replica lacks the checks that pass.
fn is_healthy(entry: &NodeEntry, id: Option<Uuid>) -> bool {
    let is_same_host = entry.node().id.zip(id).is_none_or(|(stored, own)| stored == own);
    let check = entry.checks().iter().find(|check| *check.id == *SERF_HEALTH);
    is_of_agent(entry) && is_same_host && check.is_none_or(|check| check.status.health() != Health::Critical)
}
