//! Faults that need the attention of an operator, as agents send them to each other.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use lictor_catalog::Text;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// A label of the metric `lictor.problems`.
    pub kind: Cow<'static, str>,
    /// The agent that has the fault. Empty if it concerns the datacenter.
    pub node: Text,
    /// The service that is affected, if there is one.
    pub service: Text,
    /// What is wrong. It names no node and no service, because a client may lack the right to read their names.
    pub text: String,
    /// The text for clients that may read the node and the service. Empty if it is the same.
    pub full_text: String,
}

/// All problems of a client agent. It replaces the last report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProblemReport {
    pub node: Text,
    pub node_id: Uuid,
    pub problems: Vec<Problem>,
}

impl Problem {
    pub fn new(kind: &'static str, node: &Text, text: impl Into<String>) -> Problem {
        Problem { kind: kind.into(), node: node.clone(), text: text.into(), ..Problem::default() }
    }
}
