//! Tells operators which checks nobody runs, and what keeps the leader from running the others.
//!
//! A check that the servers were not asked to run is only a note, because its datacenter has always worked that way.

use std::sync::Arc;

use super::{
    schedule::{DELAY_MAX, Faults},
    selection::{ESM_LOCK, NotRun, refusal, why_not_run},
    task::ExternalChecks,
};
use crate::agent_node::is_of_agent;
use lictor_catalog::{Catalog, Check, Instance, Text, fold};
use lictor_io::problems::Code;
use lictor_rpc::Problem;

/// Start of each text about a check that nobody runs.
pub const NEVER_CHECKED: &str = "never checked: ";

/// Maximum number of checks that nobody runs which a list names. One further entry counts the others.
const NAMED_MAX: usize = 10;

impl ExternalChecks {
    /// Returns the problems of this leader with the checks that it should run.
    pub(crate) fn problems(&self, catalog: &Catalog, leader: &Text) -> Vec<Problem> {
        if !self.is_on() {
            return Vec::new();
        }
        let may_be_refused = |check: &Check| refusal(check).is_some();
        let refused =
            not_run(catalog, true, may_be_refused).filter(|(_, why)| matches!(why, NotRun::Refused(_)));
        let mut problems = list(Code::CheckRefused, refused);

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

    /// Returns the notes about the checks that the servers were not asked to run.
    pub fn notes(&self, catalog: &Catalog) -> Vec<Problem> {
        let all =
            not_run(catalog, self.is_on(), |_| true).filter(|(_, why)| !matches!(why, NotRun::Refused(_)));
        let (of_esm, others): (Vec<_>, Vec<_>) = all.partition(|(_, why)| *why == NotRun::LeftToEsm);
        let mut notes = list(Code::CheckNotRun, others.into_iter());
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
        let is_on = self.is_on();
        let sentence = |check: &Arc<Check>| {
            let why = why_not_run(check, catalog.node(&fold(&check.node))?, catalog, is_on)?;
            (why != NotRun::LeftToEsm).then(|| sentence(check, why))
        };
        let checks = instances.flat_map(|instance| instance.all_checks());
        let mut sentences: Vec<String> = checks.filter_map(sentence).take(NAMED_MAX).collect();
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

fn sentence(check: &Check, why: NotRun) -> String {
    let text = format!("{NEVER_CHECKED}{} stays {}, because {why}", describe(check), check.status);
    text.replace(char::is_control, " ")
}

fn describe(Check { id, service_id, node, .. }: &Check) -> String {
    let owner = if service_id.is_empty() { "the node".into() } else { format!("{service_id} on") };
    format!("the check {id:?} of {owner} {node}").replace(char::is_control, " ")
}
