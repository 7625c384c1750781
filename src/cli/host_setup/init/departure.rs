//! Takes a host out of its datacenter for `lictor reset`, unless the other servers need it.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use futures_util::future::join_all;
use serde::de::DeserializeOwned;

use super::{
    layout::Layout,
    servers::{Servers, own_client},
};
use crate::{
    client::Client,
    output::{print_error, report},
};
use lictor_agent::backup::OLDEST_TAG;
use lictor_client::{Request, status::Member};
use lictor_cluster::{EndsQuorum, Exit, Voter, may_go};
use lictor_config::Config;
use lictor_io::{
    net::{has_address, own_addresses},
    pace::{QUICK, wait_until},
};
use lictor_rpc::{HostValidity, responds};

/// What a reset does in the datacenter.
pub enum Departure {
    /// Nothing, for this reason.
    Skipped(String),
    /// The agent leaves if it runs, and these servers end the token of the host.
    Planned {
        agent: Option<Box<Client>>,
        servers: Servers,
        /// Whether this server must leave Raft before its data may be deleted.
        needs_removal: bool,
        /// Whether this is the only server of its datacenter.
        is_only_server: bool,
        /// Whether this is the only server of the primary datacenter, so that no other one can end its token.
        is_last_server: bool,
        /// Time of the oldest backup that another running server has, in seconds since 1970.
        oldest_backup_elsewhere: Option<i64>,
    },
}

/// Why a server does not leave by itself.
#[derive(Debug, thiserror::Error)]
pub enum LeaveError {
    #[error(
        "the agent does not respond, so this server cannot leave; start it, or run `lictor remove` on another host"
    )]
    NoAgent,
    #[error("this server reaches no leader, so it cannot leave")]
    NoLeader,
    #[error("this is the only voting server, so its datacenter would end with it; add another one first")]
    OnlyVoter,
    #[error("too few other voting servers respond ({} of {}), so there would be no quorum", .0.alive, .0.voters)]
    NoQuorum(EndsQuorum),
}

/// Time limit for the servers to elect a leader.
const ELECTION_WAIT: Duration = Duration::from_secs(10);
/// Time limit for each question to the agent.
const AGENT_WAIT: Duration = Duration::from_secs(10);

/// Finds out whether the host can leave.
///
/// # Errors
/// If it is a server that must stay, unless `is_forced`.
pub async fn plan_departure(layout: &Layout, config: &Config, is_forced: bool) -> Result<Departure, String> {
    let is_copy =
        || Departure::Skipped(format!("it is a copy of {}, which stays a member", config.node_name));
    if layout.is_refused_copy() {
        return Ok(is_copy());
    }
    let client = own_client(layout, config)?;
    client.omit_hidden_warning();
    let members = read::<Vec<Member>>(&client, "/v1/agent/members").await.ok();
    let is_own = |member: &&Member| member.name.eq_ignore_ascii_case(&config.node_name);
    let all_servers = members.iter().flatten().filter(|member| member.is_server());
    let others = all_servers.filter(|member| !is_own(member) && member.status() == "alive");
    let oldest_backup_elsewhere =
        others.clone().filter_map(|server| server.tag(OLDEST_TAG).parse().ok()).min();
    let servers = Servers::new(config, &layout.data, others.filter_map(rpc_address).collect())?;

    // While no agent runs here, any that responds under this name is another one.
    let own =
        members.iter().flatten().find(is_own).and_then(|own| own.address("0").parse::<SocketAddr>().ok());
    let validity = servers.validity(own.map_or(Ipv4Addr::UNSPECIFIED.into(), |own| own.ip()), false).await;
    // The other agent is the own one if this command cannot reach its API.
    // A successful bind would prove nothing, because `ip_nonlocal_bind` allows every address.
    let is_here = |ip: IpAddr| {
        ip.is_loopback() && has_address(ip) || own_addresses().iter().any(|address| address.ip == ip)
    };
    if matches!(validity, Some(HostValidity::Copy { original }) if !is_here(original)) {
        return Ok(is_copy());
    }
    let needs_removal = config.server && !is_forced && validity != Some(HostValidity::Removed);
    if needs_removal {
        check_server(&client, config, &servers).await.map_err(refusal)?;
    }
    let primary = &*config.agent.mesh.primary_datacenter;
    let is_primary = primary.is_empty() || primary == config.datacenter;
    let is_alone = members.as_ref().is_some_and(|members| {
        members.iter().all(|member| is_own(&member) || !member.is_server() || member.status() == "left")
    });
    let is_only_peer = async || {
        read::<Vec<SocketAddr>>(&client, "/v1/status/peers").await.is_ok_and(|peers| peers.len() == 1)
    };
    let is_only_server = config.server && is_alone && is_only_peer().await;
    Ok(Departure::Planned {
        agent: (needs_removal || members.is_some()).then(|| client.into()),
        servers,
        needs_removal,
        is_only_server,
        is_last_server: is_only_server && is_primary,
        oldest_backup_elsewhere,
    })
}

/// Checks that the other servers would have a quorum without this one.
pub async fn check_server(agent: &Client, config: &Config, servers: &Servers) -> Result<(), LeaveError> {
    let has_leader = async || match read::<String>(agent, "/v1/status/leader").await {
        Ok(leader) if leader.is_empty() => Err(LeaveError::NoLeader),
        result => Ok(result),
    };
    wait_until(ELECTION_WAIT, QUICK, has_leader).await??;
    let members: Vec<Member> = read(agent, "/v1/agent/members").await?;
    let peers: Vec<SocketAddr> = read(agent, "/v1/status/peers").await?;
    let voter = async |peer: SocketAddr| {
        let member = members.iter().find(|member| member.is_server() && rpc_address(member) == Some(peer));
        let is_going = member.is_some_and(|member| member.name.eq_ignore_ascii_case(&config.node_name));
        // A server that is leaving still responds.
        let stays = member.is_some_and(|member| member.status() == "alive");
        Voter { is_going, responds: stays && responds(&servers.connector, peer).await }
    };
    let checked = may_go(&join_all(peers.into_iter().map(voter)).await, Exit::Leaves);
    checked
        .map_err(|error| if error.voters == 0 { LeaveError::OnlyVoter } else { LeaveError::NoQuorum(error) })
}

pub fn refusal(error: LeaveError) -> String {
    format!("{error}. -force resets this server anyway")
}

fn rpc_address(member: &Member) -> Option<SocketAddr> {
    member.address(member.tag("port")).parse().ok()
}

async fn read<T: DeserializeOwned>(agent: &Client, path: &'static str) -> Result<T, LeaveError> {
    agent.read(Request::get(path).deadline(AGENT_WAIT)).await.map_err(|_| LeaveError::NoAgent)
}

/// Lets the agent leave. Returns `false`, and prints the reason, if the datacenter may still need it.
pub async fn leave(agent: &Client) -> bool {
    match agent.ok(Request::put("/v1/agent/leave")).await {
        Ok(response) => response.warning.is_none(),
        Err(error) => {
            print_error(format_args!("The agent has not confirmed that it left: {error}"));
            false
        }
    }
}

pub async fn free_name(servers: &Servers, config: &Config) {
    let Config { node_name, datacenter, .. } = config;
    match servers.leave().await {
        Ok(()) => report(format!("{node_name} has left {datacenter}, and its name is free.")),
        Err(error) => print_error(format_args!(
            "No server has ended the token of this host ({error}). If `lictor hosts` still lists it, run `sudo lictor remove -datacenter {datacenter} {node_name}` on the host with admin.token."
        )),
    }
}
