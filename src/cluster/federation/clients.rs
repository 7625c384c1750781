//! Chooses the servers through which the link reaches another datacenter: those in gossip, or else the stored ones.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::{
    datacenters::known::{CHECK_WAIT, Datacenters},
    handle::setup::Setup,
};
use lictor_catalog::{Catalog, Text};
use lictor_io::mutex::lock;
use lictor_rpc::{Address, Client, Connector, ServerIdentity, Settings};

pub struct Clients {
    pub datacenters: Arc<Datacenters>,
    connector: Connector,
    stop: CancellationToken,
    /// The clients for the stored addresses, by datacenter.
    stored: Mutex<BTreeMap<Text, Client>>,
    named: Mutex<Option<NamedServers>>,
}

/// Servers that an operator has named with `lictor join -wan`. They may have replaced the known ones.
struct NamedServers {
    datacenter: Text,
    addresses: Vec<SocketAddr>,
    until: Instant,
}

/// Time for which the named servers are tried. It is longer than the pauses between attempts.
const NAMED_TIME: Duration = Duration::from_secs(30);

impl Clients {
    pub fn new(setup: &Setup) -> Clients {
        Clients {
            datacenters: setup.datacenters.clone(),
            connector: setup.rpc.connector().clone(),
            stop: setup.stop.clone(),
            stored: Mutex::default(),
            named: Mutex::default(),
        }
    }

    pub fn name_servers(&self, datacenter: Text, addresses: Vec<SocketAddr>) {
        *lock(&self.named) = Some(NamedServers { datacenter, addresses, until: Instant::now() + NAMED_TIME });
    }

    /// Returns the client for the servers that gossip has found, if they respond.
    pub fn in_gossip(&self, name: &str) -> Option<Client> {
        let datacenter = self.datacenters.find(name).ok().filter(|datacenter| datacenter.is_reachable())?;
        Some(datacenter.rpc().clone())
    }

    pub fn get(&self, name: &Text, catalog: &Catalog) -> Client {
        if let Some(client) = self.in_gossip(name) {
            return client;
        }
        let client = lock(&self.stored).entry(name.clone()).or_insert_with(|| self.create(name)).clone();
        let (addresses, id) = match lock(&self.named).as_ref() {
            Some(named) if named.datacenter == *name && Instant::now() < named.until => {
                (named.addresses.clone(), None)
            }
            _ => stored_servers(name, catalog).unwrap_or_default(),
        };
        match id {
            Some(datacenter_id) => client.set_identity(ServerIdentity { datacenter_id, node: name.clone() }),
            None => client.clear_identity(),
        }
        let servers = Vec::from_iter(
            addresses.into_iter().map(|address| Address { name: address.to_string().into(), address }),
        );
        client.update(&servers, servers.len());
        client
    }

    /// Returns once gossip finds a datacenter, loses it, or has another set of servers for it.
    pub async fn changed(&self, name: &str) {
        let current = || Some(self.in_gossip(name)?.identity().map(|identity| identity.datacenter_id));
        let mut changes = self.datacenters.changes();
        let former = current();
        // `self.datacenters` owns the sender, so this cannot fail.
        drop(changes.wait_for(|()| current() != former).await);
    }

    fn create(&self, name: &Text) -> Client {
        let tls = self.connector.tls.as_ref().map(|tls| tls.of_datacenter(name));
        let settings = Settings {
            local_address: self.connector.local_address,
            tls,
            check_wait: CHECK_WAIT,
            ..Settings::default()
        };
        Client::new(settings, self.stop.clone())
    }
}

/// Returns the stored addresses of a datacenter, and its ID if it has been linked.
fn stored_servers(name: &str, catalog: &Catalog) -> Option<(Vec<SocketAddr>, Option<Uuid>)> {
    let federation = catalog.federation()?;
    Some((
        federation.addresses.get(name)?.clone(),
        federation.datacenters.get(name).map(|datacenter| datacenter.id),
    ))
}
