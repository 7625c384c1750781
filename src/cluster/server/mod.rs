//! State and tasks of a server.
//!
//! - `writes`: writes to the catalog, through the leader
//! - `permitted`: the catalog as other agents and DNS clients receive it
//! - `bootstrap`, `bootstrap_task`: creation of a datacenter by several servers
//! - `departure`, `operator`, `quorum`: changes of the leader and of the Raft configuration
//! - `first_contact`: the pause of a server that may be an old image
//! - `gossip_silence`: the handover and the stale catalog of a leader without gossip
//! - `read_replica`: the warning of a read replica that votes
//! - `share_events`: copies the events about destructive writes between the servers
//! - `sign`, `signing`, `sign_limit`: the certificate authority of the service mesh
//! - `status`, `health`, `reports`, `absences`, `service_roles`, `metrics`: what operators see
//! - `poll`, `survey`, `survey_task`: comparison with the other servers, for clocks and for the streams of proxies

mod absences;
mod bootstrap;
mod bootstrap_task;
mod coordinates;
pub(super) mod departure;
mod doubtful_members;
mod first_contact;
mod gossip_silence;
pub(super) mod health;
mod invited_members;
mod last_contacts;
pub(super) mod metrics;
pub(super) mod operator;
mod permitted;
pub(crate) mod poll;
pub(crate) mod quorum;
mod read_replica;
pub(super) mod reports;
mod service_roles;
mod share_events;
mod sign;
mod sign_limit;
mod signing;
pub(super) mod snapshot;
mod status;
mod survey;
mod survey_task;
mod transport;
pub(crate) mod writes;

use std::{
    collections::BTreeSet,
    io::Read,
    path::Path,
    sync::{Arc, Mutex, OnceLock, atomic::Ordering},
    time::Duration,
};

use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    datacenters::known::Datacenters,
    federation::Link,
    handle::setup::Setup,
    leader::{
        AclReplicationStatus, DataSource, Duties, EntriesTask, ExternalChecks, FromPrimary, MassFailure,
        Member, Suspicion, VotersTask,
    },
    node::identity::Identity,
    replica::{Feed, permitted_catalogs::PermittedCatalogs},
    requests::router::Router,
    servers::{member::ServerAddresses, view::ServerView},
    tokens::resolver::TokenResolver,
};
use crate::restore::{Order, Report};
use bootstrap_task::BootstrapTask;
use coordinates::CoordinateUpdates;
use lictor_catalog::{
    Autopilot, Drains, Key, NodeCoordinate, Subscribe, Text, Topic, View, config_entry::ConfigEntry,
    wait_until,
};
use lictor_gossip::{Members, Pool};
use lictor_io::{
    supervisor::Supervisor,
    task::{SpawnBoxed, spawn_until},
    telemetry::{Metric, ReadSummary},
};
use lictor_raft as raft;
use lictor_raft::{ArchiveForm, Raft, read_archive};
use lictor_rpc as rpc;
use lictor_rpc::{Actor, Failure, Lanes, ServerIdentity};
use metrics::{RowCounter, WriteDurations};
use signing::Signing;
use snapshot::{Archive, SnapshotTasks};
use transport::RaftTransport;

/// An agent that stores the catalog and takes part in Raft.
pub struct Server {
    identity: Arc<Identity>,
    members: watch::Receiver<Members>,
    server_view: ServerView,
    /// Client for requests to the other servers.
    rpc: rpc::Client,
    raft: Raft,
    /// Raft's connections to the other servers.
    pub(super) lanes: Arc<Lanes>,
    pub(super) router: Arc<Router>,
    pub(super) tokens: Arc<TokenResolver>,
    datacenters: Arc<Datacenters>,
    /// Sends changes of the catalog to client agents.
    feed: Feed,
    /// What other agents and DNS clients may read, if there is access control.
    permitted: PermittedCatalogs,
    duties: Duties,
    link: Arc<Link>,
    external_checks: Arc<ExternalChecks>,
    /// Network coordinates of nodes that have not been written to the catalog yet.
    coordinates: CoordinateUpdates,
    /// Held from the check of a write's cost until it is applied.
    cost_check: Arc<tokio::sync::Mutex<()>>,
    snapshots: SnapshotTasks,
    bootstrap: BootstrapTask,
    supervisor: Supervisor,
    /// Instances of this agent that its own DNS responses leave out.
    left_out: watch::Sender<BTreeSet<Key>>,
    /// Is held from the check of a server's removal until its write.
    removals: Arc<tokio::sync::Mutex<()>>,
    /// Empty until this server has left.
    departure: tokio::sync::OnceCell<Result<(), departure::StillNeeded>>,
    absences: Mutex<absences::Absences>,
    role_faults: Mutex<service_roles::FaultStarts>,
    drains: Mutex<Drains>,
    gossip_silence: gossip_silence::GossipSilence,
    last_contacts: Mutex<last_contacts::LastContacts>,
    pub(super) write_durations: WriteDurations,
    row_counter: RowCounter,
    /// Empty while the service mesh is disabled.
    signing: OnceLock<Signing>,
}

