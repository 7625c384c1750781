//! The state of the link on one server, and the steps that all its requests share.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::{
    clients::Clients,
    messages::{Action, COPY_TIMEOUT, Greeting, Outcome, Request, Response},
};
use crate::{
    handle::setup::Setup,
    leader::{AclReplicationStatus, Term},
    node::identity::Identity,
    requests::router::Router,
    time::clock::unix_nanos,
    tokens::resolver::TokenResolver,
};
use lictor_catalog::{
    Answer, Refusal, Subscribe, Text,
    federation::{FederationWrite, HostChanges, PrimaryRole},
    msgpack,
};
use lictor_io::{
    mutex::lock,
    pace::{RAPID, poll},
    supervisor::Supervisor,
};
use lictor_raft::{Leadership, ProposeError, Raft};
use lictor_rpc::{CallError, Client};

/// Connects this datacenter with the other invited ones, while this server leads.
pub struct Link {
    pub(super) identity: Arc<Identity>,
    pub(super) raft: Raft,
    pub(super) router: Arc<Router>,
    /// Client for the servers of this datacenter.
    pub(super) rpc: Client,
    pub(super) clients: Clients,
    pub(super) tokens: Arc<TokenResolver>,
    pub(super) supervisor: Supervisor,
    pub(super) data_dir: Option<PathBuf>,
    pub(super) progress: Mutex<Progress>,
    /// The datacenter IDs from which `lictor rejoin` has moved this server away.
    abandoned: OnceLock<BTreeSet<Uuid>>,
    /// Held during a move of the role.
    pub(super) moving: tokio::sync::Mutex<()>,
}

/// What this leader knows since its election, or since the last move of the role.
#[derive(Default)]
pub(super) struct Progress {
    /// The period of this leadership in the primary datacenter.
    pub period: Option<Uuid>,
    /// For each secondary datacenter, the time of its last request and the index that it had then.
    pub followers: BTreeMap<Text, (Instant, u64)>,
    /// For each datacenter that follows one which was removed here, the name of that one.
    pub removed_primaries: BTreeMap<Text, Text>,
    pub status: AclReplicationStatus,
    /// Why the last request to the primary datacenter has failed.
    pub error: Option<String>,
    /// The start of the current request, unless it waits for a change.
    pub asked_at: Option<Instant>,
}

