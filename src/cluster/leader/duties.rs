//! Starts the duties of the leader when this server begins to lead, and stops them when its leadership ends.

use std::{
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};

use tokio::{
    sync::{oneshot, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    authority::AuthorityTask,
    config_entries::EntriesTask,
    expiry_task::ExpiryTask,
    external::ExternalChecks,
    from_primary::{CopyState, FromPrimary},
    mass_failure::MassFailure,
    member::Member,
    member_reconciler::Suspicion,
    member_sync::MemberSync,
    reported_failures::write_reports,
    restore::give_up,
    stream_checks_task::StreamChecksTask,
    term::Term,
    tokens::{delete_expired_tokens, prepare_acls},
    virtual_range::store_virtual_range,
    voters_task::VotersTask,
};
use crate::{
    mesh::proxy_streams::ProxyStreams,
    time::agreed_date::AgreedDate,
    tokens::{acls::AclSettings, resolver::TokenResolver},
    write_events::WriteEvents,
};
use lictor_catalog::{ANONYMOUS, Catalog, Subscribe, Text, VirtualRange};
use lictor_gossip::Members;
use lictor_io::{
    pace::{RAPID, poll},
    supervisor::Supervisor,
    task::{SpawnBoxed, spawn_until},
};
use lictor_raft::{Leadership, Raft};

/// Tasks that run only while this server leads. Clones share the same state, which is empty under another leader.
#[derive(Clone)]
pub struct Duties {
    pub date: AgreedDate,
    pub write_events: WriteEvents,
    pub member_sync: MemberSync,
    pub expiry: ExpiryTask,
    pub voters: VotersTask,
    pub stream_checks: StreamChecksTask,
    /// Runs the checks of hosts without an agent.
    pub external_checks: Option<Arc<ExternalChecks>>,
    /// Settings of access control. `None` if it is disabled.
    acls: Option<AclSettings>,
    /// Copies the ACLs of the primary datacenter. `None` in that datacenter, and if access control is disabled.
    pub from_primary: Option<FromPrimary>,
    /// Maintains the certificate authority. Empty while the service mesh is disabled.
    pub authority: Arc<OnceLock<AuthorityTask>>,
    /// The configured range of the virtual addresses, if there is one. Empty while the service mesh is disabled.
    pub virtual_range: Arc<OnceLock<Option<VirtualRange>>>,
    /// Writes or copies config entries. Empty while the service mesh is disabled.
    pub entries: Arc<OnceLock<EntriesTask>>,
    /// Knows which datacenter is the primary one. Without it, the configuration decides.
    pub tokens: Option<Arc<TokenResolver>>,
    pub supervisor: Supervisor,
}

/// Where the global data of this datacenter comes from.
#[derive(Clone, PartialEq)]
pub enum DataSource {
    /// It is the configured primary datacenter, or copies from that one with [`FromPrimary`].
    Configured,
    /// The link copies it from this datacenter.
    Link(Text),
    /// An operator has made this datacenter the primary one.
    Promoted,
}

/// Role of this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    NoLeader,
    Follower,
    Leader { term: u64 },
}

/// How long a new datacenter waits for its first ACL token before it counts as ready.
const ACLS_WAIT: Duration = Duration::from_secs(5);
/// How long a new datacenter waits for its certificate authority before it counts as ready.
const AUTHORITY_WAIT: Duration = Duration::from_secs(2);
/// How long a new leader waits for the config entries of its configuration before it counts as ready.
const ENTRIES_WAIT: Duration = Duration::from_secs(2);

impl From<&Leadership> for Role {
    fn from(leadership: &Leadership) -> Role {
        match *leadership {
            Leadership::None => Role::NoLeader,
            Leadership::Follows { .. } => Role::Follower,
            Leadership::Leads { term } => Role::Leader { term },
        }
    }
}

