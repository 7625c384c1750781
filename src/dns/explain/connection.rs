//! The explanation of a connection through the service mesh, in the JSON format of `GET /v1/agent/explain`.

use serde::{Deserialize, Serialize};

/// Whether one service can connect to another one, and why.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ExplainedConnection {
    pub from: String,
    pub to: String,
    /// The worst status of the conditions. Warnings do not count.
    pub status: ConditionStatus,
    pub conditions: Vec<Condition>,
}

/// One thing that a connection needs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Condition {
    /// One of `authority`, `source`, `route`, `intention`, `destination` and `certificate`.
    pub subject: String,
    pub status: ConditionStatus,
    pub text: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ConditionStatus {
    #[default]
    Ok,
    /// Connections work, but the operator should act.
    Warning,
    /// This agent cannot find out, or the token may not read it.
    Unknown,
    /// Connections fail.
    Problem,
}

impl ExplainedConnection {
    pub fn add(&mut self, subject: &str, status: ConditionStatus, text: String) {
        let condition = Condition { subject: subject.into(), status, text };
        if !self.conditions.contains(&condition) {
            self.conditions.push(condition);
        }
        let counted = self.conditions.iter().map(|it| it.status).filter(|it| *it != ConditionStatus::Warning);
        self.status = counted.max().unwrap_or_default();
    }
}

impl ConditionStatus {
    pub fn as_str(self) -> &'static str {
        match self {
            ConditionStatus::Ok => "ok",
            ConditionStatus::Warning => "warning",
            ConditionStatus::Unknown => "unknown",
            ConditionStatus::Problem => "problem",
        }
    }
}
