//! The loop that keeps an invited agent current: it decides when to ask the servers, and uses what it believes of their answers.

mod apply;
mod need;
mod removals;
mod report;
mod wan_keys;

use std::{
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    sync::{broadcast, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

use self::need::{Need, NeedFacts};
use super::{
    belief::Answer,
    credentials::{Hint, HostCredentials},
    fetch::{Candidate, Fetcher, Joins, choose},
    steps::Steps,
    stored::Stored,
};
use crate::{context::Context, decide::progress::Progress};
use lictor_catalog::{HostAgent, Secret, Subscribe, Table, changes_of};
use lictor_cluster::{ServerView, now, problems::Code};
use lictor_gossip::{Kind, OpenError, Pool, Status, UserEvent};
use lictor_io::{
    backoff::Backoff,
    driver::Run,
    mutex::lock,
    pace::{PATIENT_RETRIES, QUICK, SLOW, STEADY, URGENT_RETRIES},
    supervisor::Job,
};
use lictor_rpc::{HostSecrets, NoSecrets, SecretsRequest, SecretsResponse};

struct Follower {
    fetcher: Fetcher,
    /// The pool of the datacenter comes first.
    pools: Vec<FollowedPool>,
    /// The content of the file. It differs from that of the credentials until it is saved.
    saved: Arc<Stored>,
    /// The state that is being saved, and the result of that.
    saving: Option<(Arc<Stored>, Write)>,
    /// Whether the credential is that of the authority that signs now.
    has_credential: bool,
    /// The last version of the secrets that this client agent has completed in the current rotation.
    completed: watch::Sender<Option<u64>>,
    attempts: u32,
    /// `None` before the first attempt.
    asked_at: Option<Instant>,
    /// The earliest time at which a client agent asks because it misses the servers. `None` while it needs nothing.
    search_at: Option<Instant>,
    /// The newest version of the secrets that a server has announced, and the earliest time to fetch it.
    announced: (u64, Instant),
    /// The count of packets with an unknown key, and the earliest time at which further ones cause a request.
    unreadable: (u64, Instant),
    /// The last refusal in the log.
    logged: String,
    fetches: Job,
    saves: Job,
    removal_saves: Job,
    digests: removals::Digests,
    search: wan_keys::Search,
    /// The requests that no round waits for, each with the state at its start. Their time limits and pauses limit their number.
    pending: JoinSet<(Arc<Stored>, Answer)>,
    /// Changes when a server rejects the certificate of this agent.
    rejections: watch::Receiver<()>,
    events: broadcast::Receiver<UserEvent>,
}

type Write = tokio::task::JoinHandle<Result<(), String>>;

struct FollowedPool {
    kind: Kind,
    pool: Pool,
    servers: Arc<ServerView>,
    steps: Steps,
    tag: Option<Progress>,
    /// When the proofs end, after the protection was switched off.
    proves_until: Option<Instant>,
}

/// Name of the event with which a host passes on the address of a server that gossip cannot reach.
const SERVER_EVENT: &str = "lictor:server";

/// Least time between two rounds.
const PAUSE: Duration = Duration::from_millis(50);

/// Number of requests without a response after which the log advises a join.
const ADVICE_ATTEMPTS: u32 = 6;

/// Client agents spread their requests after a change over this time for each member.
const SPREAD_PER_MEMBER: Duration = Duration::from_millis(2);

/// Least time between two requests because of packets with an unknown key. A removed host may keep sending them.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(30);

/// Longest wait for a join, and the time that an event gets to spread.
const GOSSIP_WAIT: Duration = Duration::from_secs(1);

/// Never returns.
pub async fn follow(context: Arc<Context>, credentials: Arc<HostCredentials>, joins: Joins) {
    let rejections = watch::Sender::new(());
    let pool = context.pool.clone();
    // Thousands of light hosts share a core in `benches/fleet`, so they skip most of their idle rounds.
    let is_light = context.cluster.replica().is_some_and(|replica| replica.is_of_light_host());
    let period = if is_light { SLOW } else { STEADY };
    let mut driver = context.driver("following the servers").every(period).resting(PAUSE);
    driver = driver
        .on_change(pool.members())
        .on_change(credentials.hints.subscribe())
        .on_change(rejections.subscribe());
    driver = driver.on(move || {
        let mut events = pool.events();
        async move { events.recv().await }
    });
    if let Some(raft) = context.cluster.raft() {
        driver = driver.on(changes_of(raft, vec![Table::AgentsAuthority.topic(), Table::AclTokens.topic()]));
    }
    let servers = context.cluster.server_view();
    let first_peers = context.cluster.raft().map(|raft| raft.peers()).unwrap_or_default();
    let fetcher = Fetcher {
        context: context.clone(),
        credentials,
        joins,
        first_peers,
        servers,
        primary_named_at: None,
    };
    let mut follower = Follower::new(fetcher.clone(), rejections.subscribe());
    let reports = report::report(fetcher, follower.completed.subscribe());
    let pass_rejections = async {
        loop {
            context.tls.rejected.notified().await;
            rejections.send_replace(());
            // Each connection can be rejected, for example with an expired certificate.
            sleep(SLOW).await;
        }
    };
    let round = async move || match follower.run_round().await {
        Run::Done if is_light && !follower.is_idle() => Run::Again(STEADY),
        run => run,
    };
    tokio::join!(driver.run(round), reports, pass_rejections);
}

impl Follower {
    fn new(fetcher: Fetcher, rejections: watch::Receiver<()>) -> Follower {
        let (context, stored) = (&fetcher.context, fetcher.credentials.stored());
        context
            .cluster
            .token_resolver()
            .set_role_in_secrets(stored.fetched().and_then(|own| own.role.clone()));
        if let Some(server) = context.cluster.server() {
            server.link().set_abandoned(stored.abandoned.ids.clone());
        }
        let managed = stored.secrets.as_ref().filter(|secrets| secrets.are_managed);
        let pools = [(Kind::Lan, Some(&context.pool)), (Kind::Wan, context.wan_pool.as_ref())];
        let pools = pools.into_iter().filter_map(|(kind, pool)| {
            let steps =
                Steps::resume(managed.map(|secrets| keys_of(secrets, kind).to_vec()).unwrap_or_default());
            Some(FollowedPool {
                kind,
                pool: pool?.clone(),
                servers: match kind {
                    Kind::Lan => fetcher.servers.clone(),
                    Kind::Wan => ServerView::new(pool?.members()).into(),
                },
                steps,
                tag: None,
                proves_until: None,
            })
        });
        Follower {
            pools: pools.collect(),
            has_credential: stored
                .fetched()
                .is_some_and(|own| fetcher.credentials.is_credential_current(own)),
            completed: watch::Sender::new(None),
            saved: stored.clone(),
            saving: None,
            attempts: 0,
            asked_at: None,
            search_at: Some(now()),
            announced: (0, now()),
            unreadable: (0, now()),
            logged: String::new(),
            fetches: context.cluster.supervisor().job(Code::SecretsNotFetched),
            saves: context.cluster.supervisor().job(Code::SecretsNotSaved),
            removal_saves: context.cluster.supervisor().job(Code::RemovedServersNotSaved),
            digests: removals::Digests::default(),
            search: wan_keys::Search::default(),
            rejections,
            pending: JoinSet::new(),
            events: context.pool.events(),
            fetcher,
        }
    }

    async fn run_round(&mut self) -> Run {
        self.follow_removals().await;
        if !self.fetcher.credentials.hints.borrow().is_empty() {
            for hint in self.fetcher.credentials.hints.send_replace(Vec::new()) {
                self.follow_hint(hint).await;
            }
        }
        self.follow_event().await;
        self.fetch_if_needed().await;
        self.follow_wan_keys().await;
        self.remember_addresses().await;
        self.forget_reinstated().await;
        self.apply().await;
        if self.pending.is_empty() { Run::Done } else { Run::Again(PAUSE) }
    }

    /// Returns whether this agent has the announced secrets, and has completed their steps.
    fn is_idle(&self) -> bool {
        let stored = self.fetcher.credentials.stored();
        let settled = stored.secrets.as_ref().filter(|secrets| !self.has_open_step(secrets));
        settled.is_some_and(|secrets| secrets.number >= self.announced.0)
            && self.search_at.is_none()
            && self.saving.is_none()
            && self.pools.iter().all(|pool| pool.steps.is_done())
    }

    /// Sends a request, and acts on what the servers say about removals. A server that hangs does not delay that.
    async fn ask(
        &mut self,
        request: &SecretsRequest,
        asks_all: bool,
        further: &[Candidate],
        heard: &[Candidate],
    ) -> Vec<Answer> {
        let fetcher = self.fetcher.clone();
        let former = fetcher.credentials.stored();
        let mut fetch = pin!(fetcher.fetch(request, asks_all, further, heard));
        let (answers, late) = loop {
            match timeout(QUICK, &mut fetch).await {
                Ok(fetched) => break fetched,
                Err(_) => self.follow_removals().await,
            }
        };
        late.into_iter()
            .filter(|_| request.inquiry.is_some())
            .for_each(|request| self.leave_pending(request));
        self.adopt_removed_servers(&former, &answers).await;
        self.adopt_validity(&answers);
        answers
    }

    async fn fetch_if_needed(&mut self) {
        let stored = self.fetcher.credentials.stored();
        let (own, announced) = (stored.secrets.as_ref(), self.announced_number());
        if let Some(number) = announced.filter(|number| *number > self.announced.0) {
            let cluster = &self.fetcher.context.cluster;
            let members = if cluster.identity().server { 0 } else { cluster.member_count() as u32 };
            (self.announced, self.attempts) =
                ((number, now() + SPREAD_PER_MEMBER * fastrand::u32(..=members)), 0);
        }

        let is_rejected = self.rejections.borrow_and_update().has_changed();
        let inquiry = self.inquiry(is_rejected);
        let lacks_credential = own.is_some_and(|own| own.are_managed && !self.has_credential);
        let facts = NeedFacts {
            is_behind: announced > own.map(|own| own.number) || lacks_credential,
            is_lost: self.asked_at.is_none() || self.is_lost(),
            doubts_validity: inquiry.is_some(),
            is_rejected,
            has_unreadable_packets: self.has_unreadable_packets(),
            is_in_fleet: self.fetcher.context.is_in_fleet(),
            has_news: announced.is_some() && self.unreported().is_some(),
        };
        let (is_due, asks_all) = match need::decide(&facts) {
            Need::Alarm => (true, true),
            Need::Update { asks_all } => (self.has_paused(URGENT_RETRIES), asks_all),
            Need::Search => (self.may_search() && self.has_paused(URGENT_RETRIES), true),
            Need::Report => (self.may_search() && self.has_paused(PATIENT_RETRIES), false),
            Need::Nothing => {
                self.attempts = 0;
                self.search_at = None;
                return self.fetches.succeeded();
            }
        };
        if !is_due {
            return;
        }

        let needs_secrets = facts.is_behind || facts.is_lost;
        let request = SecretsRequest { inquiry, ..self.request(!needs_secrets) };
        match self.fetch(&request, asks_all, &[]).await {
            Err(error) if facts.is_behind || matches!(error, NoSecrets::Refused(_)) => {
                self.fetches.failed(error)
            }
            _ => self.fetches.succeeded(),
        }
    }

    /// Returns whether the pauses after the last announcement and after the last attempt are over.
    fn has_paused(&self, retries: Backoff) -> bool {
        let pause = self.attempts.checked_sub(1).map_or(Duration::ZERO, |attempts| retries.pause(attempts));
        now() >= self.announced.1 && self.asked_at.is_none_or(|at| now() >= at + pause)
    }

    /// Returns whether it is this agent's turn to ask. In an outage, all client agents miss the servers together.
    fn may_search(&mut self) -> bool {
        let cluster = &self.fetcher.context.cluster;
        let search_at = *self.search_at.get_or_insert_with(|| now() + cluster.rpc().spread());
        cluster.identity().server || now() >= search_at
    }

    /// Returns the newest version of the secrets on a living server or in the own catalog. `None` if no server has any.
    fn announced_number(&self) -> Option<u64> {
        let context = &self.fetcher.context;
        let raft = context.cluster.raft().filter(|_| context.has_authority());
        let stored = raft.and_then(|raft| Some(raft.catalog().agents_authority()?.shared.number));
        // With the link, the versions of other datacenters arrive through the catalog.
        let is_linked =
            self.fetcher.is_linked_server() || raft.is_some_and(|raft| raft.catalog().federation().is_some());
        let announced = self
            .pools
            .iter()
            .filter(|pool| pool.kind == Kind::Lan || !is_linked)
            .flat_map(FollowedPool::announced);
        announced.map(|progress| progress.number).chain(stored).max()
    }

    /// Returns whether this agent reaches no server, leader or primary datacenter. It may have missed a change of keys.
    fn is_lost(&self) -> bool {
        let Context { cluster, pool, wan_pool, .. } = &*self.fetcher.context;
        match cluster.server() {
            None => !*pool.admitted().borrow() || cluster.other_live_servers().is_empty(),
            Some(_) if self.fetcher.asks_primary() && wan_pool.is_some() && !self.sees_primary() => true,
            Some(_) => cluster.leader().is_none(),
        }
    }

    fn sees_primary(&self) -> bool {
        let primary = &self.fetcher.context.cluster.token_resolver().primary_datacenter();
        let servers = self.pools.last().map(|wan| wan.servers.get()).unwrap_or_default();
        servers.values().any(|server| server.status == Status::Alive && server.tag("dc") == Some(primary))
    }

    fn has_unreadable_packets(&mut self) -> bool {
        let count = self.pools.iter().map(|it| it.pool.traffic().refused[OpenError::Key.index()].get()).sum();
        let is_due = count > self.unreadable.0 && now() >= self.unreadable.1;
        if is_due {
            self.unreadable = (count, now() + UNREADABLE_PAUSE);
        }
        is_due
    }

    /// Returns the description of this agent if the servers have another one.
    fn unreported(&self) -> Option<HostAgent> {
        let (own, stored) = (self.fetcher.credentials.agent(), self.fetcher.credentials.stored());
        let known = stored.secrets.as_ref().and_then(|secrets| secrets.agent.clone());
        (known.map(|known| HostAgent { key_since: 0, key_index: 0, ..known }).as_ref() != Some(&own))
            .then_some(own)
    }

    fn candidates(&self, addresses: &[IpAddr], kind: Kind) -> Vec<Candidate> {
        let port = self.fetcher.context.cluster.identity().server_port;
        addresses.iter().map(|address| ((*address, port).into(), kind)).collect()
    }

    /// Asks a server that an operator has named. The other hosts get its address while they still understand this one.
    async fn follow_hint(&mut self, Hint { addresses, kind, reply }: Hint) {
        let further = self.candidates(&addresses, kind);
        if kind == Kind::Wan && self.fetcher.is_linked_server() {
            let _caller_is_gone = reply.send(self.follow_named_primary(further).await);
            return;
        }
        let named_before = self.fetcher.primary_named_at;
        if kind == Kind::Wan {
            self.fetcher.primary_named_at = Some(now().into());
        }
        let answers = self.ask(&self.request(false), true, &further, &[]).await;
        let chosen = choose(&self.fetcher.credentials.stored(), &answers).ok();
        let Some((response, from)) =
            chosen.filter(|(_, from)| from.is_some_and(|from| further.contains(&from)))
        else {
            self.fetcher.primary_named_at = named_before;
            return;
        };
        if let Some((server, Kind::Lan)) = from {
            let address = server.ip().to_string().into_bytes();
            let _pool_has_ended = self.fetcher.context.pool.fire(SERVER_EVENT.into(), address).await;
            sleep(GOSSIP_WAIT).await;
        }
        self.adopt(response, from, true).await;
        let _caller_is_gone = reply.send(true);
    }

    /// Asks the server that the next event names, if this agent is lost. Any member can send one, so known servers still come first.
    async fn follow_event(&mut self) {
        let is_lost = self.is_lost();
        let mut events = (0..self.events.len()).filter_map(|_| self.events.try_recv().ok());
        if let Some(event) = events.find(|event| is_lost && *event.name == *SERVER_EVENT) {
            let address = str::from_utf8(&event.payload).ok().and_then(|text| text.parse().ok());
            let further = self.candidates(address.as_slice(), Kind::Lan);
            let _is_logged = self.fetch(&self.request(false), true, &further).await;
        }
    }

    fn request(&self, reports: bool) -> SecretsRequest {
        let own = self.fetcher.credentials.stored().secrets.as_ref().map_or(0, |secrets| secrets.number);
        SecretsRequest {
            agent: if reports { self.unreported() } else { None },
            number: own.max(self.announced_number().unwrap_or(0)),
            needs_credential: !self.has_credential,
            needs_removed_servers: !self.servers_with_new_digests().is_empty(),
            ..self.fetcher.request()
        }
    }

    async fn fetch(
        &mut self,
        request: &SecretsRequest,
        is_lost: bool,
        further: &[Candidate],
    ) -> Result<(), NoSecrets> {
        // The servers that this host remembers get the first attempt.
        let heard =
            if self.attempts > 0 && self.is_lost() { self.fetcher.heard_servers().await } else { Vec::new() };
        // This host may have missed a rotation, and it cannot ask these servers again before it has joined.
        let needs_credential = request.needs_credential || !heard.is_empty();
        let request = SecretsRequest { needs_credential, ..request.clone() };
        let answers = self.ask(&request, is_lost, further, &heard).await;
        let chosen = choose(&self.fetcher.credentials.stored(), &answers);
        match &chosen {
            Ok((response, from)) => {
                self.logged.clear();
                self.adopt(response.clone(), *from, is_lost).await;
                if is_lost && matches!(from, Some((_, Kind::Wan))) {
                    self.join_neighbour(answers).await;
                }
            }
            Err(NoSecrets::Refused(error)) if *error != self.logged => {
                tracing::warn!(error, "cannot fetch the secrets of this host");
                self.logged.clone_from(error);
            }
            Err(NoSecrets::Unavailable(error)) if self.attempts == ADVICE_ATTEMPTS && self.is_lost() => {
                tracing::warn!(
                    error,
                    "no server sends the secrets of this host; if the servers have moved, run `lictor rejoin ADDRESS` on this host"
                );
            }
            Err(error) => tracing::debug!(?error, "cannot fetch the secrets of this host"),
        }
        self.search_at = Some(now() + self.fetcher.context.cluster.rpc().retry_pause(self.attempts));
        (self.asked_at, self.attempts) = (Some(now()), self.attempts.saturating_add(1));
        self.fetcher.credentials.may_join.cancel();
        chosen.map(drop)
    }

    /// Uses the secrets in an answer. An agent that was lost then joins the server that has sent them.
    async fn adopt(&mut self, response: SecretsResponse, from: Option<Candidate>, is_lost: bool) {
        let (context, credentials) = (self.fetcher.context.clone(), self.fetcher.credentials.clone());
        let (former, mut secrets) = (credentials.stored(), response.secrets);
        if let Some(former) = former.secrets.as_ref().filter(|_| secrets.credential.is_empty()) {
            secrets.credential.clone_from(&former.credential);
        }
        // Without a new copy, the WAN keys of this server are at least as new as those in its catalog.
        if let Some(former) =
            former.secrets.as_ref().filter(|former| secrets.primary_number == Some(wan_number(former)))
        {
            secrets.wan_keys.clone_from(&former.wan_keys);
        } else {
            self.search.fetched = None;
        }
        self.has_credential = credentials.is_credential_current(&secrets);
        for pool in &mut self.pools {
            let (keys, is_shared) =
                (keys_of(&secrets, pool.kind), from.is_some_and(|(_, kind)| kind == pool.kind));
            // While keys spread by gossip, this agent may have newer ones.
            let applies = secrets.are_managed || former.secrets.is_none() || is_lost && is_shared;
            if applies && keys != pool.steps.target {
                pool.steps = Steps::new(keys.to_vec());
            }
            if is_shared && keys == pool.steps.target {
                pool.steps.of_servers = pool.steps.of_servers.max(response.step);
            }
        }
        let is_new = former.secrets.as_ref().is_none_or(|former| former.number != secrets.number);
        if is_new {
            self.attempts = 0;
            lock(&credentials.completed).retain(|_, number| *number >= secrets.number);
            if secrets.rotation.number > 0
                && former.secrets.as_ref().is_some_and(|it| it.rotation != secrets.rotation)
            {
                tracing::info!(rotation = secrets.rotation.number, step = ?secrets.rotation.step, "following a rotation");
            }
        }
        self.store(|stored| {
            stored.requires_proofs &= secrets.are_managed;
            stored.secrets = Some(secrets);
        })
        .await;
        self.apply().await;
        if let Some((_, kind)) = from.filter(|_| is_lost) {
            self.join(kind, response.member).await;
        }
        if is_new && former.secrets.is_none() {
            // The request for a certificate may have been refused, because the servers had another key.
            context.cluster.servers_changed();
        }
    }

    /// Joins a server of this datacenter that has the same secrets. A wiped server may know no member of its LAN pool,
    /// and the response of the primary datacenter has only a WAN address.
    async fn join_neighbour(&mut self, mut answers: Vec<Answer>) {
        let stored = self.fetcher.credentials.stored();
        answers.retain(|answer| {
            answer.is_no_news(&stored) && answer.is_known(&stored) && !answer.server.is_foreign
        });
        if let Ok((response, _)) = choose(&stored, &answers) {
            self.join(Kind::Lan, response.member).await;
        }
    }

    /// Joins a server that has sent secrets, unless it is alive in the pool.
    async fn join(&mut self, kind: Kind, member: Option<SocketAddr>) {
        let pool = self.pools.iter().find(|pool| pool.kind == kind);
        let Some((pool, member)) =
            pool.zip(member).filter(|_| self.fetcher.credentials.may_join.is_cancelled())
        else {
            return;
        };
        if !pool
            .servers
            .get()
            .values()
            .any(|server| server.address == member && server.status == Status::Alive)
        {
            let _is_repeated_later = timeout(GOSSIP_WAIT, pool.pool.join(vec![member])).await;
        }
    }
}

impl FollowedPool {
    /// Returns how far the living servers are.
    fn announced(&self) -> Vec<Progress> {
        let servers = self.servers.get();
        let living = servers.values().filter(|server| server.status == Status::Alive);
        living.filter_map(|server| Progress::of(server)).collect()
    }
}

fn keys_of(secrets: &HostSecrets, kind: Kind) -> &[Secret] {
    if kind == Kind::Lan { &secrets.lan_keys } else { &secrets.wan_keys }
}

/// Returns the version of the secrets that other datacenters know.
fn wan_number(secrets: &HostSecrets) -> u64 {
    secrets.primary_number.unwrap_or(secrets.number)
}
