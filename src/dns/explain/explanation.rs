//! The explanation of a DNS response, in the JSON format of `GET /v1/agent/explain`.

use serde::{Deserialize, Serialize};

use super::{connection::ExplainedConnection, response::Response};

/// What a queried name means, the response, and why each instance is in the response or not.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Explanation {
    pub name: String,
    #[serde(rename = "Type")]
    pub record_type: String,
    /// What the name refers to, in words.
    pub meaning: String,
    /// Name of the service. Empty if the name refers to something else.
    pub service: String,
    pub tags: Vec<String>,
    pub datacenter: String,
    /// Name of the prepared query. Empty if the name refers to something else.
    pub query: String,
    /// Where the records come from, in words.
    pub source: String,
    /// The command that sends the same query to the DNS server of this agent. Empty if that is disabled.
    pub command: String,
    pub response: Response,
    /// Instances of the service, those that are left out first. The number is limited.
    pub instances: Vec<ExplainedInstance>,
    /// Number of all instances.
    pub instances_total: usize,
    /// The steps of the traffic rules of the name, in words. Empty if it has none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<String>,
    /// Set if the request names a service that wants to connect through the mesh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connection: Option<ExplainedConnection>,
    pub notes: Vec<String>,
    /// Existing names that are similar to a missing one.
    pub suggestions: Vec<String>,
    /// Whether this agent had the data to determine why instances are left out. Otherwise it must ask a server.
    #[serde(skip)]
    pub has_reasons: bool,
    /// Whether the name is in the domain of the catalog.
    #[serde(skip)]
    pub is_of_catalog: bool,
    /// Whether the policy of the service selects the instances.
    #[serde(skip)]
    pub is_by_policy: bool,
    /// The encoded response.
    #[serde(skip)]
    pub message: Vec<u8>,
}

/// An instance of the queried service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ExplainedInstance {
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    pub node: String,
    pub datacenter: String,
    /// The address that responses contain, or the registered one if they contain none.
    pub address: String,
    pub port: u16,
    pub tags: Vec<String>,
    /// The container or the Kubernetes service from which the instance is copied. Empty for other instances.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub source: String,
    pub answered: bool,
    /// Whether it is left out only because this response has other instances. The next one may have it.
    #[serde(rename = "Spare", skip_serializing_if = "std::ops::Not::not")]
    pub is_spare: bool,
    /// `answered`, or a sentence that begins with `left out: `.
    pub reason: String,
    /// The checks that do not pass.
    pub checks: Vec<ExplainedCheck>,
    /// ID of the check because of which the instance is left out. Empty if there is none.
    #[serde(skip)]
    pub cause: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ExplainedCheck {
    #[serde(rename = "CheckID")]
    pub id: String,
    pub name: String,
    pub status: String,
    pub output: String,
}

/// Maximum length of a check's output within a sentence.
const SHORT_OUTPUT_CHARS: usize = 200;

const HIDDEN_RECORDS: &str = "the records are not shown, because your token may not read all of them";

impl Explanation {
    /// Removes the records from the response, because the reader may not read all of them.
    pub fn hide_records(&mut self) {
        let Response { answers, authority, additional, .. } = &mut self.response;
        [answers, authority, additional].into_iter().for_each(Vec::clear);
        if !self.notes.iter().any(|note| note == HIDDEN_RECORDS) {
            self.notes.push(HIDDEN_RECORDS.into());
        }
    }