/// Settings of a server.
pub struct ServerSettings {
    /// The gossip pool, from which the leader removes dead servers. `None` if there is none.
    pub pool: Option<Pool>,
    pub raft: raft::Settings,
    /// When a server doubts that failed members are really gone.
    pub mass_failure: MassFailure,
    pub suspicion: Suspicion,
    /// How long network coordinates are collected before they are written together.
    pub coordinate_interval: Duration,
}

impl Server {
    /// Returns the permits to enter maintenance mode that this server has given as the leader.
    pub fn drains(&self) -> &Mutex<Drains> {
        &self.drains
    }

    /// Opens the Raft log. Also returns the task of Raft, which ends after `setup.stop`.
    pub(super) async fn open(
        setup: &Setup,
        settings: ServerSettings,
    ) -> Result<(Arc<Server>, JoinHandle<()>), String> {
        let Setup { identity, members, rpc, datacenters, acls, stop, .. } = setup;
        let addresses = Arc::new(ServerAddresses::new(members.clone(), identity.datacenter.clone()));
        let lanes = Arc::new(Lanes::new(rpc.connector().clone()));
        let transport = RaftTransport { lanes: lanes.clone(), addresses: addresses.clone() };
        let data_dir = settings.raft.folder.as_deref().and_then(Path::parent).map(Path::to_owned);
        let has_booted = settings.raft.has_elections
            && settings.raft.folder.as_deref().is_some_and(first_contact::has_booted);
        let (raft, task) = Raft::open(settings.raft, Arc::new(transport), stop.clone()).await?;
        if let Some(version) = lictor_io::host::simulated_command_version() {
            raft.set_command_version(version);
        }
        setup.supervisor.include(raft.supervisor());
        let voters = VotersTask {
            node_id: identity.node_id,
            datacenter: identity.datacenter.clone(),
            rpc: rpc.clone(),
            pool: settings.pool,
            poll: poll::Poll::default(),
            health: Arc::default(),
            reports: Arc::default(),
            expected: identity.bootstrap_expect,
            configured: Arc::default(),
        };
        let own = Member::from(&**identity);
        let mut duties = Duties::new(own, settings.mass_failure, settings.suspicion, voters, acls.clone());
        duties.supervisor = setup.supervisor.clone();
        let external_checks = Arc::new(ExternalChecks::new(
            raft.clone(),
            rpc.clone(),
            identity.datacenter.clone(),
            members.clone(),
        ));
        duties.external_checks = Some(external_checks.clone());
        let secondary = acls.as_ref().filter(|acls| acls.primary_datacenter != identity.datacenter);
        duties.from_primary = secondary.map(|acls| {
            let (source, with_tokens) = (acls.primary_datacenter.clone(), acls.replicates_tokens);
            FromPrimary::new(source, with_tokens, datacenters.clone(), setup.tokens.clone())
        });
        let feed = Feed::new(Arc::new(raft.clone()), datacenters.names().clone());
        let router = Arc::new(Router::new(raft.clone(), addresses, rpc.leader_wait()));
        if has_booted {
            router.pause_alone_once(first_contact::BOOT_WAIT);
        }
        let tokens = TokenResolver::new(setup, Arc::new(raft.clone()), Some(router.clone()));
        duties.tokens = Some(tokens.clone());
        let server = Server {
            identity: identity.clone(),
            members: members.clone(),
            server_view: ServerView::new(members.clone()),
            rpc: rpc.clone(),
            link: Arc::new(Link::new(setup, raft.clone(), router.clone(), tokens.clone(), data_dir)),
            tokens,
            datacenters: datacenters.clone(),
            permitted: PermittedCatalogs::new(raft.clone(), feed.clone(), stop.clone()),
            coordinates: CoordinateUpdates::new(settings.coordinate_interval),
            cost_check: Arc::default(),
            snapshots: SnapshotTasks::default(),
            bootstrap: BootstrapTask::new(setup, raft.clone()),
            supervisor: setup.supervisor.clone(),
            left_out: watch::Sender::default(),
            departure: tokio::sync::OnceCell::new(),
            removals: Arc::default(),
            absences: Mutex::default(),
            role_faults: Mutex::default(),
            drains: Mutex::default(),
            last_contacts: Mutex::default(),
            write_durations: WriteDurations::default(),
            row_counter: RowCounter::default(),
            gossip_silence: Default::default(),
            signing: OnceLock::new(),
            raft,
            lanes,
            router,
            feed,
            duties,
            external_checks,
        };
        Ok((Arc::new(server), task))
    }

