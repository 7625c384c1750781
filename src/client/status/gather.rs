//! Reads the facts for a verdict from the routes of an agent. Each route leaves out what the token may not read.

use std::{fmt::Display, future::pending, time::Duration};

use futures_util::FutureExt;
use hyper::{Method, StatusCode};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::time::sleep;

use super::{member::Member, problem::Problem, servers::is_cut_off, versions::Pool};
use crate::routes::{CheckHistory, CheckList, NameOutage, Overview};
use lictor_cluster::problems::{Code, Kind};

/// The routes of an agent, as one caller sees them.
pub trait Source {
    type Error: Display;

    /// Sends a request, and decodes its response. An empty one counts as `null`.
    fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        parameters: &[(&'static str, &str)],
        body: String,
        time_limit: Duration,
    ) -> impl Future<Output = Result<Fetched<T>, Self::Error>>;

    /// Returns the status of an error. It is 500 if there was no response.
    fn status(error: &Self::Error) -> StatusCode;

    fn get<T: DeserializeOwned>(
        &self,
        path: &'static str,
        parameters: &[(&'static str, &str)],
        time_limit: Duration,
    ) -> impl Future<Output = Result<Fetched<T>, Self::Error>> {
        self.send(Method::GET, path, parameters, String::new(), time_limit)
    }
}

/// A decoded response.
pub struct Fetched<T> {
    pub value: T,
    /// Whether it lacks objects that the token may not read.
    pub is_filtered: bool,
}

/// Everything on which a verdict depends.
#[derive(Default)]
pub struct Facts {
    pub(super) overview: Overview,
    /// The overview with the sidecars folded into their services, in which maintenance mode is no failure.
    pub(super) folded: Overview,
    pub(super) history: Vec<CheckHistory>,
    pub(super) name_outages: Vec<NameOutage>,
    pub(super) pool: Pool,
    pub(super) wan_members: Vec<Member>,
    /// Address of the leader. It is empty if there is none, and `None` if no server has responded.
    pub(super) leader: Option<String>,
    /// Addresses of the voters. `None` if no server has responded.
    pub(super) voters: Option<Vec<String>>,
    /// Version of the agent. `None` if it cannot be read, for example because the route is blocked.
    pub(super) version: Option<String>,
    pub(super) agent_problems: Vec<Problem>,
    pub(super) server_problems: Vec<Problem>,
    /// The requested number of items in each list.
    pub(super) limit: usize,
}

/// Why there is no verdict.
pub enum GatherError<E> {
    /// Too few servers have met to create the datacenter.
    NoDatacenter { expected: usize, found: usize },
    /// The catalog or the members cannot be read.
    Unreadable(E),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Bootstrap {
    expected: usize,
    found: usize,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Version {
    lictor_version: String,
}

/// Number of items in each list, unless a request asks for more. Further ones are only counted.
pub const ITEMS: usize = 50;
/// Maximum number of services whose history is read. The route accepts no more.
const HISTORIES_MAX: usize = 100;
/// Timeout of the requests without which there is no verdict.
const REQUIRED_TIMEOUT: Duration = Duration::from_secs(25);
/// Timeout of the other requests. A client agent without servers fails to answer some of them.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of the request for the history. After it, the times are left out.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which the problems of the servers are still awaited once a server has said that there is no leader.
const ELECTION_WAIT: Duration = Duration::from_secs(1);

impl Facts {
    /// Removes what the agent knows about itself and from gossip, for the status of another datacenter.
    pub fn forget_own_datacenter(&mut self) {
        self.agent_problems.clear();
        self.pool = Pool::default();
        self.wan_members.clear();
    }
}

/// Reads the facts. A list of problems that cannot be read becomes an entry that says so. `limit` is the length of the lists.
pub async fn gather<S: Source>(source: &S, limit: usize) -> Result<Facts, GatherError<S::Error>> {
    // Without a datacenter, the other requests wait for a leader, or are refused because there are no tokens yet.
    let has_datacenter = async {
        match read_optional(source, "/v1/status/bootstrap", &[]).await {
            Some(Bootstrap { expected, found }) => Err(GatherError::NoDatacenter { expected, found }),
            None => Ok(()),
        }
    };
    let (facts, ()) = tokio::try_join!(read_present(source, limit).map(Ok), has_datacenter)?;
    let mut facts = facts.map_err(GatherError::Unreadable)?;
    let parameters = history_parameters(&facts);
    if !facts.folded.services.items.is_empty() && !is_cut_off(&facts.pool.members, facts.leader.as_deref()) {
        let list = source.get::<CheckList>("/v1/health/history/checks", &parameters, HISTORY_TIMEOUT).await;
        facts.history = list.map(|list| list.value.checks).unwrap_or_default();
    }
    Ok(facts)
}

/// Reads all facts but the history, at the same time.
async fn read_present<S: Source>(source: &S, limit: usize) -> Result<Facts, S::Error> {
    let items = limit.to_string();
    // With `stale`, a client agent answers from its replica if no server responds.
    let plain = [("stale", ""), ("limit", &items)];
    let folding = [("stale", ""), ("limit", &items), ("fold", ""), ("maintenance", "")];
    let (
        overview,
        folded,
        members,
        wan_members,
        voters,
        version,
        agent_problems,
        names,
        (leader, mut server_problems),
    ) = tokio::join!(
        source.get::<Overview>("/v1/catalog/overview", &plain, REQUIRED_TIMEOUT),
        source.get::<Overview>("/v1/catalog/overview", &folding, REQUIRED_TIMEOUT),
        source.get("/v1/agent/members", &[], REQUIRED_TIMEOUT),
        read_optional(source, "/v1/agent/members", &[("wan", "1")]),
        read_optional(source, "/v1/status/peers", &[]),
        read_optional::<Version>(source, "/v1/agent/version", &[]),
        source.get("/v1/agent/problems", &[], TIMEOUT),
        source.get("/v1/health/names", &[], TIMEOUT),
        read_leader(source),
    );
    // An operator can block the route. A missing leader is reported already.
    if let Err(error) = &names
        && S::status(error) != StatusCode::FORBIDDEN
        && !server_problems.iter().any(|problem| problem.is(Kind::Unknown))
    {
        server_problems.extend(not_known("the names in use", &error.to_string()));
    }
    let pool = match members {
        // The verdict says that a caller without a token may read no node.
        Err(error) if S::status(&error) == StatusCode::FORBIDDEN => {
            Ok(Pool { members: Vec::new(), is_filtered: true })
        }
        members => members.map(|Fetched { value, is_filtered }| Pool { members: value, is_filtered }),
    };
    Ok(Facts {
        overview: overview?.value,
        folded: folded?.value,
        history: Vec::new(),
        name_outages: names.map(|names| names.value).unwrap_or_default(),
        pool: pool?,
        wan_members: wan_members.unwrap_or_default(),
        leader,
        voters,
        version: version.map(|version| version.lictor_version),
        agent_problems: problems_or_reason::<S>(agent_problems, "this agent"),
        server_problems,
        limit,
    })
}

/// Returns the address of the leader, and the problems that it knows.
async fn read_leader<S: Source>(source: &S) -> (Option<String>, Vec<Problem>) {
    let read = || read_optional::<String>(source, "/v1/status/leader", &[]);
    let leader = read().shared();
    let has_no_leader = async {
        if leader.clone().await == Some(String::new()) {
            sleep(ELECTION_WAIT).await;
            if read().await == Some(String::new()) {
                return;
            }
        }
        pending().await
    };
    let problems = tokio::select! {
        biased;
        result = source.get("/v1/operator/problems", &[("unchecked", "")], TIMEOUT) => {
            problems_or_reason::<S>(result, "the servers")
        }
        () = has_no_leader => not_known("the servers", "No cluster leader"),
    };
    match leader.await {
        // The leader may have changed while the request for the problems was held.
        Some(earlier) => (read().await.or(Some(earlier)), problems),
        None => (None, problems),
    }
}

/// Returns `None` if the request fails, or if the response is `null`.
async fn read_optional<T: DeserializeOwned>(
    source: &impl Source,
    path: &'static str,
    parameters: &[(&'static str, &str)],
) -> Option<T> {
    source.get(path, parameters, TIMEOUT).await.ok()?.value
}

fn problems_or_reason<S: Source>(
    result: Result<Fetched<Vec<Problem>>, S::Error>,
    owner: &str,
) -> Vec<Problem> {
    match result {
        Ok(problems) => problems.value,
        Err(error) => not_known(owner, &error.to_string()),
    }
}

fn not_known(owner: &str, reason: &str) -> Vec<Problem> {
    vec![Problem::new(Code::Unknown, &format!("the state of {owner} is not known: {reason}"))]
}

/// Returns the parameters that select the history of the listed services, the worst first.
fn history_parameters(facts: &Facts) -> Vec<(&'static str, &str)> {
    let mut parameters = Vec::new();
    for service in facts.folded.services.items.iter().chain(&facts.overview.services.items) {
        for name in [&service.name].into_iter().chain(&service.sidecar_names) {
            let parameter = ("service", name.as_str());
            if parameters.len() < HISTORIES_MAX && !parameters.contains(&parameter) {
                parameters.push(parameter);
            }
        }
    }
    parameters.push(("stale", ""));
    parameters
}
