//! Tells operators which checks nobody runs, and what keeps the leader from running the others.
//!
//! A check that the servers were not asked to run is only a note, because its datacenter has always worked that way.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    schedule::{DELAY_MAX, Faults},
    selection::{
        ESM_LOCK, NotRun, has_only_pings, has_run, is_left_to_esm, is_selected, is_unchecked, refusal,
        why_not_run,
    },
    stored,
    task::ExternalChecks,
};
use crate::{node::agent_node::is_of_agent, problems::Code, time::clock::now};
use lictor_catalog::{Catalog, Check, Instance, NodeEntry, Register, Text, fold};
use lictor_io::mutex::lock;
use lictor_rpc::Problem;

/// Start of each text about a check that nobody runs.
pub const NEVER_CHECKED: &str = "never checked: ";
const STOPPED: &str = "no longer checked: ";
const REMOVAL: &str = "may be removed: ";

/// Returns whether a note is from [`ExternalChecks::explain`].
pub fn is_external_note(note: &str) -> bool {
    [NEVER_CHECKED, STOPPED, REMOVAL].iter().any(|start| note.starts_with(start))
}

/// Maximum number of checks that nobody runs which a list names. One further entry counts the others.
const NAMED_MAX: usize = 10;

impl ExternalChecks {
    /// Returns the problems of this leader with the checks that it should run.
    pub(crate) fn problems(&self, catalog: &Catalog, leader: &Text) -> Vec<Problem> {
        let mut problems = self.losses(catalog);
        problems.extend(
            lock(&self.differing).iter().map(|server| Problem::new(Code::ExternalSettingsDiffer, server)),
        );
        if !self.is_on() {
            return problems;
        }
        let may_be_refused = |check: &Check| refusal(check).is_some();
        let refused =
            not_run(catalog, true, may_be_refused).filter(|(_, why)| matches!(why, NotRun::Refused(_)));
        problems.extend(list(Code::CheckRefused, refused));

        let Faults { late, disputed } = self.faults();
        problems.extend(disputed.map(|(first, count)| {
            let summary = format!("{} ({count} in all)", Code::CheckDisputed.row().summary);
            let problem = Problem::with_summary(Code::CheckDisputed, &first.node, summary);
            let full_text = format!("{}; the first is {}", problem.text, describe(&first));
            Problem { full_text, service: first.service_name.clone(), ..problem }
        }));
        if late > 0 {
            let text = format!(
                "the leader cannot run checks of hosts without an agent, or is more than {} s late ({late} in all)",
                DELAY_MAX.as_secs()
            );
            problems.push(Problem::with_summary(Code::CheckDelayed, leader, text));
        }
        problems
    }

    /// Returns the checks that have stopped, and the instances that were removed.
    fn losses(&self, catalog: &Catalog) -> Vec<Problem> {
        let is_on = self.is_on();
        let mut problems = Vec::new();
        let mut add = |code, node: &Text, service: &Text, full_text| {
            problems.push(Problem { full_text, service: service.clone(), ..Problem::new(code, node) });
        };
        let nodes = || catalog.nodes().filter(|entry| !is_of_agent(entry));
        let idle = nodes().filter(|entry| !is_on || !is_selected(entry));
        let checks = idle.flat_map(|entry| {
            entry.all_checks().filter(|check| has_run(check)).map(move |check| (entry, check))
        });
        let reasons =
            checks.filter_map(|(entry, check)| Some((check, why_not_run(check, entry, catalog, is_on)?)));
        for (check, why) in reasons.filter(|(check, why)| has_stopped(check, *why)).take(NAMED_MAX) {
            add(Code::CheckStopped, &check.node, &check.service_name, sentence(check, why));
        }
        for (instance, text) in nodes().flat_map(|entry| displaced(entry)).take(NAMED_MAX) {
            add(Code::CheckStopped, &instance.node.name, &instance.service.name, text);
        }
        for check in lock(&self.removals).missing(catalog, now()) {
            let text =
                format!("{}: {}", describe(check), Problem::new(Code::InstanceRemoved, &check.node).text);
            add(Code::InstanceRemoved, &check.node, &check.service_name, text);
        }
        problems
    }

    /// Returns what the sender of a registration should know about its checks, once the catalog has them.
    pub fn warnings(&self, catalog: &Catalog, register: &Register) -> Vec<String> {
        let Some(entry) = catalog.node(&fold(&register.node.name)) else { return Vec::new() };
        let checks = register.checks.iter().take(NAMED_MAX);
        let stored = checks.filter_map(|check| entry.all_checks().find(|stored| stored.id == check.id));
        stored.filter_map(|check| self.note_on(check, catalog)).collect()
    }

    /// Returns a warning for each check of a registration whose timeout is far too short.
    pub fn mistakes(register: &Register) -> impl Iterator<Item = String> {
        register
            .checks
            .iter()
            .filter_map(|check| stored::parse(check.definition.as_ref()?)?.timeout_warning(&check.id))
    }

    fn note_on(&self, check: &Check, catalog: &Catalog) -> Option<String> {
        let entry = catalog.node(&fold(&check.node))?;
        if let Some(why) = why_not_run(check, entry, catalog, self.is_on()) {
            return (why != NotRun::LeftToEsm).then(|| sentence(check, why));
        }
        let secs = stored::parse(check.definition.as_ref()?)?.deregister_critical_service_after?.as_secs();
        (is_selected(entry) && !check.service_id.is_empty() && self.may_remove(check)).then(|| {
            format!("{REMOVAL}if {} is critical for {secs} s, DeregisterCriticalServiceAfter deletes that instance", describe(check))
        })
    }

