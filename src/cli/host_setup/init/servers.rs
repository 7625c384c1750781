//! Reaches the agent of a host that is set up, and its servers. They can be asked also while that agent does not run.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use futures_util::StreamExt;
use uuid::Uuid;

use super::layout::{Layout, stored_secrets};
use crate::client::Client;
use lictor_admission::host::{Stored, stored_servers};
use lictor_catalog::Secret;
use lictor_cluster::TokenPurpose;
use lictor_config::Config;
use lictor_io::{
    net::{
        reachable_address,
        tls::{Loaded, Tls},
    },
    pace::{MODERATE, wait_until},
};
use lictor_local::node_id;
use lictor_rpc::{
    AgentTls, Connector, HostAction, HostRequest, HostResponse, HostValidity, Unanswered, Wait, ask_all,
    ask_any,
};

/// The servers of the host's datacenter.
pub struct Servers {
    addresses: Vec<SocketAddr>,
    pub connector: Connector,
    token: Secret,
    node_id: Uuid,
}

/// Time for which the servers are asked again, for example during an election.
const RETRY_TIME: Duration = Duration::from_secs(10);

/// Returns a client for the agent of a host, with the token of that host.
pub fn own_client(layout: &Layout, config: &Config) -> Result<Client, String> {
    let address = config.agent.http_addrs.first().ok_or("the configuration has no HTTP port")?;
    Client::of_host(layout, &reachable_address(*address).to_string())
}

/// Returns a connector that trusts `ca_file`, or the authorities that have replaced it in `stored`.
pub fn connector(config: &Config, stored: &Stored) -> Result<Connector, String> {
    let settings = &config.agent.reloadable;
    let certificates = Arc::new(Tls::from(Loaded::load(&settings.tls)?));
    stored.apply_trust(&certificates);
    let tls = AgentTls::new(certificates, &settings.dns.domain, &config.datacenter.as_str().into());
    Ok(Connector { local_address: Ipv4Addr::UNSPECIFIED.into(), tls: Some(tls) })
}

impl Servers {
    /// Uses the servers in `known`, those that the agent has known last, and those in `retry_join`.
    pub fn new(config: &Config, data_dir: &Path, mut known: Vec<SocketAddr>) -> Result<Servers, String> {
        let joins = config.agent.pool.joining.addresses.iter();
        let configured = joins.filter_map(|join| Some(SocketAddr::new(join.ip()?, config.server_port)));
        for server in stored_servers(data_dir).into_iter().chain(configured) {
            if !known.contains(&server) {
                known.push(server);
            }
        }
        let settings = &config.agent.reloadable;
        let stored = stored_secrets(data_dir);
        let connector = connector(config, &stored)?;
        let rotated = Some(stored.token).filter(|token| !token.0.is_empty());
        // Root must not create a file in the directory of the agent.
        let has_id = data_dir.join("node-id").exists();
        Ok(Servers {
            addresses: known,
            connector,
            token: rotated.unwrap_or_else(|| settings.tokens[TokenPurpose::Agent as usize].clone()),
            node_id: node_id(has_id.then_some(data_dir), config.node_id)?,
        })
    }

    /// Asks whether the agent at `address` may act as this host. Any objection counts, because the other servers may not know
    /// its reason yet. `None` if no server responds.
    pub async fn validity(&self, address: IpAddr, is_copy: bool) -> Option<HostValidity> {
        let action =
            HostAction::Validity { token: self.token.clone(), node_id: self.node_id, address, is_copy };
        let request = HostRequest::from(action);
        let mut responses =
            ask_all(&self.addresses, Wait::DIRECT, |server| request.send(&self.connector, server));
        let mut validity = None;
        while matches!(validity, None | Some(HostValidity::Good))
            && let Some(response) = responses.next().await
        {
            if let Ok(HostResponse::Validity(found)) = response {
                validity = Some(found);
            }
        }
        validity
    }

    /// Returns the certificate authorities that this host trusts, as DER.
    pub fn authorities(&self) -> Result<Vec<Vec<u8>>, String> {
        self.connector.tls.as_ref().map_or(Ok(Vec::new()), AgentTls::authorities)
    }

    /// Asks for which hosts an invitation is. `None` if no server can say.
    pub async fn describe_invitation(&self, id: Uuid) -> Option<HostResponse> {
        let request = HostRequest::from(HostAction::DescribeInvitation { token: self.token.clone(), id });
        ask_any(&self.addresses, Wait::DIRECT, |server| request.send(&self.connector, server)).await.ok()
    }

    /// Returns the ID of the datacenter, if these servers have a leader.
    pub async fn identify(&self) -> Option<Uuid> {
        let request = HostRequest::from(HostAction::Identify { server_port: None });
        match ask_any(&self.addresses, Wait::HELD, |server| request.send(&self.connector, server)).await {
            Ok(HostResponse::DatacenterId(id)) => Some(id),
            _ => None,
        }
    }

    /// Ends the token and the certificate of this host, and frees its name.
    pub async fn leave(&self) -> Result<(), Unanswered> {
        let request = HostRequest::from(HostAction::Leave { token: self.token.clone() });
        let ask = async |server| match request.send(&self.connector, server).await {
            Ok(HostResponse::Withdrawn) => Ok(()),
            Ok(_) => Err(format!("{server} did not confirm it")),
            Err(error) => Err(format!("{server}: {error}")),
        };
        let time_limit = if self.addresses.is_empty() { Duration::ZERO } else { RETRY_TIME };
        wait_until(time_limit, MODERATE, async || ask_any(&self.addresses, Wait::HELD, &ask).await).await
    }
}
