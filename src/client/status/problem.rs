//! A problem or a note, as the HTTP API lists it.

use serde::{Deserialize, Serialize};

use lictor_cluster::problems::{Code, Kind, Severity, texts};

/// A fault that no health check shows, or a note.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", from = "Received")]
pub struct Problem {
    pub kind: String,
    /// The precise code. It equals the kind in an entry that counts further problems.
    pub code: String,
    pub severity: Severity,
    /// Empty if it concerns the datacenter, or if the access token does not permit reading the name.
    pub node: String,
    pub text: String,
    /// The service of a note about a container or a name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
}

/// A problem as another agent sends it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Received {
    kind: String,
    code: String,
    node: String,
    text: String,
    service: Option<String>,
}

impl Problem {
    /// Returns a problem that names no node.
    pub fn new(code: Code, text: &str) -> Problem {
        Problem::reported(code.kind().row().name, code.row().name, "", text)
    }

    /// Returns a problem that an agent has reported. `code` may be empty.
    pub fn reported(kind: &str, code: &str, node: &str, text: &str) -> Problem {
        Problem {
            kind: kind.into(),
            code: if code.is_empty() { kind } else { code }.into(),
            severity: Severity::of_kind(kind),
            node: node.into(),
            text: text.into(),
            service: None,
        }
    }

    pub fn is(&self, kind: Kind) -> bool {
        self.kind == kind.row().name
    }

    /// Returns whether this says that something is known to fail.
    pub fn is_fault(&self) -> bool {
        self.severity == Severity::Problem && !self.is(Kind::Unknown)
    }

    /// Returns whether this is what the leader `node` reports about the other servers, or about their number.
    pub fn concerns_other_servers(&self, node: &str) -> bool {
        let names_other = !self.node.is_empty() && self.node != node;
        let is_number = self.code == Code::OnlyTwoVoters.row().name || self.code == self.kind;
        self.is(Kind::ServerUnhealthy) && (names_other || is_number)
    }

    /// Returns whether this says that another datacenter cannot be reached.
    pub fn concerns_other_datacenter(&self) -> bool {
        self.is(Kind::DatacenterUnreachable)
            || self.code == Code::WanNotJoined.row().name
            || texts::is_about_other_replica(&self.text)
    }

    /// Returns whether this entry only counts further problems of its kind.
    pub fn is_count(&self) -> bool {
        self.node.is_empty() && texts::is_count(&self.text)
    }

    /// Returns the service, if this concerns one as a whole.
    pub fn failing_service(&self) -> Option<&str> {
        if self.node.is_empty() { texts::service_in(&self.text) } else { None }
    }

    /// Returns whether both are the same problem.
    pub(super) fn is_same(&self, other: &Problem) -> bool {
        self.kind == other.kind && self.node == other.node && self.text == other.text
    }
}

impl From<Received> for Problem {
    fn from(Received { kind, code, node, text, service }: Received) -> Problem {
        Problem { service, ..Problem::reported(&kind, &code, &node, &text) }
    }
}