/// The contact of a secondary datacenter's leader with the primary one.
pub struct LinkState {
    /// Nanoseconds since 1970. `None` if this leader has had none.
    pub last_contact: Option<u64>,
    pub error: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("datacenter {0}: {1}")]
    Call(Text, CallError),
    #[error("datacenter {0}: {1}")]
    Refused(Text, String),
    #[error("a message between the datacenters is malformed: {0}")]
    Malformed(String),
    #[error(transparent)]
    Write(#[from] ProposeError),
    #[error(transparent)]
    Rejected(#[from] Refusal),
    #[error("an object refers to one that is missing here")]
    Incomplete,
    #[error("cannot save the data of this former primary datacenter before it is replaced: {0}")]
    Backup(String),
}

/// Time after which a write no longer waits for another datacenter, and a link without a response counts as down.
const RESPONSE_WAIT: Duration = Duration::from_secs(3);
/// Time limit for a request without a copy. It is longer than an election.
pub(super) const GREETING_TIMEOUT: Duration = Duration::from_secs(8);

impl Link {
    pub(crate) fn new(
        setup: &Setup,
        raft: Raft,
        router: Arc<Router>,
        tokens: Arc<TokenResolver>,
        data_dir: Option<PathBuf>,
    ) -> Link {
        Link {
            identity: setup.identity.clone(),
            rpc: setup.rpc.clone(),
            clients: Clients::new(setup),
            supervisor: setup.supervisor.clone(),
            progress: Mutex::default(),
            abandoned: OnceLock::new(),
            moving: tokio::sync::Mutex::default(),
            raft,
            router,
            tokens,
            data_dir,
        }
    }

    pub fn state(&self) -> LinkState {
        let progress = lock(&self.progress);
        LinkState { last_contact: progress.status.last_success, error: progress.error.clone() }
    }

    /// Returns whether this leader of a secondary datacenter gets no response from the primary one.
    pub fn is_down(&self) -> bool {
        let progress = lock(&self.progress);
        progress.error.is_some() || progress.asked_at.is_some_and(|start| start.elapsed() >= RESPONSE_WAIT)
    }

    /// Waits a moment until the writes of hosts have reached the primary datacenter, or from there the named one.
    /// Returns `false` if the named one may lack them.
    pub async fn settle(&self, datacenter: &str) -> bool {
        let written = self.raft.catalog().index();
        let version = self.raft.catalog().data_version();
        let is_settled = || {
            let is_sent =
                self.is_down() || self.raft.catalog().outbox().values().all(|row| row.modified > written);
            let is_awaited = self.follower_index(datacenter).is_some_and(|index| index < version.index);
            is_sent && !(is_awaited && self.clients.in_gossip(datacenter).is_some())
        };
        // A host waits only a little longer for the response to its join.
        let _catches_up_later = timeout(RESPONSE_WAIT / 2, poll(RAPID, is_settled)).await;
        !self.is_behind(datacenter, version.index)
    }

    /// Returns whether a linked datacenter has not confirmed the data of this primary one up to an index.
    fn is_behind(&self, datacenter: &str, index: u64) -> bool {
        self.is_primary()
            && *datacenter != *self.identity.datacenter
            && self.raft.catalog().is_linked(datacenter)
            && self.follower_index(datacenter).is_none_or(|confirmed| confirmed < index)
    }

    /// Lets the link try servers of the primary datacenter that an operator has named.
    pub fn name_primary_servers(&self, addresses: Vec<SocketAddr>) {
        self.clients.name_servers(self.tokens.primary_datacenter(), addresses);
    }

    pub fn set_abandoned(&self, ids: BTreeSet<Uuid>) {
        self.abandoned.get_or_init(|| ids);
    }

    pub(super) fn has_abandoned(&self, id: Uuid) -> bool {
        self.abandoned.get().is_some_and(|ids| ids.contains(&id))
    }

    pub(crate) fn replication_status(&self) -> AclReplicationStatus {
        let status = lock(&self.progress).status.clone();
        AclReplicationStatus { source: self.tokens.primary_datacenter(), with_tokens: true, ..status }
    }

    /// Returns the index that a datacenter has copied from this primary one. `None` if it has sent no recent request.
    pub(super) fn follower_index(&self, name: &str) -> Option<u64> {
        let (asked_at, index) = *lock(&self.progress).followers.get(name)?;
        (asked_at.elapsed() < COPY_TIMEOUT).then_some(index)
    }

    pub(super) fn role(&self) -> PrimaryRole {
        let configured =
            || PrimaryRole { name: self.tokens.configured_primary().clone(), ..PrimaryRole::default() };
        self.tokens.moved_role().unwrap_or_else(configured)
    }

    pub(super) fn is_invited(&self) -> bool {
        self.tokens.acls().is_some() && self.rpc.connector().tls.as_ref().is_some_and(|tls| tls.is_invited())
    }

    /// Returns once the current leadership of this server has ended.
    pub(super) async fn leadership_ended(&self) {
        let mut leadership = self.raft.leadership();
        let Leadership::Leads { term } = *leadership.borrow() else { return };
        let _raft_has_stopped = leadership
            .wait_for(|current| !matches!(current, Leadership::Leads { term: same } if *same == term))
            .await;
    }

    pub(super) fn is_primary(&self) -> bool {
        self.role().name == self.identity.datacenter
    }

    /// Returns the names of the other invited datacenters.
    pub(super) fn others(&self) -> BTreeSet<Text> {
        let catalog = self.raft.catalog();
        let names = catalog.invited_servers().map(|server| server.datacenter.clone());
        names.filter(|name| *name != self.identity.datacenter).collect()
    }

    /// Returns whether all servers of a formerly linked datacenter were removed.
    pub(super) fn has_removed(&self, name: &Text) -> bool {
        let catalog = self.raft.catalog();
        catalog.federation().is_some_and(|federation| federation.datacenters.contains_key(name))
            && !catalog.is_linked(name)
    }

    pub(super) fn greeting(&self) -> Greeting {
        let federation = self.raft.catalog().federation().cloned().unwrap_or_default();
        let role = self.role();
        let mut addresses = federation.addresses.clone();
        addresses.retain(|name, _| *name == role.name);
        let own = SocketAddr::new(self.identity.advertise_wan, self.identity.server_port);
        addresses.insert(self.identity.datacenter.clone(), vec![own]);

        let last_contact = self.state().last_contact;
        let mut copied = federation.copied.clone();
        if let Some(copied) = copied.as_mut().filter(|_| !federation.is_waiting) {
            copied.current_at = copied.current_at.max(last_contact.unwrap_or(0));
        }
        Greeting {
            datacenter: self.identity.datacenter.clone(),
            id: self.raft.datacenter_id().unwrap_or_default(),
            is_waiting: federation.is_waiting,
            role,
            addresses,
            copied,
        }
    }

    /// Sends a request to the leader of another datacenter, and stores what its greeting says.
    pub(super) async fn send(
        &self,
        name: &Text,
        action: Action,
        time_limit: Duration,
    ) -> Result<Response, LinkError> {
        let request =
            msgpack::encode(&Request { greeting: self.greeting(), action }).map_err(LinkError::Malformed)?;
        let client = self.clients.get(name, &self.raft.catalog());
        let body = client
            .link(request.into(), None, time_limit)
            .await
            .map_err(|error| LinkError::Call(name.clone(), error))?;
        let response: Response = msgpack::decode(&body).map_err(LinkError::Malformed)?;
        if self.has_abandoned(response.greeting.id) {
            return Err(LinkError::Refused(
                name.clone(),
                "`lictor rejoin` has moved this server away from the servers that respond".into(),
            ));
        }
        self.learn(&response.greeting).await?;
        Ok(response)
    }

    /// Stores a newer role and new addresses. A role that names this datacenter counts only together with the last copy.
    pub(super) async fn learn(&self, greeting: &Greeting) -> Result<(), LinkError> {
        let role = &greeting.role;
        let is_newer = role.epoch > 0 && *role > self.role() && role.name != self.identity.datacenter;
        // The sender may have missed the removal of the datacenter that it follows.
        if is_newer && self.has_removed(&role.name) {
            lock(&self.progress).removed_primaries.insert(greeting.datacenter.clone(), role.name.clone());
            return Ok(());
        }
        lock(&self.progress).removed_primaries.remove(&greeting.datacenter);
        if is_newer {
            self.create_record().await?;
        }
        for (name, addresses) in
            greeting.addresses.iter().filter(|(name, _)| is_newer || **name == greeting.datacenter)
        {
            self.remember(name, addresses.clone()).await?;
        }
        if is_newer {
            self.set_role(role.clone()).await?;
        }
        Ok(())
    }

    /// Stores addresses of another datacenter, if one of them is new.
    pub(super) async fn remember(&self, name: &Text, addresses: Vec<SocketAddr>) -> Result<(), LinkError> {
        let Some(federation) = self.raft.catalog().federation().cloned() else { return Ok(()) };
        let is_stored =
            |address| federation.addresses.get(name).is_some_and(|stored| stored.contains(address));
        if addresses.iter().all(is_stored) {
            return Ok(());
        }
        self.write(FederationWrite::AddAddresses { name: name.clone(), addresses }).await
    }

    /// Merges changes in the primary datacenter. They count only for the hosts of the datacenter that has sent them.
    pub(super) async fn merge(&self, sender: &Text, mut changes: HostChanges) -> Result<(), LinkError> {
        changes.datacenter = sender.clone();
        self.write(FederationWrite::Merge(changes)).await
    }

    pub(super) async fn set_role(&self, role: PrimaryRole) -> Result<(), LinkError> {
        self.write(FederationWrite::SetRole { role, now: now() }).await
    }

    pub(super) async fn create_record(&self) -> Result<(), LinkError> {
        if self.raft.catalog().federation().is_some() {
            return Ok(());
        }
        self.write(FederationWrite::Create { own: self.identity.datacenter.clone(), role: self.role() }).await
    }

    /// Stores the period of this leadership in the primary datacenter, unless the catalog has it.
    pub(super) async fn begin_period(&self) -> Result<(), LinkError> {
        let period = lock(&self.progress).period.ok_or(ProposeError::NoLeader)?;
        if self.raft.catalog().data_version().period == period {
            return Ok(());
        }
        self.create_record().await?;
        self.write(FederationWrite::Begin(period)).await
    }

    pub(super) async fn write(&self, write: FederationWrite) -> Result<(), LinkError> {
        let term = Term::current(&self.raft).ok_or(ProposeError::NoLeader)?;
        match term.propose(write.into()).await??.answer {
            Answer::NotDone => Err(LinkError::Incomplete),
            _ => Ok(()),
        }
    }
}

impl LinkError {
    /// Returns the error for a response that is not the expected one.
    pub(super) fn unexpected(datacenter: &Text, outcome: Outcome) -> LinkError {
        match outcome {
            Outcome::Refused(reason) => LinkError::Refused(datacenter.clone(), reason),
            _ => LinkError::Malformed("the response does not match the request".into()),
        }
    }
}

/// Returns the time in nanoseconds since 1970.
pub(super) fn now() -> u64 {
    unix_nanos().unwrap_or(0)
}
