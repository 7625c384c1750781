//! Reads the problems that `lictor status` shows: those of the agent, and those that the leader knows.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::client::{Client, ClientError, Request};

/// A fault that no health check shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Problem {
    pub kind: String,
    /// Empty if it concerns the datacenter, or if the access token does not permit reading the name.
    pub node: String,
    pub text: String,
}

/// Kind of the entry for problems that could not be read.
const UNKNOWN: &str = "unknown";
/// Kind of the entry for an agent whose version does not report problems.
const UNSUPPORTED: &str = "unsupported";
/// Kind of the entry for security settings that the operator ignores on purpose.
const IGNORED: &str = "security_ignored";
/// Kind of the entry for a replica that will soon be too large.
const NEAR_LIMIT: &str = "replica_near_limit";
const REPLICA_VOTES: &str = "read_replica_votes";
/// Kind of the entry for a client that keeps getting empty lists, because it sends no token.
const TOKEN_MISSING: &str = "token_missing";
/// Kind of the entry for agents with different versions. The command adds it, and no agent reports it.
pub const MIXED_VERSIONS: &str = "mixed_versions";
/// Kinds of the notes that agents report.
const REPORTED_NOTES: [&str; 6] = [
    lictor_cluster::CHECK_NOT_RUN,
    lictor_api::http::CONTAINER_NOTE,
    REPLICA_VOTES,
    NEAR_LIMIT,
    IGNORED,
    TOKEN_MISSING,
];
/// Timeout of each request. An agent waits some seconds for a leader.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Problem {
    /// Returns whether this is a fault, and not a note: about missing information, a choice of the operator, a limit,
    /// an upgrade, or a client.
    pub fn is_fault(&self) -> bool {
        ![UNKNOWN, UNSUPPORTED, MIXED_VERSIONS].iter().chain(&REPORTED_NOTES).any(|note| self.kind == *note)
    }

    /// Returns whether this is what the leader `node` reports about the other servers, or about their number.
    pub fn concerns_other_servers(&self, node: &str) -> bool {
        let names_other = !self.node.is_empty() && self.node != node;
        self.kind == "server_unhealthy" && (names_other || self.text.contains("only two servers vote"))
    }

    /// Returns whether this says that problems could not be read, although the agent would report them.
    pub fn is_unknown(&self) -> bool {
        self.kind == UNKNOWN
    }
}

/// Returns the problems of the agent and of its datacenter. A list that cannot be read becomes an entry that says so.
pub async fn read(client: &Client) -> Vec<Problem> {
    let (mut problems, of_servers) = tokio::join!(
        read_list(client, Request::get("/v1/agent/problems"), "this agent"),
        read_list(client, Request::get("/v1/operator/problems").with("unchecked", ""), "the servers")
    );
    // Both lists can have the problems of this agent.
    let own = problems.clone();
    problems.extend(of_servers.into_iter().filter(|problem| !own.contains(problem)));
    problems
}

async fn read_list(client: &Client, request: Request, owner: &str) -> Vec<Problem> {
    let (kind, reason) = match client.read(request.deadline(TIMEOUT)).await {
        Ok(problems) => return problems,
        Err(ClientError::Status(404, _)) => {
            (UNSUPPORTED, "an older version of lictor does not report it".into())
        }
        Err(error) => (UNKNOWN, error.to_string()),
    };
    let text = format!("the state of {owner} is not known: {reason}");
    vec![Problem { kind: kind.into(), node: String::new(), text }]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn web_page_has_the_same_kinds_of_notes() {
        let expected = format!("const NOTES = {REPORTED_NOTES:?};");
        assert!(include_str!("../../api/http/page/problems.js").contains(&expected), "expected {expected}");
    }
}
