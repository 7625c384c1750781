//! Reaches the agent of a host that is set up, and its servers. They can be asked also while that agent does not run.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::layout::{Layout, stored_secrets};
use crate::client::Client;
use lictor_admission::host::standing;
use lictor_catalog::Secret;
use lictor_cluster::{TokenPurpose, local::node_id};
use lictor_config::Config;
use lictor_io::net::{
    reachable_address,
    tls::{Loaded, Tls},
};
use lictor_rpc::{AgentTls, Connector, HostAction, HostRequest, HostResponse, Standing};

/// The servers of the host's datacenter.
pub struct Servers {
    addresses: Vec<SocketAddr>,
    connector: Connector,
    token: Secret,
    node_id: Uuid,
}

/// Time limit for each server.
const SERVER_WAIT: Duration = Duration::from_secs(5);
/// Time for which the servers are asked again, for example during an election.
const RETRY_TIME: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns a client for the agent of a host, with the token of that host.
pub fn own_client(layout: &Layout, config: &Config) -> Result<Client, String> {
    let address = config.agent.http_addrs.first().ok_or("the configuration has no HTTP port")?;
    Client::of_host(layout, &reachable_address(*address).to_string())
}

impl Servers {
    /// Uses the servers in `known`, those that the agent has known last, and those in `retry_join`.
    pub fn new(config: &Config, data_dir: &Path, mut known: Vec<SocketAddr>) -> Result<Servers, String> {
        let joins = config.agent.pool.joining.addresses.iter();
        let configured = joins.filter_map(|join| Some(SocketAddr::new(join.ip()?, config.server_port)));
        for server in standing::stored_servers(data_dir).into_iter().chain(configured) {
            if !known.contains(&server) {
                known.push(server);
            }
        }
        let settings = &config.agent.reloadable;
        let certificates = Arc::new(Tls::from(Loaded::load(&settings.tls)?));
        let stored = stored_secrets(data_dir);
        stored.apply_trust(&certificates);
        let rotated = Some(stored.token).filter(|token| !token.0.is_empty());
        let tls = AgentTls::new(certificates, &settings.dns.domain, &config.datacenter.as_str().into());
        // Root must not create a file in the directory of the agent.
        let has_id = data_dir.join("node-id").exists();
        Ok(Servers {
            addresses: known,
            connector: Connector { local_address: Ipv4Addr::UNSPECIFIED.into(), tls: Some(tls) },
            token: rotated.unwrap_or_else(|| settings.tokens[TokenPurpose::Agent as usize].clone()),
            node_id: node_id(has_id.then_some(data_dir), config.node_id)?,
        })
    }

    /// Asks whether the agent at `address` may act as this host. `None` if no server responds.
    pub async fn standing(&self, address: IpAddr, is_copy: bool) -> Option<Standing> {
        let action =
            HostAction::Standing { token: self.token.clone(), node_id: self.node_id, address, is_copy };
        standing::ask(&self.connector, &self.addresses, action).await
    }

    /// Returns whether a server responds right now. Gossip notices a failure only after some seconds.
    pub async fn responds(&self, server: SocketAddr) -> bool {
        let request = HostRequest { action: HostAction::Authorities, origin: None, id: None };
        matches!(timeout(SERVER_WAIT, request.send(&self.connector, server)).await, Ok(Ok(_)))
    }

    /// Returns the certificate authorities that this host trusts, as DER.
    pub fn authorities(&self) -> Result<Vec<Vec<u8>>, String> {
        self.connector.tls.as_ref().map_or(Ok(Vec::new()), AgentTls::authorities)
    }

    /// Asks for which hosts an invitation is. `None` if no server can say.
    pub async fn describe_invitation(&self, id: Uuid) -> Option<HostResponse> {
        let action = HostAction::DescribeInvitation { token: self.token.clone(), id };
        let request = HostRequest { action, origin: None, id: None };
        for server in &self.addresses {
            if let Ok(Ok(response)) = timeout(SERVER_WAIT, request.send(&self.connector, *server)).await {
                return Some(response);
            }
        }
        None
    }

    /// Ends the token and the certificate of this host, and frees its name.
    ///
    /// # Errors
    /// Returns the last failure if no server has confirmed that.
    pub async fn leave(&self) -> Result<(), String> {
        let request =
            HostRequest { action: HostAction::Leave { token: self.token.clone() }, origin: None, id: None };
        let deadline = Instant::now() + RETRY_TIME;
        let mut failure = "no other server is known".to_string();
        for server in self.addresses.iter().cycle() {
            failure = match timeout(SERVER_WAIT, request.send(&self.connector, *server)).await {
                Ok(Ok(HostResponse::Withdrawn)) => return Ok(()),
                Ok(Err(error)) => format!("{server}: {error}"),
                Ok(Ok(_)) | Err(_) => format!("{server} did not confirm it in time"),
            };
            if Instant::now() >= deadline {
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
        Err(failure)
    }
}
