//! Finds the leaders that have a given certificate authority. No secret is sent, and removed servers count, too.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use futures_util::StreamExt;
use rustls::{ClientConfig, DEFAULT_VERSIONS};
use uuid::Uuid;

use super::Original;
use crate::{
    gossip_port::KeylessCaller,
    host::{HostKey, key::credential},
};
use lictor_catalog::{AgentsAuthority, Catalog, HostIdentity, Text};
use lictor_cluster::pki::first_certificate;
use lictor_io::{
    net::tls::{TrustedServers, client_config, provider, trust_store},
    pace::{STEADY, wait_until},
};
use lictor_rpc::{ANY_SERVER, HostAction, HostRequest, HostResponse, Wait, ask_all};

pub struct Search {
    pub caller: KeylessCaller,
    pub tls: Arc<ClientConfig>,
    /// The name that the certificate of a server must have.
    pub server_name: String,
    /// The port at which a leader can ask back. `None` while no agent runs.
    pub server_port: Option<u16>,
}

/// The leader that a server with a valid certificate reaches.
#[derive(Clone, Copy, PartialEq)]
pub enum Leader {
    Missing,
    /// A leader of the datacenter with this ID.
    Of(Uuid),
}

/// Number of hosts that a search asks for their servers. The servers may have moved since the backup.
const HOSTS_ASKED: usize = 8;
/// Maximum number of known addresses that a search tries. If there are more, it chooses some.
const SERVERS_MAX: usize = 16;
/// The port on which hosts from `lictor init` gossip. A catalog does not store it.
const GOSSIP_PORT: u16 = 8301;

/// Returns a server of the datacenter in a backup, if that still has a leader. `from` may be unspecified.
///
/// # Errors
/// If the authority is damaged.
pub async fn find_original(
    backup: &Catalog,
    authority: &AgentsAuthority,
    datacenter: &str,
    from: IpAddr,
) -> Result<Option<SocketAddr>, String> {
    // Hosts name their servers only to the holder of a credential. This key is never stored.
    let key = Arc::new(HostKey::create()?);
    let host =
        HostIdentity { node: "restore".into(), datacenter: datacenter.into(), ..HostIdentity::default() };
    let credential = credential(authority, &host, key.public())?;
    let caller = KeylessCaller { address: from, node: host.node, is_server: false, key, credential };
    let search =
        Search { caller, tls: trusting(authority)?, server_name: ANY_SERVER.into(), server_port: None };

    let original = Original::of(backup);
    let nodes = backup.hosts(datacenter).filter_map(|(_, host)| backup.node(&host.node));
    let hosts = Vec::from_iter(
        nodes.filter_map(|node| Some(SocketAddr::new(node.node().address.parse().ok()?, GOSSIP_PORT))),
    );
    let is_original = |leader| Some(leader) == original.datacenter_id.map(Leader::Of);
    let attempt = async || {
        let found = search.run(original.servers.clone(), hosts.clone(), &[]).await;
        match found.iter().find(|(_, leader)| is_original(*leader)) {
            // An election may be in progress.
            None if found.iter().any(|(_, leader)| *leader == Leader::Missing) => Err(()),
            living => Ok(living.map(|(server, _)| *server)),
        }
    };
    Ok(wait_until(Wait::HELD.0, STEADY, attempt).await.unwrap_or_default())
}

/// Returns TLS settings that trust only this authority, and the other one of a rotation.
pub fn trusting(authority: &AgentsAuthority) -> Result<Arc<ClientConfig>, String> {
    trusting_only([&authority.certificate, &authority.shared.rotation.other_authority])
}

/// Returns TLS settings that trust only the authorities with these certificates, as PEM.
pub fn trusting_only<'a>(
    certificates: impl IntoIterator<Item = &'a Text>,
) -> Result<Arc<ClientConfig>, String> {
    let roots = trust_store(certificates.into_iter().filter_map(|pem| first_certificate(pem).ok()));
    let config = client_config(TrustedServers::Of(roots.into()), None, provider(), DEFAULT_VERSIONS);
    config.map(Arc::new).map_err(|error| error.to_string())
}

impl Search {
    /// Asks these servers, and those that some of the hosts name, except the `own` ones. Returns those that have the authority.
    pub async fn run(
        &self,
        servers: BTreeSet<SocketAddr>,
        hosts: Vec<SocketAddr>,
        own: &[SocketAddr],
    ) -> Vec<(SocketAddr, Leader)> {
        let mut servers = BTreeSet::from_iter(fastrand::choose_multiple(servers, SERVERS_MAX));
        servers.extend(self.caller.ask_for_servers(fastrand::choose_multiple(hosts, HOSTS_ASKED)).await);
        let others = Vec::from_iter(servers.into_iter().filter(|server| !own.contains(server)));
        let results: Vec<_> = ask_all(&others, Wait::HELD, |server| self.ask(server)).collect().await;
        results.into_iter().flatten().collect()
    }

    async fn ask(&self, server: SocketAddr) -> Result<(SocketAddr, Leader), String> {
        let send = |action| async move {
            let request = HostRequest::from(action);
            Wait::DIRECT
                .limit(
                    server,
                    request.send_with(self.caller.address, self.tls.clone(), &self.server_name, server),
                )
                .await
        };
        send(HostAction::Authorities).await?;
        match send(HostAction::Identify { server_port: self.server_port }).await {
            Ok(HostResponse::DatacenterId(id)) => Ok((server, Leader::Of(id))),
            _ => Ok((server, Leader::Missing)),
        }
    }
}
