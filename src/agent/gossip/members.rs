//! Members of a gossip pool for the HTTP API: lists them, joins others, and makes members leave.

use std::{collections::BTreeMap, net::SocketAddr};

use super::join::failure;
use lictor_admission::host::HostCredentials;
use lictor_api::http;
use lictor_catalog::syntax::error_list;
use lictor_cluster::join::JoinAddress;
use lictor_gossip::{Kind, Member, Pool, Status};

/// Joins the member at an address, as `/v1/agent/join` does. `own` is the gossip address of this agent. If
/// that fails, an invited agent asks there for its secrets, because the member may be a server with other keys.
///
/// # Errors
/// Returns Consul's text if no address could be joined.
pub async fn join(
    pool: &Pool,
    own: SocketAddr,
    text: &str,
    credentials: Option<(&HostCredentials, Kind)>,
) -> Result<(), String> {
    let fault = |fault: String| vec![format!("Failed to join {text}: {fault}")];
    let addresses = match text.parse::<JoinAddress>() {
        Ok(address) => address.resolve(own.port()).await.map_err(fault),
        Err(reason) => Err(fault(reason.to_string())),
    };
    let mut addresses = addresses.map_err(|faults| error_list(&faults))?;
    // The name may resolve to the addresses of all agents. Ignore the own one.
    addresses.retain(|address| *address != own);
    if addresses.is_empty() {
        return Ok(());
    }
    let mut outcomes = pool.join(addresses.clone()).await;
    if let Some((credentials, kind)) =
        credentials.filter(|_| outcomes.iter().all(|(_, outcome)| outcome.is_err()))
        && credentials.find_server(addresses.iter().map(SocketAddr::ip).collect(), kind).await
    {
        outcomes = pool.join(addresses).await;
    }
    if outcomes.iter().any(|(_, outcome)| outcome.is_ok()) {
        return Ok(());
    }
    let faults = outcomes.into_iter().filter_map(failure);
    Err(error_list(&faults.collect::<Vec<_>>()))
}

/// Marks a failed member as left, as `/v1/agent/force-leave` does.
///
/// # Errors
/// Returns Consul's text if there is no such member.
pub async fn force_leave(pool: &Pool, node: &str, prune: bool) -> Result<(), String> {
    let unknown = || format!("agent: No node found with name '{node}'");
    let done = pool.force_leave(node, prune).await;
    done.map_err(|over| over.to_string())?.map_err(|_| unknown())
}

/// Returns all known members of a pool.
pub fn list(pool: &Pool) -> Vec<http::Member> {
    pool.members().borrow().values().map(|member| http_member(member)).collect()
}

/// Returns the number of members by status.
pub fn status_counts(pool: &Pool) -> BTreeMap<Status, usize> {
    let mut status_counts = BTreeMap::new();
    let members = pool.members();
    members.borrow().values().for_each(|member| *status_counts.entry(member.status).or_default() += 1);
    status_counts
}

pub fn http_member(member: &Member) -> http::Member {
    http::Member {
        name: member.name.clone(),
        status: match member.status {
            Status::Alive => http::MemberStatus::Alive,
            Status::Leaving => http::MemberStatus::Leaving,
            Status::Left => http::MemberStatus::Left,
            Status::Failed => http::MemberStatus::Failed,
        },
        gossip: Some(member.address),
        tags: member.tags.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
    }
}
