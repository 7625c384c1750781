//! Membership of a server in the gossip pool of all datacenters. Through it, servers find those of the other
//! datacenters. Each server also adds the other servers of its own datacenter, so that one join connects two
//! datacenters.

use std::{
    collections::{BTreeMap, HashMap},
    fs,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    join::{join_again, join_until_success},
    membership::{self, MemberCounters},
    two_primaries,
};
use lictor_admission::{
    decide::remove::{removed_datacenters, removed_server_names},
    host::HostCredentials,
};
use lictor_catalog::{Catalog, Coordinate, Subscribe, Table, Text, Topic, Watcher, fold, wait_until};
use lictor_cluster::{Cluster, Datacenters, Identity, RemoteServer, ServerView, problems::Code};
use lictor_config::agent::{PoolSettings, Settings};
use lictor_gossip::{DATACENTER_ID, EndReason, Kind, Member, Members, Pool, StartError, Status};
use lictor_io::{backoff::Backoff, shortage::is_shortage, supervisor::Job};
use lictor_raft::Raft;
use lictor_rpc as rpc;

/// This server as a member of the pool.
pub struct Wan {
    identity: Arc<Identity>,
    /// Name in the pool, such as `oak.north`.
    pub name: Text,
    pub address: SocketAddr,
    pub pool: Pool,
    pub counters: MemberCounters,
    /// See [`HostCredentials::may_join`]. `None` unless this server was invited.
    may_join: Option<CancellationToken>,
    /// Whether the service mesh is enabled, and `primary_datacenter` is set.
    has_mesh_primary: bool,
}

/// A running pool and its task.
type Started = (Arc<Wan>, JoinHandle<EndReason>);

/// Maximum number of servers in all datacenters. Further joins are rejected.
const MEMBERS_MAX: usize = 4096;
/// Interval at which the distances to the other datacenters are computed again.
const DISTANCE_INTERVAL: Duration = Duration::from_secs(30);
/// Least time between two searches for removed datacenters. Each reads all removed hosts.
const REMOVAL_PAUSE: Duration = Duration::from_millis(200);
/// Pauses between attempts to add the other servers of this datacenter.
const ADD_RETRY: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(60));
/// Longest pause between two attempts while other datacenters are known, so that the problem ends soon after a repair.
const NEEDED_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Starts gossip with this server as the only member. Returns `None` on a client agent, and if this gossip is disabled.
/// `datacenter_id` is the ID of this server's datacenter, if it is known already.
///
/// # Errors
/// Returns an error if `retry_join_wan` is set and the address cannot be bound, or if a file cannot be read.
pub fn start(
    identity: Arc<Identity>,
    Settings { wan_pool, encryption, reloadable, mesh, .. }: &Settings,
    data_dir: Option<&Path>,
    datacenter_id: Option<Uuid>,
    credentials: Option<&HostCredentials>,
    stop: CancellationToken,
) -> Result<Option<Started>, String> {
    let Some(port) = identity.serf_wan_port.filter(|_| identity.server) else { return Ok(None) };
    let name = self::name(&identity.node_name, &identity.datacenter);
    let address = SocketAddr::from((identity.advertise_wan, port));
    let has_joins = !wan_pool.joining.addresses.is_empty();
    let mut settings =
        membership::lan_settings(wan_pool, &identity, reloadable.http.coordinates, encryption.clone());
    let node = &mut settings.node;
    (node.kind, node.name, node.advertise, node.members_max) =
        (Kind::Wan, name.clone(), address, MEMBERS_MAX);
    node.tags.remove("wan_join_port");
    node.tags.extend(datacenter_id.map(|id| (DATACENTER_ID.into(), id.to_string().into())));
    let keyring = encryption.keyring.as_ref().map(|path| path.with_file_name("remote.keyring"));
    let journal = data_dir.map(|folder| folder.join("serf/remote.snapshot"));
    if let (Some(own), Some(wan), Some(false)) =
        (&encryption.keyring, &keyring, journal.as_ref().map(|file| file.exists()))
    {
        // Before this pool existed, `lictor keyring` changed its keys on one server only. The keys of the datacenter
        // are the same on all servers, so they are used at the first start.
        if own.exists() {
            fs::copy(own, wan).map_err(|error| format!("cannot create {}: {error}", wan.display()))?;
        }
    }
    settings.bind.set_port(port);
    (settings.encryption.keyring, settings.journal) = (keyring, journal);
    let flags =
        "-serf-wan-bind or -serf-wan-port, or disable the gossip between datacenters with -serf-wan-port=-1";
    let (pool, task) =
        match Pool::start(settings, credentials.and_then(|credentials| credentials.control(Kind::Wan)), stop)
        {
            // Earlier versions did not use this port, so several servers on one host may have the same.
            Err(StartError::Bind(refusal)) if !has_joins && !is_shortage(&refusal.error) => {
                let error = membership::explain_start_error(&refusal.into(), flags);
                tracing::warn!(error, "this server runs without the gossip between datacenters");
                return Ok(None);
            }
            started => started.map_err(|error| membership::explain_start_error(&error, flags))?,
        };
    let may_join = credentials.map(|credentials| credentials.may_join.clone());
    let has_mesh_primary = mesh.is_enabled && !mesh.primary_datacenter.is_empty();
    let wan = Wan {
        identity,
        name,
        address,
        pool,
        counters: MemberCounters::default(),
        may_join,
        has_mesh_primary,
    };
    Ok(Some((Arc::new(wan), task)))
}