    /// Adds what a server knows about the same response: the output of checks, and instances that this agent does not
    /// have. `missing` is the reason why those are left out.
    pub fn add_from_server(&mut self, server: Explanation, missing: &str) {
        if !self.has_reasons {
            let own = std::mem::replace(self, server);
            (self.source, self.command, self.message) = (own.source, own.command, own.message);
            self.notes.splice(0..0, own.notes);
            // These instances are registered only on this agent.
            let is_missing = |own: &ExplainedInstance| !self.instances.iter().any(|other| other.is_same(own));
            let missing: Vec<ExplainedInstance> = own.instances.into_iter().filter(is_missing).collect();
            self.instances_total += missing.len();
            self.instances.splice(0..0, missing);
            return;
        }
        if server.notes.iter().any(|note| note == HIDDEN_RECORDS) {
            self.hide_records();
        }
        let has_all = self.instances.len() == self.instances_total;
        for instance in server.instances {
            match self.instances.iter_mut().find(|own| own.is_same(&instance)) {
                Some(own) => own.add_outputs(&instance.checks),
                // No instance here is healthy, so another datacenter has answered.
                None if instance.datacenter != self.datacenter => {
                    let note = failover_note(&self.datacenter, &instance.datacenter);
                    if !self.notes.contains(&note) && self.steps.is_empty() && !self.is_by_policy {
                        self.notes.push(note);
                    }
                    self.instances_total += 1;
                    self.instances.push(instance);
                }
                None if has_all => {
                    self.instances_total += 1;
                    self.instances.insert(
                        0,
                        ExplainedInstance {
                            reason: missing.into(),
                            answered: false,
                            is_spare: false,
                            ..instance
                        },
                    );
                }
                None => {}
            }
        }
    }
}

/// Returns the note that another datacenter has answered.
pub fn failover_note(own: &str, other: &str) -> String {
    format!(
        "no instance in the datacenter {own} is healthy, so the response has instances of the datacenter {other}"
    )
}

impl ExplainedInstance {
    fn is_same(&self, other: &ExplainedInstance) -> bool {
        let key = |it: &ExplainedInstance| [&it.id, &it.node, &it.datacenter].map(|text| text.to_lowercase());
        key(self) == key(other)
    }

    /// Appends the output of the check `cause` to the reason, if it is known.
    pub fn add_output(&mut self) {
        let cause = self.checks.iter().find(|check| !self.cause.is_empty() && check.id == self.cause);
        let words = cause.iter().flat_map(|check| check.output.split_whitespace());
        let line = words.take(SHORT_OUTPUT_CHARS).collect::<Vec<_>>().join(" ");
        let short: String = line.chars().take(SHORT_OUTPUT_CHARS).collect();
        let end = if short.len() < line.len() { "…" } else { "" };
        if !short.is_empty() {
            self.reason += &format!(": {short}{end}");
        }
    }

    /// Adds the output of checks that replicas do not have, and completes the reason with it.
    pub fn add_outputs(&mut self, known: &[ExplainedCheck]) {
        let lacked_output = self.lacks_output();
        for check in self.checks.iter_mut().filter(|check| check.output.is_empty()) {
            if let Some(known) = known.iter().find(|known| known.id.eq_ignore_ascii_case(&check.id)) {
                check.output.clone_from(&known.output);
            }
        }
        if lacked_output {
            self.add_output();
        }
    }

    /// Returns whether the output of the check `cause` is missing.
    pub fn lacks_output(&self) -> bool {
        self.checks.iter().any(|check| check.id == self.cause && check.output.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An agent without a replica knows only the instances that are registered on it.
    #[test]
    fn explanation_of_a_server_keeps_instances_that_it_does_not_know() {
        let instance = |id: &str| ExplainedInstance { id: id.into(), ..ExplainedInstance::default() };
        let explanation = |note: &str, instances: Vec<ExplainedInstance>| {
            let instances_total = instances.len();
            let notes = vec![note.into()];
            Explanation { notes, instances, instances_total, ..Explanation::default() }
        };
        let mut own = explanation("own", vec![instance("web-1"), instance("web-2")]);
        own.add_from_server(explanation("of the server", vec![instance("web-2"), instance("web-3")]), "");
        let ids: Vec<&str> = own.instances.iter().map(|instance| &*instance.id).collect();
        assert_eq!((&ids[..], own.instances_total), (&["web-1", "web-2", "web-3"][..], 3));
        assert_eq!(own.notes, ["own", "of the server"]);
    }
}
