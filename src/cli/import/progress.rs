//! What `lictor import` prints: a line for each meaningful change. Errors that stay the same are printed once.

use std::time::Duration;

use super::{
    follow::Event,
    plan::{KeptCounts, NodeChange, Plan},
    write::WriteResult,
};
use crate::cli::{
    client::ClientError,
    failure::{Failure, Outcome},
    output::{count, print_error, report},
};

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
        Progress { address, datacenter, follows, is_complete: false, kept, error }
    }

    /// Reports that Consul or lictor does not respond any more or responds again, and what cannot be copied.
    pub fn report_event(&self, agent: &str, event: &Event) -> Outcome {
        if let Some(problem) = &event.problem {
            print_error(format_args!("[WARN] import: {problem}"));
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
        let (written, error) = match result {
            Ok(written) => {
                let rejected = written.rejected.first();
                let error = rejected.map(|(node, error)| {
                    let others = match written.rejected.len() {
                        1 => String::new(),
                        count => format!(" and {} other nodes", count - 1),
                    };
                    format!("lictor rejects the copy of {node}{others}: {error}")
                });
                (written, error.unwrap_or_default())
            }
            Err(error) => (WriteResult::default(), format!("cannot write to lictor: {error}")),
        };
        if !error.is_empty() && !self.follows {
            return Err(Failure::new(format!("Error! {error}")));
        }
        if self.error != error && !error.is_empty() {
            print_error(format_args!("[ERR] import: {error}"));
        }
        self.error = error;
        if !self.error.is_empty() {
            return Ok(Some(RETRY_AFTER));
        }
        if !written.outdated.is_empty() || plan.changes.iter().any(|change| change.is_partial) {
            return Ok(Some(AGAIN_AFTER));
        }
        if self.is_complete {
            self.report_changes(&plan.changes);
        } else {
            self.is_complete = true;
            let (nodes, instances) = plan.copies;
            let Progress { datacenter, address, .. } = self;
            report(format_args!(
                "Imported {} and {} of {datacenter} from {address}",
                count(nodes, "node"),
                count(instances, "instance")
            ));
        }
        Ok(None)
    }

    fn report_changes(&self, changes: &[NodeChange]) {
        let names = |of: fn(&NodeChange) -> &[String]| {
            let all = changes
                .iter()
                .flat_map(|change| of(change).iter().map(|id| format!("{id} on {}", change.node)));
            let all: Vec<String> = all.collect();
            let more = all.len().saturating_sub(NAMES_MAX);
            let shown = all[..all.len() - more].join(", ");
            if more > 0 { format!("{shown} and {more} more") } else { shown }
        };
        let (added, removed) = (names(|change| &change.added), names(|change| &change.removed));
        for (what, names) in [("Added", added), ("Removed", removed)] {
            if !names.is_empty() {
                report(format_args!("{what} {names}"));
            }
        }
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