    /// Returns the notes about the checks that the servers were not asked to run.
    pub fn notes(&self, catalog: &Catalog) -> Vec<Problem> {
        let all = not_run(catalog, self.is_on(), |_| true)
            .filter(|(check, why)| !matches!(why, NotRun::Refused(_)) && !has_stopped(check, *why));
        let (of_esm, others): (Vec<_>, Vec<_>) = all.partition(|(_, why)| *why == NotRun::LeftToEsm);
        let mut notes = list(Code::CheckNotRun, others.into_iter());
        let pinged = catalog.nodes().filter(|entry| has_only_pings(entry) && !is_left_to_esm(catalog));
        notes.extend(pinged.take(NAMED_MAX).map(|entry| {
            Problem::with_text(Code::CheckNotRun, &entry.node().name, ping_sentence("this node"))
        }));
        if !of_esm.is_empty() {
            let text = format!(
                "the servers leave the checks of hosts without an agent to consul-esm, because it holds the lock {ESM_LOCK} ({} in all)",
                of_esm.len()
            );
            notes.push(Problem::with_text(Code::ChecksLeftToEsm, &Text::default(), text));
        }
        notes
    }

    /// Returns a sentence for each of the first checks of these instances that nobody runs.
    pub fn explain<'a>(
        &self,
        catalog: &Catalog,
        instances: impl Iterator<Item = &'a Arc<Instance>>,
    ) -> Vec<String> {
        let mut sentences = Vec::new();
        // A node may have thousands of these instances, so its checks are read only once.
        let mut displaced_by_node = BTreeMap::new();
        for instance in instances {
            sentences.extend(
                instance.all_checks().filter_map(|check| self.note_on(check, catalog)).take(NAMED_MAX),
            );
            if let Some(entry) = catalog.node(&fold(&instance.node.name)).filter(|entry| !is_of_agent(entry))
            {
                let of_node = displaced_by_node.entry(&instance.node.name).or_insert_with(|| {
                    let is_unchecked = has_only_pings(entry) && !is_left_to_esm(catalog);
                    sentences.extend(is_unchecked.then(|| ping_sentence(&instance.node.name)));
                    BTreeMap::from_iter(displaced(entry).map(|(other, text)| (&other.service.id, text)))
                });
                sentences.extend(of_node.remove(&instance.service.id));
            }
        }
        sentences.truncate(NAMED_MAX);
        // Instances on one node share its checks.
        sentences.sort();
        sentences.dedup();
        sentences
    }
}

/// Returns the checks that the servers do not run, among those that `is_candidate` selects.
fn not_run(
    catalog: &Catalog,
    is_on: bool,
    is_candidate: fn(&Check) -> bool,
) -> impl Iterator<Item = (&Check, NotRun<'_>)> {
    catalog.nodes().filter(|entry| !is_of_agent(entry)).flat_map(move |entry| {
        let candidates = entry.all_checks().filter(move |check| is_candidate(check));
        candidates.filter_map(move |check| Some((&**check, why_not_run(check, entry, catalog, is_on)?)))
    })
}

/// Returns an entry for each of the first checks, and one with the number of the others.
fn list<'a>(code: Code, mut checks: impl Iterator<Item = (&'a Check, NotRun<'a>)>) -> Vec<Problem> {
    let entry = |(check, why): (&Check, NotRun)| {
        // The reason for a refusal has an address, which not every client may read.
        let public = match why {
            NotRun::Refused(_) => NotRun::Refused("lictor.external_checks does not allow its request"),
            other => other,
        };
        let text = format!("{NEVER_CHECKED}a check keeps its status, because {public}");
        let (full_text, service) = (sentence(check, why), check.service_name.clone());
        Problem { full_text, service, ..Problem::with_text(code, &check.node, text) }
    };
    let mut entries: Vec<Problem> = checks.by_ref().take(NAMED_MAX).map(entry).collect();
    let others = checks.count();
    if others > 0 {
        let text = format!("{NEVER_CHECKED}{others} more; `lictor explain NAME` lists those of a service");
        entries.push(Problem::with_text(code, &Text::default(), text));
    }
    entries
}

fn has_stopped(check: &Check, why: NotRun) -> bool {
    has_run(check) && matches!(why, NotRun::Off | NotRun::NodeNotMarked)
}

/// Returns the instances of a node that have lost their only check to another one, each with a sentence.
fn displaced(entry: &NodeEntry) -> impl Iterator<Item = (&Arc<Instance>, String)> {
    let owners = entry
        .all_checks()
        .flat_map(|check| stored::former_owners(check.definition.as_deref().unwrap_or_default()));
    owners.filter(|owner| is_unchecked(entry, owner)).filter_map(|owner| {
        let text = format!(
            "{STOPPED}{owner} on {} has lost its check to another instance with the same CheckID; register it again with its own",
            entry.node().name
        );
        Some((entry.instance(&fold(&owner))?, text.replace(char::is_control, " ")))
    })
}

fn ping_sentence(node: &str) -> String {
    format!(
        "{NEVER_CHECKED}{node} has external-probe, but the servers send no pings; give it a check with TCP or HTTP"
    )
}

fn sentence(check: &Check, why: NotRun) -> String {
    let start = if has_stopped(check, why) { STOPPED } else { NEVER_CHECKED };
    let text = format!("{start}{} stays {}, because {why}", describe(check), check.status);
    text.replace(char::is_control, " ")
}

fn describe(Check { id, service_id, node, .. }: &Check) -> String {
    let owner = if service_id.is_empty() { "the node".into() } else { format!("{service_id} on") };
    format!("the check {id:?} of {owner} {node}").replace(char::is_control, " ")
}