/// Joins other datacenters, and publishes which servers they have, until `stop`. Cancels `join_failed` if this server
/// found no other datacenter and gave up.
pub async fn run(
    wan: Arc<Wan>,
    cluster: Arc<Cluster>,
    settings: PoolSettings,
    join_failed: CancellationToken,
    task: JoinHandle<EndReason>,
    stop: CancellationToken,
) {
    let rest = async {
        let Some(server) = cluster.server() else { return };
        // Other servers reject this one until its tags contain the ID of its datacenter.
        wan.announce_datacenter(server.wait_for_datacenter_id().await).await;
        if let Some(may_join) = &wan.may_join {
            may_join.cancelled().await;
        }
        let join_configured = async {
            let job = cluster.supervisor().job(Code::WanNotJoined);
            tokio::select! {
                biased;
                () = wait_for_removed_primary(server.raft(), cluster.token_resolver().configured_primary()) => {
                    server.datacenters().set_joining(false);
                }
                () = wan.join(&settings, server.datacenters(), job, &join_failed, &stop) => {}
            }
        };
        tokio::join!(
            join_configured,
            wan.join_linked(server.raft()),
            two_primaries::watch(wan.pool.clone(), wan.has_mesh_primary, cluster.clone()),
            wan.add_own_servers(
                cluster.members(),
                server.datacenters(),
                &settings,
                cluster.supervisor().job(Code::WanServerNotAdded)
            ),
            wan.follow_datacenters(server.datacenters(), server.raft()),
            membership::log_changes(&wan.pool, &wan.name, &wan.counters, None, || {}),
        );
        // After this server has left the pool, the agent continues until `stop`.
        std::future::pending::<()>().await
    };
    tokio::join!(stop.run_until_cancelled(rest), membership::log_end(task, "WAN"));
}

impl Wan {
    /// Adds the ID of the datacenter to the tags of this server.
    async fn announce_datacenter(&self, datacenter_id: Uuid) {
        if let Ok(Err(error)) =
            self.pool.set_tag(DATACENTER_ID.into(), Some(datacenter_id.to_string().into())).await
        {
            tracing::error!(%error, "this server cannot connect to other datacenters");
        }
    }

    /// Leaves the pool and waits until other members know.
    pub async fn leave(&self) {
        if timeout(membership::LEAVE_TIMEOUT, self.pool.leave()).await.is_err() {
            tracing::warn!("the servers of other datacenters may not know that this server left");
        }
    }

    /// Joins the configured addresses. Until another datacenter is reached, those that fail are reported to `job`.
    async fn join(
        &self,
        settings: &PoolSettings,
        datacenters: &Datacenters,
        job: Job,
        join_failed: &CancellationToken,
        stop: &CancellationToken,
    ) {
        let joining = &settings.joining;
        if joining.addresses.is_empty() {
            return;
        }
        let report = |error: &str| match error.is_empty() || !datacenters.is_joining() {
            true => job.succeeded(),
            false => job.failed(error),
        };
        let join = async {
            report("no address has accepted a join");
            if join_until_success(joining, &self.pool, "WAN", self.address, stop, || {}).await.is_err() {
                tracing::error!(error = "agent: max join WAN retry exhausted, exiting", "Retry join failed");
                return join_failed.cancel();
            }
            // Each address may belong to another datacenter, so one living member is not enough.
            join_again(joining, &self.pool, "WAN", self.address, || true, report).await;
        };
        // The other datacenter may also join this one.
        let reached = async {
            let mut changes = datacenters.changes();
            while datacenters.is_joining() && changes.changed().await.is_ok() {}
            job.succeeded();
        };
        tokio::join!(join, reached);
    }