impl Duties {
    pub fn new(
        own: Member,
        mass_failure: MassFailure,
        suspicion: Suspicion,
        voters: VotersTask,
        acls: Option<AclSettings>,
    ) -> Duties {
        let member_sync =
            MemberSync::new(own, mass_failure, suspicion, voters.pool.clone(), voters.poll.clone());
        let (node_id, datacenter, rpc) = (voters.node_id, voters.datacenter.clone(), voters.rpc.clone());
        Duties {
            member_sync,
            stream_checks: StreamChecksTask { node_id, datacenter, rpc, own: ProxyStreams::default() },
            external_checks: None,
            expiry: ExpiryTask::default(),
            voters,
            acls,
            from_primary: None,
            date: AgreedDate::default(),
            write_events: WriteEvents::default(),
            authority: Arc::default(),
            virtual_range: Arc::default(),
            entries: Arc::default(),
            tokens: None,
            supervisor: Supervisor::default(),
        }
    }

    /// Runs the duties during each leadership of this server, until `stop`. Sets `ready` while there is a leader: on
    /// the leader once it has registered itself, and on other servers once they have caught up with it.
    pub async fn run(
        self,
        raft: Raft,
        mut leadership: watch::Receiver<Leadership>,
        members: watch::Receiver<Members>,
        ready: watch::Sender<bool>,
        stop: CancellationToken,
    ) {
        while !stop.is_cancelled() {
            let role = Role::from(&*leadership.borrow_and_update());
            ready.send_replace(false);
            let ended = stop.child_token();
            let duties = async {
                match role {
                    Role::NoLeader => {}
                    Role::Follower => {
                        if ended.run_until_cancelled(caught_up(&raft)).await.is_some() {
                            ready.send_replace(true);
                        }
                    }
                    Role::Leader { term } => {
                        let term = Term::new(raft.clone(), term, self.supervisor.clone())
                            .with_date(self.date.clone())
                            .with_events(self.write_events.clone());
                        self.lead(&raft, &term, &members, &ready, &ended).await;
                    }
                }
            };
            let role_change = async {
                let change = async { leadership.wait_for(|now| Role::from(now) != role).await.is_ok() };
                if stop.run_until_cancelled(change).await == Some(false) {
                    // Raft has ended.
                    stop.cancelled().await;
                }
                ended.cancel();
            };
            tokio::join!(duties, role_change);
        }
    }

    /// Runs all duties, and returns when all of them have stopped after `ended`.
    async fn lead(
        &self,
        raft: &Raft,
        term: &Term,
        members: &watch::Receiver<Members>,
        ready: &watch::Sender<bool>,
        ended: &CancellationToken,
    ) {
        let (registered, is_registered) = oneshot::channel();
        let has_global_data = CancellationToken::new();
        let mut tasks = JoinSet::new();
        let member_sync = self.member_sync.clone();
        tasks.spawn_boxed(member_sync.run(term.clone(), members.clone(), registered, ended.clone()));
        if let Some(pool) = self.voters.pool.clone() {
            spawn_until(&mut tasks, ended, write_reports(term.clone(), members.clone(), pool));
        }
        tasks.spawn_boxed(self.expiry.clone().run(term.clone(), ended.clone()));
        let voters = self.voters.clone();
        let member_sync = self.member_sync.clone();
        tasks.spawn_boxed(voters.run(
            raft.clone(),
            term.clone(),
            members.clone(),
            member_sync,
            ended.clone(),
        ));
        // The previous leader may have stopped during a restore.
        let own_term = term.clone();
        spawn_until(&mut tasks, ended, async move { give_up(&own_term).await });
        if let Some(range) = self.virtual_range.get() {
            spawn_until(&mut tasks, ended, store_virtual_range(term.clone(), *range));
        }
        if self.authority.get().is_some() {
            spawn_until(
                &mut tasks,
                ended,
                self.stream_checks.clone().run(raft.clone(), term.clone(), members.clone()),
            );
        }
        if let Some(checks) = self.external_checks.clone() {
            spawn_until(&mut tasks, ended, checks.run(term.clone()));
        }
        let global = async {
            while !ended.is_cancelled() {
                self.maintain_global_data(raft, term, &has_global_data, &ended.child_token()).await;
            }
        };
        let ready = async {
            if is_registered.await.is_err() {
                return;
            }
            ended.run_until_cancelled(self.voters.store_autopilot(term)).await;
            ended.run_until_cancelled(has_global_data.cancelled()).await;
            ready.send_replace(true);
        };
        tokio::join!(global, ready, tasks.join_all());
    }

