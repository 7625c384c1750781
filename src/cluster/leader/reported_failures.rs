//! Writes the failures that hosts report by gossip to the catalog, so that every consumer sees them.
//!
//! Each is a check of its own. So it ends no session, and its removal restores what the host has written itself. The
//! leader removes it when the report changes, and so does the anti-entropy of a host that reaches the servers again.

use std::{collections::BTreeMap, time::Instant};

use futures_util::future::join_all;
use imbl::ordmap::DiffItem;
use tokio::sync::watch;

use super::term::Term;
use crate::{node::agent_node::is_of_agent, now};
use lictor_catalog::{Catalog, Check, Command, HealthReport, Key, NodeEntry, Op, RowVerb, Subscribe};
use lictor_gossip::{Member, Members, Pool, Status};
use lictor_io::{driver::Run, health_timers::REPORT_WAIT, pace::STEADY};

/// Decides what to write. It does no I/O.
#[derive(Default)]
struct ReportedFailures {
    members: Members,
    /// The members that have a report or may have its checks, each with the time since which these differ.
    watched: BTreeMap<Key, Option<Instant>>,
}

/// Maximum number of checks in one write for a report. Further ones follow in the next write.
const CHECKS_MAX: usize = 512;
/// Maximum number of hosts that are written at once. Further ones follow in the next round.
const HOSTS_MAX: usize = 128;

/// Keeps the checks for reports current. Never returns.
pub async fn write_reports(term: Term, members: watch::Receiver<Members>, pool: Pool) {
    let driver = term.driver("writing reported failures").on_change(members.clone()).resting(STEADY);
    let mut failures = ReportedFailures::default();
    let write = async move || {
        let are_signed = pool.requires_proofs().await;
        failures.follow(members.borrow().clone());
        let commands = failures.next_commands(&term.catalog(), are_signed, now());
        // After a failed write, the difference remains.
        join_all(commands.into_iter().map(|command| term.propose(command))).await;
        if failures.watched.is_empty() { Run::Done } else { Run::Again(STEADY) }
    };
    driver.run(write).await
}

impl ReportedFailures {
    fn follow(&mut self, members: Members) {
        for item in self.members.diff(&members) {
            if let DiffItem::Add(name, _) | DiffItem::Update { new: (name, _), .. } = item {
                self.watched.entry(name.clone()).or_default();
            }
        }
        self.members = members;
    }

    /// Returns the writes that are due. Without signatures, any member could forge a report, so none counts.
    fn next_commands(&mut self, catalog: &Catalog, are_signed: bool, now: Instant) -> Vec<Command> {
        let mut commands = Vec::new();
        self.watched.retain(|name, differs_since| {
            // A host that has failed keeps its checks, so that its return brings no dead instance back.
            let Some(member) = self.members.get(name).filter(|member| member.status == Status::Alive) else {
                return false;
            };
            let report = report_of(member);
            let node = catalog.node(name).filter(|node| is_of_agent(node));
            let ops =
                node.map(|node| difference(node, report.as_ref().filter(|_| are_signed))).unwrap_or_default();
            if ops.is_empty() {
                *differs_since = None;
                return report.is_some();
            }
            if *differs_since.get_or_insert(now) + REPORT_WAIT <= now && commands.len() < HOSTS_MAX {
                *differs_since = None;
                commands.push(Command::Txn(ops));
            }
            true
        });
        commands
    }
}

fn report_of(member: &Member) -> Option<HealthReport> {
    HealthReport::parse(member.tag("id")?.parse().ok()?, member.tag(HealthReport::TAG)?)
}

/// Returns the operations after which a node has exactly the checks for its report.
fn difference(node: &NodeEntry, report: Option<&HealthReport>) -> Vec<Op> {
    let mut ops = Vec::new();
    for instance in node.instances() {
        let mut missing = report.and_then(|report| report.check_for(instance));
        let written = instance.checks.iter().filter(|check| check.is_for_report());
        let outdated =
            Vec::from_iter(written.filter(|check| missing.take_if(|wanted| wanted.id == check.id).is_none()));
        ops.extend(missing.map(|check| Op::Check { verb: RowVerb::Set, check: check.into() }));
        ops.extend(
            outdated
                .into_iter()
                .map(|check| Op::Check { verb: RowVerb::Delete, check: Check::clone(check).into() }),
        );
    }
    ops.truncate(CHECKS_MAX);
    ops
}