    /// Joins the linked datacenters that gossip has forgotten. After a move of the primary role, `retry_join_wan` may
    /// name none of them. Never returns.
    async fn join_linked(&self, raft: &Raft) {
        wait_until(raft, federation_topics(), |catalog| has_moved(&catalog).then_some(())).await;
        loop {
            sleep(NEEDED_PAUSE_MAX).await;
            let members = self.pool.members().borrow().clone();
            let addresses = forgotten_servers(&raft.catalog(), &members, self.address.port());
            if !addresses.is_empty() {
                // The leader reports a datacenter that stays missing.
                self.pool.join(addresses).await;
            }
        }
    }

    /// Adds the other servers of this datacenter to the pool whenever one of them is missing, and removes those that left.
    async fn add_own_servers(
        &self,
        mut own: watch::Receiver<Members>,
        datacenters: &Datacenters,
        settings: &PoolSettings,
        job: Job,
    ) {
        let mut all = self.pool.members();
        let (mut retries, mut has_warned) = (0, false);
        let servers = ServerView::new(own.clone());
        loop {
            own.mark_unchanged();
            self.remove_left_servers(&servers.get()).await;
            let missing = missing_servers(&servers.get(), &all.borrow_and_update(), &self.identity);
            if missing.is_empty() {
                retries = 0;
                job.succeeded();
                // The other servers know all datacenters, and there are no others to join.
                if settings.joining.addresses.is_empty() {
                    datacenters.set_joining(false);
                }
                tokio::select! {
                    changed = own.changed() => if changed.is_err() { return },
                    changed = all.changed() => if changed.is_err() { return },
                }
                continue;
            }
            let (outcomes, pause) = (self.pool.join(missing).await, ADD_RETRY.pause(retries));
            // A single datacenter does not need this pool.
            let is_needed = !datacenters.by_distance().is_empty();
            let failure = outcomes
                .iter()
                .find_map(|(address, outcome)| Some(format!("{address}: {}", outcome.as_ref().err()?)));
            job.report(&failure.filter(|_| is_needed).map_or(Ok(()), Err));
            // Servers reject this for a while after their start.
            if pause == ADD_RETRY.max && !has_warned {
                for (address, outcome) in outcomes {
                    if let Err(error) = outcome {
                        has_warned = true;
                        tracing::warn!(%address, error, "cannot add a server of this datacenter to the WAN pool, will retry: other datacenters may not find it");
                    }
                }
            }
            sleep(if is_needed { pause.min(NEEDED_PAUSE_MAX) } else { pause }).await;
            retries += 1;
        }
    }

    /// Marks a server as left in this pool if it has failed here and has left the LAN pool, as a replaced server has.
    async fn remove_left_servers(&self, own: &Members) {
        let all = self.pool.members().borrow().clone();
        for server in own.values().filter(|server| server.status == Status::Left) {
            let name = name(&server.name, &self.identity.datacenter);
            if all.get(&*fold(&name)).is_some_and(|member| member.status == Status::Failed) {
                let _may_be_gone = self.pool.force_leave(&name, false).await;
            }
        }
    }

    /// Marks the removed servers of other datacenters as left once they have failed. Until then, the pool refuses a new
    /// datacenter with that name.
    async fn remove_stopped_servers(&self, members: &Members, raft: &Raft) {
        let removed = removed_server_names(&raft.catalog());
        for (datacenter, node) in removed.into_iter().filter(|(name, _)| *name != self.identity.datacenter) {
            let name = name(&node, &datacenter);
            if members.get(&*fold(&name)).is_some_and(|member| member.status == Status::Failed) {
                let _may_be_gone = self.pool.force_leave(&name, false).await;
            }
        }
    }

