//! Faults that need the attention of an operator, as agents send them to each other.

use std::{borrow::Cow, fmt::Display};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use lictor_catalog::Text;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// A label of the metric `lictor.problems`.
    pub kind: Cow<'static, str>,
    /// The name of its [`ProblemRow`]. Empty in an entry that replaces others.
    pub code: Cow<'static, str>,
    /// The agent that has the fault. Empty if it concerns the datacenter.
    pub node: Text,
    /// The service that is affected, if there is one. A missing host has several, with commas between them.
    pub service: Text,
    /// What is wrong. It names no node and no service, because a client may lack the right to read their names.
    pub text: String,
    /// The text for clients that may read the node and the service. Empty if it is the same.
    pub full_text: String,
    /// The number of problems that this entry replaces in a shortened list. 0 for all other entries.
    pub omitted: usize,
}

/// The declaration of one problem, in the table of the crate `cluster`.
pub struct ProblemRow {
    pub kind: &'static str,
    pub name: &'static str,
    /// What is wrong. It names no node and no service.
    pub summary: &'static str,
    /// What an operator can do.
    pub advice: &'static str,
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
    /// Returns a problem with the summary and the advice of its code.
    pub fn new(code: impl Into<&'static ProblemRow>, node: &Text) -> Problem {
        let row = code.into();
        Problem::with_summary(row, node, row.summary)
    }

    /// Returns a problem with a more detailed summary, and the advice of its code.
    pub fn with_summary(code: impl Into<&'static ProblemRow>, node: &Text, summary: impl Display) -> Problem {
        let row = code.into();
        Problem::with_text(row, node, format!("{summary}; {}", row.advice))
    }

    /// Returns a problem whose text has a cause or a remedy that is more precise than the advice of its code.
    pub fn with_text(code: impl Into<&'static ProblemRow>, node: &Text, text: impl Into<String>) -> Problem {
        let row = code.into();
        Problem {
            kind: row.kind.into(),
            code: row.name.into(),
            node: node.clone(),
            text: text.into(),
            ..Problem::default()
        }
    }

    /// Returns whether both are the same problem.
    pub fn is_same(&self, other: &Problem) -> bool {
        self.kind == other.kind
            && self.node == other.node
            && self.service == other.service
            && self.text == other.text
            && self.full_text == other.full_text
    }
}
