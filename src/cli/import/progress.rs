//! What `lictor import` prints: a line for each meaningful change. Errors that stay the same are printed once.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    time::Duration,
};

use super::{follow::Event, write::WriteResult};
use crate::{
    failure::{Failure, Outcome},
    output::{count, print_error, report},
};
use lictor_catalog::syntax::first_names;
use lictor_client::ClientError;
use lictor_consul::import::plan::{KeptCounts, NodeChange, Plan};

pub struct Progress {
    /// Address of Consul, for messages.
    pub address: String,
    pub datacenter: String,
    /// Whether the command runs until it is stopped. Otherwise errors end it.
    pub follows: bool,
    /// Whether the first complete copy was reported.
    is_complete: bool,
    kept: KeptCounts,
    /// The last error of a write.
    error: String,
    /// The nodes and instances that lictor has rejected last, with the errors.
    pub rejected: BTreeMap<String, String>,
}

/// Time until the next comparison if lictor had newer data, or if a node had too many changes for one transaction.
const AGAIN_AFTER: Duration = Duration::from_millis(500);
/// Time until the next attempt after an error.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Maximum number of names in a line.
const NAMES_MAX: usize = 5;

impl Progress {
    pub fn new(address: String, datacenter: String, follows: bool) -> Progress {
        let (kept, error) = (KeptCounts::default(), String::new());
        Progress { address, datacenter, follows, is_complete: false, kept, error, rejected: BTreeMap::new() }
    }

    /// Reports that Consul or lictor does not respond any more or responds again, and what cannot be copied.
    pub fn report_event(&self, agent: &str, event: &Event) -> Outcome {
        if let Some(problem) = &event.problem {
            warn(problem);
        }
        match &event.connection {
            Some(Err(error)) if !self.follows => {
                return Err(Failure::new(format!("Error reading from {agent}: {error}")));
            }
            Some(Err(error)) => print_error(format_args!(
                "[ERR] import: cannot read from {agent}; retrying, and imported copies stay unchanged: {error}"
            )),
            Some(Ok(())) => report(format_args!("{agent} responds again")),
            None => {}
        }
        Ok(())
    }

    /// Reports the result of a comparison and of its writes. Returns when the next comparison is due, or `None` if it
    /// can wait until something changes.
    pub fn written(
        &mut self,
        plan: &Plan,
        result: Result<WriteResult, ClientError>,
    ) -> Result<Option<Duration>, Failure> {
        self.report_kept(plan.kept);
        let written = match result {
            Ok(written) => written,
            Err(error) => return self.failed(&error).map(Some),
        };
        self.error.clear();
        let is_new = |(object, error): &(&String, &String)| self.rejected.get(*object) != Some(*error);
        for (object, error) in written.rejected.iter().filter(is_new) {
            warn(format_args!("lictor rejects the copy of {object}: {error}"));
        }
        self.rejected = written.rejected;
        if self.is_complete {
            self.describe_changes(&plan.changes, &written.outdated).iter().for_each(report);
        }
        if !written.outdated.is_empty() || written.has_more {
            return Ok(Some(AGAIN_AFTER));
        }
        if !self.is_complete {
            self.is_complete = true;
            let (mut nodes, mut instances) = plan.copies;
            for change in &plan.changes {
                nodes = nodes.saturating_sub(self.rejected.contains_key(&change.node).into());
                instances -= change.added.iter().filter(|id| self.is_rejected(change, id)).count();
            }
            let Progress { datacenter, address, .. } = self;
            report(format_args!(
                "Imported {} and {} of {datacenter} from {address}",
                count(nodes, "node"),
                count(instances, "instance")
            ));
        }
        Ok((self.follows && !self.rejected.is_empty()).then_some(RETRY_AFTER))
    }

    /// Reports that lictor cannot be written to. Returns the time until the next attempt.
    pub fn failed(&mut self, error: &ClientError) -> Result<Duration, Failure> {
        if !self.follows {
            return Err(Failure::new(format!("Error! cannot write to lictor: {error}")));
        }
        let error = error.to_string();
        if self.error != error {
            print_error(format_args!("[ERR] import: cannot write to lictor: {error}"));
        }
        self.error = error;
        Ok(RETRY_AFTER)
    }

    fn is_rejected(&self, change: &NodeChange, id: &str) -> bool {
        self.rejected.contains_key(&change.node)
            || self.rejected.contains_key(&format!("{id} on {}", change.node))
    }

    /// Returns the lines for what was written. The nodes in `outdated` are compared again, and described then.
    fn describe_changes(&self, changes: &[NodeChange], outdated: &[String]) -> Vec<String> {
        let outdated: BTreeSet<&String> = outdated.iter().collect();
        let names = |of: fn(&NodeChange) -> &[String]| {
            let all = changes.iter().filter(|change| !outdated.contains(&change.node)).flat_map(|change| {
                let written = of(change).iter().filter(|id| !self.is_rejected(change, id));
                written.map(|id| format!("{id} on {}", change.node))
            });
            let all: Vec<String> = all.collect();
            first_names(&all, NAMES_MAX)
        };
        let (added, removed) = (names(|change| &change.added), names(|change| &change.removed));
        let lines =
            [("Added", added), ("Removed", removed)].into_iter().filter(|(_, names)| !names.is_empty());
        lines.map(|(what, names)| format!("{what} {names}")).collect()
    }

    fn report_kept(&mut self, kept: KeptCounts) {
        let (before, KeptCounts { nodes, instances }) = (self.kept, kept);
        if kept == KeptCounts::default() {
            self.kept = kept;
            if before != kept {
                report("Nothing is missing in Consul any more");
            }
            return;
        }
        // While Consul gets its data back, only a further loss is worth a line.
        if nodes <= before.nodes && instances <= before.instances {
            return;
        }
        self.kept = kept;
        let missing = match (nodes, instances) {
            (0, _) => count(instances, "instance"),
            (_, 0) => count(nodes, "node"),
            _ => format!("{} and {}", count(nodes, "node"), count(instances, "instance")),
        };
        print_error(format_args!(
            "[WARN] import: Consul has suddenly lost {missing}. Their copies stay, because it may get them back. If they are really gone, run `lictor import -from {} -remove-missing`",
            self.address
        ));
    }
}

/// Prints a warning in one line. It may contain names and errors with control characters.
pub fn warn(text: impl Display) {
    print_error(format_args!(
        "[WARN] import: {}",
        text.to_string().replace(char::is_control, " ").trim_end()
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_changes_are_described_although_another_node_was_outdated() {
        let removal = |node: &str| NodeChange {
            node: node.into(),
            removed: vec!["db".into()],
            ..NodeChange::default()
        };
        let progress = Progress::new("consul:8500".into(), "dc1".into(), true);
        let lines = progress.describe_changes(&[removal("oak"), removal("elm")], &["elm".into()]);
        assert_eq!(lines, ["Removed db on oak"]);
    }
}