    /// Publishes the servers of the other datacenters, and how far away they are. Removed datacenters are left out.
    async fn follow_datacenters(&self, datacenters: &Datacenters, raft: &Raft) {
        let mut members = self.pool.members();
        let mut tokens = Watcher::new(raft, vec![Table::AclTokens.topic()]);
        loop {
            let known = members.borrow_and_update().clone();
            let coordinates = self.pool.all_coordinates().await.into_iter().collect();
            let mut servers = other_servers(&known, &coordinates, &self.name, &self.identity.datacenter);
            let removed = removed_datacenters(&raft.catalog());
            servers.retain(|server| !removed.contains(&server.datacenter));
            datacenters.update(&servers, &datacenter_ids(&known));
            self.remove_stopped_servers(&known, raft).await;
            let removal = async {
                while removed_datacenters(&raft.catalog()) == removed {
                    tokens.changed().await;
                    sleep(REMOVAL_PAUSE).await;
                }
            };
            tokio::select! {
                // If gossip has ended, the known servers stay.
                changed = timeout(DISTANCE_INTERVAL, members.changed()) => if let Ok(Err(_)) = changed { return },
                () = removal => {}
            }
        }
    }
}

/// Returns the name of a server in the pool.
pub fn name(node: &str, datacenter: &str) -> Text {
    format!("{node}.{datacenter}").into()
}

fn federation_topics() -> Vec<Topic> {
    vec![Table::Federation.topic(), Table::AclTokens.topic()]
}

/// Returns whether the primary role has ever moved.
fn has_moved(catalog: &Catalog) -> bool {
    catalog.federation().is_some_and(|federation| federation.role.epoch > 0)
}

/// Waits until the datacenter that `lictor init` has written into `retry_join_wan` has lost the role and was removed.
async fn wait_for_removed_primary(raft: &Raft, configured: &Text) {
    let is_removed = |catalog: &Catalog| {
        has_moved(catalog) && catalog.invited_servers().all(|host| host.datacenter != *configured)
    };
    wait_until(raft, federation_topics(), |catalog| is_removed(&catalog).then_some(())).await;
}

/// Returns the gossip addresses of the linked datacenters that have no member in the pool.
fn forgotten_servers(catalog: &Catalog, members: &Members, port: u16) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for (name, stored) in catalog.federation().into_iter().flat_map(|federation| &federation.addresses) {
        if members.values().all(|member| member.tag("dc") != Some(name)) && catalog.is_linked(name) {
            addresses.extend(stored.iter().map(|address| SocketAddr::new(address.ip(), port)));
        }
    }
    addresses
}

/// Returns the gossip addresses of the servers that are in the pool of this datacenter (`own`), but not in that of all
/// datacenters.
fn missing_servers(own: &Members, all: &Members, identity: &Identity) -> Vec<SocketAddr> {
    let is_missing = |name: &str| {
        let name = self::name(name, &identity.datacenter);
        all.get(&*fold(&name)).is_none_or(|member| !member.status.is_present())
    };
    let address = |member: &Arc<Member>| {
        let is_server = member.status == Status::Alive && member.is_server();
        let port = member.tag("wan_join_port")?.parse().ok()?;
        (is_server && is_missing(&member.name)).then_some((member.address.ip(), port).into())
    };
    own.values().filter_map(address).collect()
}

/// Returns the servers of the other datacenters. `coordinates` contains those of this server, with the name `own`.
fn other_servers(
    members: &Members,
    coordinates: &HashMap<Text, Coordinate>,
    own: &Text,
    own_datacenter: &str,
) -> Vec<RemoteServer> {
    let server = |member: &Arc<Member>| {
        let (datacenter, address) = (member.tag("dc")?, member.rpc_address()?);
        if **datacenter == *own_datacenter || member.status == Status::Left {
            return None;
        }
        let distance = || Some(coordinates.get(own)?.distance(coordinates.get(&member.name)?));
        let round_trip = distance().and_then(|secs| Duration::try_from_secs_f64(secs).ok());
        Some(RemoteServer {
            datacenter: datacenter.clone(),
            address: rpc::Address { name: member.name.clone(), address },
            is_alive: member.status.is_present(),
            round_trip,
        })
    };
    members.values().filter_map(server).collect()
}

/// Returns the ID of each datacenter, with a server that has it. While the servers of a datacenter are replaced, the
/// pool has two IDs. The ID of the most recently started living server is then used.
fn datacenter_ids(members: &Members) -> BTreeMap<Text, rpc::ServerIdentity> {
    let mut servers = Vec::from_iter(members.values().filter(|member| member.status != Status::Left));
    servers.sort_by_key(|member| (member.status.is_present(), member.generation));
    let identity = |member: &Arc<Member>| {
        let datacenter_id = member.tag(DATACENTER_ID)?.parse().ok()?;
        Some((member.tag("dc")?.clone(), rpc::ServerIdentity { datacenter_id, node: member.name.clone() }))
    };
    let mut ids = BTreeMap::new();
    ids.extend(servers.into_iter().filter_map(identity));
    ids
}
