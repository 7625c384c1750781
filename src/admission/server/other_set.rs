//! Reports a second set of servers with the secrets of this datacenter, and puts a restore on hold while the original may be in use.
//!
//! A restored server asks the addresses in its backup. A leader asks the servers that have asked it, and those of its missing hosts.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use super::{missing_hosts::missing, other_primary_set::OTHER_SET_TAG};
use crate::{
    context::{Context, HOLD_TAG},
    gossip_port::KeylessCaller,
    host::HostCredentials,
    restore::{
        ORIGINAL_FILE, Original, TAKE_OVER_FILE,
        search::{Leader, Search, trusting},
    },
};
use lictor_catalog::{Subscribe, Table, changes_of};
use lictor_cluster::problems::Code;
use lictor_io::{
    atomic_file,
    mutex::lock,
    pace::{SLOW, STEADY},
    supervisor::Job,
    task::spawn_blocking,
};
use lictor_raft::Raft;

struct Watch {
    context: Arc<Context>,
    credentials: Arc<HostCredentials>,
    raft: Raft,
    data_dir: PathBuf,
    /// The servers that wrote the backup of this one. Empty unless this server was restored.
    original: Original,
    /// The servers of other sets that had a leader in the last round.
    other_servers: BTreeMap<SocketAddr, Leader>,
    two_sets: Job,
    on_hold: Job,
    has_tag: bool,
    /// The value of [`OTHER_SET_TAG`].
    announced_server: Option<SocketAddr>,
}

/// Watches for other sets of servers. It finds none while this is a secondary datacenter.
pub async fn watch(context: Arc<Context>, credentials: Arc<HostCredentials>, raft: Raft) {
    let Some(data_dir) = context.data_dir.clone() else { return };
    let warn = |error: &String| tracing::warn!(error, "cannot read from which servers this one was restored");
    let original = atomic_file::read_json(&data_dir.join(ORIGINAL_FILE)).inspect_err(warn);
    let changes = changes_of(&raft, vec![Table::AgentsAuthority.topic()]);
    let driver = context.driver("looking for other sets of servers").on(changes).every(SLOW).resting(STEADY);
    let mut watch = Watch {
        two_sets: context.cluster.supervisor().job(Code::TwoSetsOfServers),
        on_hold: context.cluster.supervisor().job(Code::RestoreOnHold),
        original: original.ok().flatten().unwrap_or_default(),
        other_servers: BTreeMap::new(),
        has_tag: false,
        announced_server: None,
        context,
        credentials,
        raft,
        data_dir,
    };
    watch.announce_hold().await;
    driver.run(async move || watch.run_round().await).await
}

impl Watch {
    async fn run_round(&mut self) {
        self.other_servers = self.find_other_servers().await.unwrap_or_default();
        let addresses =
            Vec::from_iter(self.other_servers.keys().map(|server| server.ip().to_string())).join(", ");
        self.two_sets.report(&if addresses.is_empty() {
            Ok(())
        } else {
            Err(format!("it answers at {addresses}"))
        });
        self.two_sets.escalate();
        self.credentials.sees_other_set.store(!self.other_servers.is_empty(), Relaxed);
        self.announce_other_set().await;

        // The original has another ID if it was restored in place since the backup.
        let Original { datacenter_id, servers, seen_at } = &mut self.original;
        let is_original = |(server, leader): &(&SocketAddr, &Leader)| {
            servers.contains(server) || Some(**leader) == datacenter_id.map(Leader::Of)
        };
        let found = self
            .other_servers
            .iter()
            .find(is_original)
            .map(|(server, _)| *server)
            .filter(|_| seen_at.is_none());
        *seen_at = found.or(*seen_at);
        self.announce_hold().await;
        if found.is_some() {
            let path = self.data_dir.join(ORIGINAL_FILE);
            let original = self.original.clone();
            if let Ok(Err(error)) = spawn_blocking(move || atomic_file::write_json(&path, &original)).await {
                tracing::warn!(error, "cannot store that the original servers still run");
            }
        }
    }

    /// Returns the servers of other sets that have a leader. `None` if there is no address to ask, or no own leader.
    async fn find_other_servers(&self) -> Option<BTreeMap<SocketAddr, Leader>> {
        let Watch { context, credentials, raft, .. } = self;
        if !context.is_in_primary() {
            return None;
        }
        let mut servers = BTreeSet::from_iter(std::mem::take(&mut *lock(&credentials.other_servers)));
        servers.extend(self.other_servers.keys().chain(&self.original.servers));
        let hosts = if raft.is_leader() { missing(context, &raft.catalog()) } else { Vec::new() };
        if servers.is_empty() && hosts.is_empty() || raft.leader().is_none() {
            return None;
        }
        let search = Search {
            caller: KeylessCaller::of_agent(context, credentials),
            tls: trusting(raft.catalog().agents_authority()?).ok()?,
            server_name: context.cluster.rpc().connector().tls.as_ref()?.server_name(),
            server_port: Some(context.cluster.identity().server_port),
        };
        let peers = Vec::from_iter(raft.servers().iter().map(|server| server.peer.address));
        let harmless = [Leader::Missing, Leader::Of(raft.datacenter_id()?)];
        let found = search.run(servers, hosts, &peers).await;
        Some(found.into_iter().filter(|(_, leader)| !harmless.contains(leader)).collect())
    }

    /// Names one server of another set to the other datacenters.
    async fn announce_other_set(&mut self) {
        let other_server = self.other_servers.keys().next().copied();
        if other_server != self.announced_server
            && let Some(pool) = &self.context.wan_pool
            && pool.set_tag(OTHER_SET_TAG.into(), other_server.map(|server| server.to_string().into())).await
                == Ok(Ok(()))
        {
            self.announced_server = other_server;
        }
    }

    /// Reports whether the restore is on hold, to operators and to the other servers of this set.
    async fn announce_hold(&mut self) {
        let seen_at = self.original.seen_at.filter(|_| !self.data_dir.join(TAKE_OVER_FILE).exists());
        self.on_hold
            .report(&seen_at.map_or(Ok(()), |server| Err(format!("one has answered at {}", server.ip()))));
        self.on_hold.escalate();
        if self.has_tag != seen_at.is_some()
            && self.context.pool.set_tag(HOLD_TAG.into(), seen_at.map(|_| "1".into())).await == Ok(Ok(()))
        {
            self.has_tag = seen_at.is_some();
        }
    }
}