    /// Starts the tasks of this server. They set `ready` while there is a leader.
    pub(super) fn start(
        self: &Arc<Self>,
        ready: watch::Sender<bool>,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        tasks.spawn_boxed(self.feed.clone().run(stop.clone()));
        let (raft, leadership, mut members) =
            (self.raft.clone(), self.raft.leadership(), self.members.clone());
        if self.rpc.connector().tls.as_ref().is_some_and(|tls| tls.is_invited()) {
            // The first value must be filtered, too: a sole server may become the leader before the task below has run.
            let current = members.borrow().clone();
            let counted = watch::Sender::new(self.counted_members(current, &mut Default::default()).0);
            members = counted.subscribe();
            spawn_until(tasks, stop, self.clone().follow_invited_members(counted));
            spawn_until(tasks, stop, self.clone().follow_absences());
            spawn_until(tasks, stop, self.link.clone().run());
        }
        tasks.spawn_boxed(self.duties.clone().run(raft, leadership, members, ready, stop.clone()));
        tasks.spawn_boxed(self.clone().join_datacenter(stop.clone()));
        spawn_until(tasks, stop, self.clone().compare_with_others());
        spawn_until(tasks, stop, self.clone().watch_gossip());
        spawn_until(tasks, stop, self.clone().follow_service_roles());
        spawn_until(tasks, stop, self.clone().share_events());
        spawn_until(tasks, stop, self.clone().identify());
        spawn_until(tasks, stop, self.clone().watch_first_contact());
    }

    /// Creates a datacenter with other servers, or waits until a leader adds this server. After an error, the task ends
    /// before `stop`, and so does the agent.
    async fn join_datacenter(self: Arc<Self>, stop: CancellationToken) {
        match stop.run_until_cancelled(self.bootstrap.clone().run()).await {
            Some(Err(error)) => tracing::error!(error, "this server cannot take part in a datacenter"),
            _ => stop.cancelled().await,
        }
    }

    /// Adds the ID of the datacenter to the requests of this server as soon as the catalog contains it.
    async fn identify(self: Arc<Self>) {
        let datacenter_id = self.wait_for_datacenter_id().await;
        self.rpc.set_identity(ServerIdentity { datacenter_id, node: self.identity.node_name.clone() });
    }

    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the proxies without an agent that have a stream to this server.
    pub fn proxy_streams(&self) -> &super::mesh::proxy_streams::ProxyStreams {
        &self.duties.stream_checks.own
    }

    /// Returns the part that this server has in the checks of hosts without an agent.
    pub fn external_checks(&self) -> &ExternalChecks {
        &self.external_checks
    }

    pub fn link(&self) -> &Link {
        &self.link
    }

    pub fn datacenters(&self) -> &Datacenters {
        &self.datacenters
    }

    /// Waits until this server belongs to a datacenter, and returns the ID of the datacenter.
    pub async fn wait_for_datacenter_id(&self) -> Uuid {
        wait_until(&self.raft, vec![Topic::DatacenterId], |catalog| catalog.datacenter_id()).await
    }

    /// Sets whether this server still tries to contact the agents in `retry_join` for the first time. Meanwhile, it
    /// creates no datacenter.
    pub fn set_joining(&self, is_joining: bool) {
        self.bootstrap.is_joining.send_replace(is_joining);
    }

    /// Returns the numbers of expected and of living servers, while too few are present to create the datacenter.
    pub fn missing_servers(&self) -> Option<(usize, usize)> {
        self.bootstrap.missing_servers()
    }

    /// Answers a server that wants to create a datacenter with this one.
    pub fn follow(&self, request: &rpc::FollowRequest) -> rpc::FollowResponse {
        self.bootstrap.follow(request)
    }

    /// Returns whether this server has a leader and lacks its writes, for example because its disk is full.
    pub fn lags_behind_leader(&self) -> bool {
        self.raft.leader().is_some() && !self.raft.fresh().load(Ordering::Acquire)
    }

    /// Sets the settings of autopilot that this server stores as the leader, unless the datacenter has some.
    pub fn configure_autopilot(&self, autopilot: Autopilot) {
        self.duties.voters.configured.get_or_init(|| autopilot);
    }

