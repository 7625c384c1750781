//! Checks that a server can connect to a new host.
//!
//! The test runs just before the first start of the agent, on the same addresses and ports. So a host that fails it never becomes
//! a member, or a server with a vote.

use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;
use tokio::io::AsyncWriteExt;
use tokio_util::sync::CancellationToken;

use super::{
    layout::HOST_TOKEN,
    setup::{Origin, Setup},
};
use lictor_admission::host::join;
use lictor_catalog::{HostRole, Secret};
use lictor_config::{Config, Flags, load};
use lictor_io::{
    net::{BoundListener, serve},
    random,
};
use lictor_rpc::{ConnectBack, ConnectedBack};

/// How the servers must reach a host.
struct Target {
    role: HostRole,
    /// The address that the host advertises to them.
    address: IpAddr,
    listeners: Vec<SocketAddr>,
}

/// Lets a server connect to each TCP port that this host needs. A test that cannot run is no failure.
///
/// # Errors
/// Names the ports that the server cannot reach, and says what to do.
pub async fn check(setup: &Setup, role: HostRole) -> Result<(), String> {
    let Some((target, server, result)) = test(setup, role).await else { return Ok(()) };
    if result.failures.is_empty() { Ok(()) } else { Err(target.describe(server.ip(), &result)) }
}

async fn test(setup: &Setup, role: HostRole) -> Option<(Target, SocketAddr, ConnectedBack)> {
    let Origin::Invited(line) = &setup.origin else { return None };
    let flags = Flags {
        paths: vec![setup.layout.config.display().to_string()],
        own_address: setup.address.as_ref().map(|choice| choice.ip),
        ..Flags::default()
    };
    // The start of the agent reports an invalid file, and a port that is in use.
    let target = Target::new(&load(&flags).ok()?, role);
    let listen = |address: &SocketAddr| BoundListener::bind(*address, false)?.start();
    let listeners = target.listeners.iter().map(listen).collect::<Result<Vec<_>, _>>().ok()?;

    let request = ConnectBack {
        token: Secret(setup.layout.token(HOST_TOKEN)?.into()),
        address: target.address,
        ports: target.listeners.iter().map(SocketAddr::port).collect(),
        nonce: random::id(),
    };
    let nonce = request.nonce.as_u128();
    let stop = CancellationToken::new();
    let answers = listeners.into_iter().map(|listener| {
        serve(listener, &stop, move |(mut stream, _)| {
            Some(async move { drop(stream.write_u128(nonce).await) })
        })
    });
    let ask = async {
        let _stops_the_listeners = stop.drop_guard_ref();
        match join::connect_back(line, &request).await? {
            // A busy network or host can fail one test.
            (_, first) if !first.failures.is_empty() => join::connect_back(line, &request).await,
            passed => Some(passed),
        }
    };
    let (server, result) = tokio::join!(ask, join_all(answers)).0?;
    Some((target, server, result))
}

impl Target {
    fn new(config: &Config, role: HostRole) -> Target {
        let rpc = SocketAddr::new(config.agent.rpc.local_address, config.server_port);
        let lan = SocketAddr::new(config.agent.pool.bind, config.serf_lan_port);
        let wan = config.serf_wan_port.map(|port| SocketAddr::new(config.agent.wan_pool.bind, port));
        let (address, listeners) = match role {
            HostRole::Client => (config.advertise, vec![lan]),
            HostRole::Server => (config.advertise, vec![rpc, lan]),
            HostRole::Datacenter => (config.advertise_wan, [rpc].into_iter().chain(wan).collect()),
        };
        Target { role, address, listeners }
    }

    fn describe(&self, server: IpAddr, ConnectedBack { source, failures }: &ConnectedBack) -> String {
        let address = self.address;
        let mut text =
            format!("this host reaches the server {server}, but that server cannot connect back to it:");
        for (port, reason) in failures {
            text += &format!("\n  {address}, TCP port {port}: {}", reason.replace(char::is_control, " "));
        }
        let ports =
            Vec::from_iter(self.listeners.iter().map(|listener| listener.port().to_string())).join(" and ");
        let (flag, key) = match self.role {
            HostRole::Datacenter => ("-advertise-wan", "advertise_addr_wan"),
            HostRole::Client | HostRole::Server => ("-advertise", "advertise_addr"),
        };
        let advice = if *source == address {
            format!(
                "Allow incoming TCP and UDP to {ports} in the firewalls. Behind NAT, forward them to this host"
            )
        } else {
            format!(
                "If that is a NAT, forward TCP and UDP for {ports} to this host, and add `{flag} {source}`, which sets {key}. Otherwise allow them in the firewalls"
            )
        };
        format!(
            "{text}\nThe server sees this host at {source}. {advice}. If you cannot, connect the hosts with a VPN.\nThen run `lictor init` again, with the same invitation."
        )
    }
}