    pub fn data_source(&self, catalog: &Catalog) -> DataSource {
        let Some(tokens) = &self.tokens else { return DataSource::Configured };
        let primary = tokens.primary_datacenter();
        let is_configured = primary == *tokens.configured_primary();
        match primary == self.voters.datacenter {
            true if !is_configured => DataSource::Promoted,
            false if !is_configured || catalog.manages_own_hosts() => DataSource::Link(primary),
            _ => DataSource::Configured,
        }
    }

    /// Runs the duties that depend on the [`DataSource`], until that changes or `ended` is cancelled. Cancels `is_ready` once a new
    /// datacenter has its first data.
    async fn maintain_global_data(
        &self,
        raft: &Raft,
        term: &Term,
        is_ready: &CancellationToken,
        ended: &CancellationToken,
    ) {
        let source = self.data_source(&term.catalog());
        let is_linked = matches!(source, DataSource::Link(_));
        let from_primary = self.from_primary.clone().filter(|_| source == DataSource::Configured);
        let entries = self.entries.get().filter(|_| source == DataSource::Configured);
        let mut tasks = JoinSet::new();

        // Access control.
        let (prepared, is_prepared) = oneshot::channel::<()>();
        let copies_acls = is_linked || from_primary.is_some();
        let is_new = self.acls.is_some() && !copies_acls && term.catalog().token(ANONYMOUS).is_none();
        if let Some(replication) = from_primary {
            tasks.spawn_boxed(replication.run(term.clone(), ended.clone()));
        } else if let Some(acls) = self.acls.as_ref().filter(|_| !is_linked) {
            let prepare = prepare_acls(term.clone(), acls.initial_management.clone());
            spawn_until(&mut tasks, ended, async move {
                prepare.await;
                // This fails if nothing waits for it.
                let _sent = prepared.send(());
            });
        }
        spawn_until(&mut tasks, ended, delete_expired_tokens(term.clone(), copies_acls));

        // Config entries, and the authority of the mesh.
        let has_entries = CancellationToken::new();
        let has_copy = term.catalog().manages_own_hosts();
        let link_state = watch::Sender::new(if has_copy { CopyState::Current } else { CopyState::Pending });
        let copy = match entries {
            Some(EntriesTask::Copy(from_primary)) => Some(from_primary.reset_copy_state()),
            _ => is_linked.then(|| link_state.subscribe()),
        };
        match entries.cloned() {
            Some(task) => spawn_until(&mut tasks, ended, task.run(term.clone(), has_entries.clone())),
            None => has_entries.cancel(),
        }
        let (started, is_started) = oneshot::channel();
        if let Some(task) = self.authority.get().cloned() {
            let (raft, term, has_entries) = (raft.clone(), term.clone(), has_entries.clone());
            spawn_until(&mut tasks, ended, async move {
                // Without its first intentions, a datacenter would allow connections that they deny.
                if copy.is_none() && term.catalog().ca_roots().is_none() {
                    has_entries.cancelled().await;
                }
                task.run(raft, term, started, copy).await;
            });
        }

        let supervise = async {
            if is_new {
                // Clients of a new datacenter need the first token. It waits until the versions of the servers are known.
                let _prepared_in_time = timeout(ACLS_WAIT, is_prepared).await;
            }
            // Another datacenter does not wait for the primary one.
            if let Some(EntriesTask::Bootstrap { .. }) = entries {
                let _written_in_time = timeout(ENTRIES_WAIT, has_entries.cancelled()).await;
                if term.catalog().ca_roots().is_none() {
                    let _created_in_time = timeout(AUTHORITY_WAIT, is_started).await;
                }
            }
            is_ready.cancel();
            let Some(tokens) = &self.tokens else { return std::future::pending().await };
            tokens
                .role_changed(|| {
                    self.data_source(&term.catalog()) != source
                        || term.catalog().manages_own_hosts() != has_copy
                })
                .await;
        };
        ended.run_until_cancelled(supervise).await;
        ended.cancel();
        tasks.join_all().await;
    }
}

/// Waits until the catalog of this server contains all writes that were confirmed before it found the leader. A
/// server whose disk is full or hangs cannot catch up, and must still send its own registrations to the leader.
async fn caught_up(raft: &Raft) {
    poll(RAPID, || raft.fresh().load(Ordering::Acquire) || raft.cannot_follow()).await;
}