    /// Lets this server write these config entries as the leader, or copy those of the primary datacenter.
    pub(super) fn enable_entries(&self, entries: &[ConfigEntry]) {
        let own = &self.identity.datacenter;
        let primary = self.tokens.configured_primary().clone();
        self.duties.entries.get_or_init(|| match primary == *own {
            true => EntriesTask::Bootstrap { datacenter: primary, entries: entries.into() },
            false => {
                let (datacenters, tokens) = (self.datacenters.clone(), self.tokens.agent_tokens().clone());
                EntriesTask::Copy(FromPrimary::new(primary, false, datacenters, tokens))
            }
        });
    }

    /// Returns how this server copies the ACLs of the primary datacenter. `None` if it does not.
    pub fn acl_replication(&self) -> Option<AclReplicationStatus> {
        match self.duties.data_source(&self.raft.catalog()) {
            DataSource::Configured => self.duties.from_primary.as_ref().map(FromPrimary::status),
            DataSource::Link(_) => Some(self.link.replication_status()),
            DataSource::Promoted => None,
        }
    }

    pub(super) fn update_coordinate(&self, coordinate: NodeCoordinate) {
        self.coordinates.put(coordinate);
    }

    /// Restarts the TTL of a session, because its client renewed it.
    ///
    /// # Errors
    /// If this server does not lead. The leader has the timers of all sessions.
    pub fn renew_session(&self, id: Uuid) -> Result<(), Failure> {
        if !self.raft.may_read() {
            return Err(Failure::NoLeader);
        }
        self.duties.expiry.renew(id);
        Ok(())
    }

    /// Returns the names of unreachable members that still count as present, because many members became unreachable at
    /// once.
    pub fn unconfirmed(&self) -> Vec<Text> {
        self.duties.member_sync.unconfirmed()
    }

    /// Confirms that unreachable members have failed: the given one, or all of them. Returns how many were
    /// confirmed.
    pub fn confirm_failed(&self, node: Option<&str>) -> usize {
        let confirmed = self.duties.member_sync.confirm(node);
        tracing::warn!(members = confirmed, "an operator confirmed that these members have failed");
        confirmed
    }

    /// Returns an archive of the current catalog in this form.
    pub fn save(&self, form: ArchiveForm) -> Result<Archive, Failure> {
        self.snapshots.save(&self.raft, form)
    }

    /// Replaces the catalog with the one in an archive. If this fails, nothing changes. The archive ends when `pieces`
    /// is closed. Its uncompressed size is limited to `bytes_max`.
    pub async fn restore(&self, pieces: snapshot::Pieces, bytes_max: u64) -> Result<(), Failure> {
        let read =
            move |from: &mut dyn Read| read_archive(from, bytes_max).map_err(|error| error.to_string());
        self.restore_with(pieces, Box::new(read)).await
    }

    /// Works like [`Server::restore`] for an archive that `read` decodes.
    pub async fn restore_with(
        &self,
        pieces: snapshot::Pieces,
        read: snapshot::ReadArchive,
    ) -> Result<(), Failure> {
        self.snapshots.restore(&self.raft, pieces, read, None, || {}).await.map(drop)
    }

    /// Restores an archive for an operator. In a running datacenter, members, sessions and locks stay.
    pub async fn restore_as_ordered(
        &self,
        pieces: snapshot::Pieces,
        read: snapshot::ReadArchive,
        order: Order,
        actor: Actor,
    ) -> Result<Option<Report>, Failure> {
        let events = self.write_events().clone();
        self.snapshots
            .restore(&self.raft, pieces, read, Some(order), move || events.record_restore(&actor))
            .await
    }

    /// Returns the number of the last snapshot that this process has restored, or 0. That is the number of a scheduled backup, or
    /// else the time of the snapshot in milliseconds since 1970.
    pub fn restored_number(&self) -> watch::Receiver<u64> {
        self.snapshots.restored_number.subscribe()
    }

    /// Stops accepting snapshots, and waits for those that are being saved or restored.
    pub async fn finish_snapshots(&self) {
        self.snapshots.finish().await;
    }

    /// Returns the health of each service in `view`. Client agents have no such metrics, because hundreds of them would
    /// repeat what the servers publish.
    pub fn service_metrics(&self, view: &View) -> Vec<Metric> {
        metrics::services(view, &self.identity.datacenter)
    }

    pub(super) fn metrics(&self, read: ReadSummary) -> Vec<Metric> {
        let mut metrics = metrics::raft(&self.raft, read);
        metrics.extend(self.row_counter.count(&self.raft.catalog()).metrics(&self.identity.datacenter));
        metrics.extend(metrics::authority(&self.raft.catalog(), lictor_io::clock::utc().timestamp()));
        metrics.push(metrics::unconfirmed(self.unconfirmed().len()));
        metrics.extend(self.health_summary().metrics());
        metrics.extend(self.feed.metrics());
        metrics
    }
}
