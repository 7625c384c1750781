//! Sends the signed request of this host to the servers, which needs neither gossip nor a certificate.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, Either, join_all, select},
    stream::FuturesUnordered,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    answer_weight::{AnswerFacts, Weight, weigh},
    belief::{Answer, Claim, Doubt, Evidence, believe},
    credentials::HostCredentials,
    stored::Stored,
};
use crate::{
    context::Context,
    gossip_port::{self, KeylessCaller},
    server::{Admissions, AnswerError},
};
use lictor_catalog::Subscribe;
use lictor_cluster::{Server, ServerView, join::JoinAddress};
use lictor_gossip::{Kind, Member, Status};
use lictor_io::{mutex::lock, net::Stream};
use lictor_rpc::{
    ConnectError, HostAction, HostResponse, HostStatus, HostValidity, NoSecrets, SecretsConnection,
    SecretsRequest, SecretsResponse, Wait,
};

/// The addresses in `retry_join` and `retry_join_wan`.
#[derive(Clone, Default)]
pub struct Joins {
    pub lan: Vec<JoinAddress>,
    pub wan: Vec<JoinAddress>,
}

/// A server, with the pool that this agent shares with it. `Wan` means the primary datacenter.
pub(super) type Candidate = (SocketAddr, Kind);

#[derive(Clone)]
pub(super) struct Fetcher {
    pub context: Arc<Context>,
    pub credentials: Arc<HostCredentials>,
    pub joins: Joins,
    /// The Raft peers at the start. On a copy of the only server, nothing else has the address of the original.
    pub first_peers: Vec<SocketAddr>,
    /// The servers in the pool of this datacenter.
    pub servers: Arc<ServerView>,
    /// When an operator has last named a server of the primary datacenter.
    pub primary_named_at: Option<Instant>,
}

/// Time after `lictor join -wan` in which a server of another datacenter takes secrets only from the primary one. Until the operator
/// has connected its neighbours, too, they would outvote a restored primary datacenter with the secrets of the lost one.
const ONLY_PRIMARY_TIME: Duration = Duration::from_secs(3600);

/// Time that the other servers get after a known one has answered.
const OTHERS_WAIT: Duration = Duration::from_millis(300);

/// Time after which a host also tries another way to its secrets. A step of a change of keys lasts eight times as long.
const PORT_WAIT: Duration = Duration::from_millis(500);

/// Number of members that a host asks for the servers at once.
const NEIGHBOURS_ASKED: usize = 3;

const RESOLVE_WAIT: Duration = Duration::from_secs(2);

/// Maximum number of servers that are asked at once. If there are more, each attempt chooses others.
const CANDIDATES_MAX: usize = 12;

const NO_TRUST: &str = "if the servers were replaced or rotated, copy keys/ca.pem from the host on which `lictor rotate` or `lictor init -restore` ran, and run `sudo lictor rejoin ADDRESS`";

impl Fetcher {
    /// Asks one server. If that fails, or with `asks_all`, it asks all that this host has heard of, and those in `further`.
    /// Any stranger may have named those in `heard`, so they never get the token of this host.
    /// Returns the answers, and the requests that were too slow.
    pub async fn fetch(
        &self,
        request: &SecretsRequest,
        asks_all: bool,
        further: &[Candidate],
        heard: &[Candidate],
    ) -> (Vec<Answer>, FuturesUnordered<BoxFuture<'static, Answer>>) {
        let stored = self.credentials.stored();
        let mut answers = Vec::new();
        let mut asked = FuturesUnordered::new();

        // Ask the nearest source.
        if let Some(server) = self.context.cluster.server().filter(|_| self.context.has_authority()) {
            // A server that does not reach its leader must not miss a change of keys meanwhile.
            asked.push(self.clone().ask_own_catalog(server.clone(), request.clone()).boxed());
            answers.extend(timeout(PORT_WAIT, asked.next()).await.ok().flatten());
        } else if let Some(server) = self.current_servers().into_iter().next().filter(|_| !asks_all) {
            let answer = self.ask(server, request, true).await;
            // The others are probably just as busy. The next attempt chooses a server again.
            if self.context.is_in_fleet() && matches!(answer.status.secrets, Err(NoSecrets::Unavailable(_))) {
                return (vec![answer], asked);
            }
            answers.push(answer);
        }
        if !asks_all && answers.iter().any(|answer| answer.status.secrets.is_ok() && answer.is_known(&stored))
        {
            return (answers, asked);
        }

        // Ask all servers, until an answer is enough.
        let remembered = self.all_servers(further).await;
        let heard = heard.iter().filter(|server| !remembered.contains(server));
        asked.extend(heard.map(|server| self.ask(*server, request, false)));
        asked.extend(remembered.iter().map(|server| self.ask(*server, request, true)));
        let needs_primary = self.primary_named_at.is_some_and(|at| at.elapsed() < ONLY_PRIMARY_TIME);
        let mut deadline = Instant::now() + 2 * Wait::DIRECT.0;
        while let Ok(Some(mut answer)) = timeout_at(deadline, asked.next()).await {
            let is_neighbour = self.asks_primary() && answer.is_from(Kind::Lan);
            let is_named = answer.server.from.is_some_and(|from| further.contains(&from));
            answer.server.is_overruled = needs_primary && is_neighbour && !is_named;
            let weight = weigh(&AnswerFacts {
                has_objection: answer.status.validity.is_some_and(|validity| validity != HostValidity::Good),
                has_secrets: answer.status.secrets.is_ok(),
                is_known: answer.is_known(&stored),
                is_from_neighbour: is_neighbour,
                has_same_secrets: answer.is_no_news(&stored),
                is_overruled: answer.server.is_overruled,
                host_has_secrets: stored.secrets.is_some(),
                host_has_gossip: self.context.pool.ended().borrow().is_none(),
            });
            match weight {
                Weight::Objection => deadline = Instant::now(),
                Weight::Sufficient => deadline = deadline.min(Instant::now() + OTHERS_WAIT),
                Weight::Insufficient => {}
            }
            answers.push(answer);
        }
        (answers, asked)
    }

    /// Returns the servers in gossip that have the secrets of this host, in random order.
    pub fn current_servers(&self) -> Vec<Candidate> {
        let (kind, mut servers) = match self.asks_primary() {
            true => (Kind::Wan, self.primary_servers_in_gossip()),
            false => (Kind::Lan, self.context.cluster.rpc().addresses()),
        };
        fastrand::shuffle(&mut servers);
        servers.into_iter().map(|server| (server, kind)).collect()
    }

    pub fn is_secondary_server(&self) -> bool {
        self.context.cluster.identity().server && !self.context.is_in_primary()
    }

    /// Returns whether this is a server of a secondary datacenter that issues its own secrets. Its catalog may not be loaded yet.
    pub fn is_linked_server(&self) -> bool {
        let has_own_secrets =
            || self.credentials.stored().fetched().is_some_and(|own| own.primary_number.is_some());
        self.is_secondary_server() && (has_own_secrets() || self.context.manages_own_hosts())
    }

    /// Returns whether this server gets all its secrets from the primary datacenter.
    pub fn asks_primary(&self) -> bool {
        self.is_secondary_server() && !self.is_linked_server()
    }

    pub fn primary_servers_in_gossip(&self) -> Vec<SocketAddr> {
        let primary = self.context.cluster.token_resolver().primary_datacenter();
        self.context
            .cluster
            .known_datacenters()
            .get(&primary)
            .map(|primary| primary.rpc().addresses())
            .unwrap_or_default()
    }

    /// Returns all addresses at which this server may find the primary datacenter.
    async fn primary_servers(&self) -> BTreeSet<SocketAddr> {
        let mut servers = self.credentials.stored().primary_servers.clone();
        servers.extend(self.primary_servers_in_gossip());
        if let Some(federation) =
            self.context.cluster.raft().and_then(|raft| raft.catalog().federation().cloned())
        {
            servers.extend(federation.addresses.get(&federation.role.name).into_iter().flatten());
        }
        servers.extend(resolve(&self.joins.wan, self.context.cluster.identity().server_port).await);
        servers
    }

    /// Asks servers of the primary datacenter, without the token of this host: those in `named`, or else all that it has heard of.
    pub async fn ask_primary(self, mut named: Vec<Candidate>) -> Vec<Answer> {
        if named.is_empty() {
            named.extend(lock(&self.credentials.heard).extract_if(.., |(_, kind)| *kind == Kind::Wan));
            let known = fastrand::choose_multiple(self.primary_servers().await, CANDIDATES_MAX);
            named.extend(known.into_iter().map(|server| (server, Kind::Wan)));
        }
        let number = self.credentials.stored().fetched().map_or(0, |own| own.number);
        let request = SecretsRequest { number, ..self.request() };
        let mut asked =
            FuturesUnordered::from_iter(named.into_iter().map(|server| self.ask(server, &request, false)));
        let mut answers = Vec::new();
        let mut deadline = Instant::now() + 2 * Wait::DIRECT.0;
        while let Ok(Some(answer)) = timeout_at(deadline, asked.next()).await {
            if answer.status.secrets.is_ok() && answer.is_known(&self.credentials.stored()) {
                deadline = deadline.min(Instant::now() + OTHERS_WAIT);
            }
            answers.push(answer);
        }
        answers
    }

    /// Returns the other servers of this datacenter that this host remembers, except those configured by name.
    pub fn own_servers(&self) -> Vec<SocketAddr> {
        let cluster = &self.context.cluster;
        let identity = cluster.identity();
        let mut own = self.credentials.stored().servers.clone();
        own.extend(&self.first_peers);
        own.extend(cluster.rpc().addresses());
        own.extend(cluster.raft().map(|raft| raft.peers()).unwrap_or_default());
        own.extend(
            self.joins.lan.iter().filter_map(|join| Some(SocketAddr::new(join.ip()?, identity.server_port))),
        );
        own.remove(&(identity.advertise, identity.server_port).into());
        own.into_iter().collect()
    }

    async fn all_servers(&self, further: &[Candidate]) -> Vec<Candidate> {
        let identity = self.context.cluster.identity();
        let mut own = BTreeSet::from_iter(self.own_servers());
        own.extend(resolve(&self.joins.lan, identity.server_port).await);
        own.remove(&(identity.advertise, identity.server_port).into());
        let mut all = Vec::from_iter(own.into_iter().map(|server| (server, Kind::Lan)));
        if self.asks_primary() {
            all.extend(self.primary_servers().await.into_iter().map(|server| (server, Kind::Wan)));
        }
        all.retain(|server| !further.contains(server));
        fastrand::shuffle(&mut all);
        further.iter().copied().chain(all).take(CANDIDATES_MAX).collect()
    }

    async fn ask_own_catalog(self, server: Arc<Server>, request: SecretsRequest) -> Answer {
        let admissions = Admissions::new(self.context.clone(), server);
        let send = |request| {
            let action = HostAction::Secrets(SecretsRequest { inquiry: None, ..request }.into());
            admissions.answer(action.into(), self.context.cluster.identity().advertise)
        };
        let ask = async {
            match send(request.clone()).await? {
                HostResponse::UnknownKey => send(self.with_token(&request)).await,
                response => Ok(response),
            }
        };
        let response = timeout(Wait::DIRECT.0, ask).await.unwrap_or(Err(AnswerError::NoLeader));
        Answer { server: Evidence::default(), status: response.into() }
    }

    /// Asks one server. The token of this host goes only to a server with `gets_token`.
    pub fn ask(
        &self,
        from: Candidate,
        request: &SecretsRequest,
        gets_token: bool,
    ) -> BoxFuture<'static, Answer> {
        let inquiry = request.inquiry.clone().filter(|_| gets_token && from.1 == Kind::Lan);
        let request = SecretsRequest { inquiry, ..request.clone() };
        let fetcher = self.clone();
        Box::pin(async move {
            let mut answer = fetcher.ask_once(from, &request).await;
            answer.server.has_unverified_address = !gets_token;
            match answer.status.secrets {
                Err(NoSecrets::UnknownKey) if gets_token => {
                    fetcher.ask_once(from, &fetcher.with_token(&request)).await
                }
                _ => answer,
            }
        })
    }

    async fn ask_once(&self, from: Candidate, request: &SecretsRequest) -> Answer {
        let cluster = &self.context.cluster;
        let mut server = Evidence { from: Some(from), ..Evidence::default() };
        let response = Wait::DIRECT.limit(from.0, self.send(from, request.clone(), &mut server)).await;
        let mut status = HostStatus::from(response);

        // Only the parts that this agent has asked for count.
        status.removed_servers = status.removed_servers.filter(|_| request.needs_removed_servers);
        status.validity = status.validity.filter(|_| request.inquiry.is_some());
        let id = status.secrets.as_ref().ok().and_then(|response| response.datacenter_id);
        server.is_foreign = id.zip(*cluster.datacenter_id().borrow()).is_some_and(|(id, own)| id != own);
        let member = self.living_servers().find(|member| member.rpc_address() == Some(from.0));
        server.is_member = member.is_some();
        server.is_foreign |=
            id.is_none() && member.is_some_and(|member| cluster.foreign_servers().contains(&member.name));
        Answer { server, status }
    }

    /// Returns the servers of this datacenter that are alive in gossip.
    pub fn living_servers(&self) -> impl Iterator<Item = Arc<Member>> {
        self.servers
            .get()
            .into_iter()
            .map(|(_, server)| server)
            .filter(|server| server.status == Status::Alive)
    }

    /// Reports that this host has completed a version of the secrets. Returns whether the server confirms that.
    pub async fn report(&self, server: SocketAddr, number: u64) -> bool {
        let request = SecretsRequest { completed: Some(number), ..self.request() };
        let response = Wait::DIRECT
            .limit(server, self.send((server, Kind::Lan), request, &mut Evidence::default()))
            .await;
        matches!(response, Ok(HostResponse::Recorded))
    }

    /// Returns a request that only identifies this host.
    pub fn request(&self) -> SecretsRequest {
        let identity = self.context.cluster.identity();
        SecretsRequest {
            datacenter: identity.datacenter.clone(),
            node: identity.node_name.clone(),
            key: self.credentials.key.public().to_vec(),
            ..SecretsRequest::default()
        }
    }

    /// Connects to the port of a server. If that takes long or fails, it also tries the port for gossip.
    ///
    /// A host that loses large packets can still gossip, so it must not miss a new gossip key.
    async fn connect(&self, (server, kind): Candidate) -> io::Result<Stream> {
        let context = &*self.context;
        let by_gossip = async {
            sleep(PORT_WAIT).await;
            let pool = context.wan_pool.as_ref().filter(|_| kind == Kind::Wan).unwrap_or(&context.pool);
            let members = pool.members().borrow().clone();
            let member =
                members.values().find(|member| member.is_server() && member.rpc_address() == Some(server));
            gossip_port::open(
                context.local_address(),
                member.ok_or(io::ErrorKind::NotFound)?.address,
                gossip_port::SECRETS,
            )
            .await
        };
        let direct = Stream::connect_with_small_packets(context.local_address(), server);
        match select(pin!(direct), pin!(by_gossip)).await {
            Either::Left((Ok(stream), _)) | Either::Right((Ok(stream), _)) => Ok(stream),
            Either::Left((Err(error), by_gossip)) => by_gossip.await.map_err(|_| error),
            Either::Right((Err(_), direct)) => direct.await,
        }
    }

    /// Returns the servers that have called this host. Without any, it asks the members that it remembers.
    pub async fn heard_servers(&self) -> Vec<Candidate> {
        if lock(&self.credentials.heard).is_empty() {
            let stored = self.credentials.stored();
            let chosen = fastrand::choose_multiple(stored.neighbours.values().copied(), NEIGHBOURS_ASKED);
            for server in
                KeylessCaller::of_agent(&self.context, &self.credentials).ask_for_servers(chosen).await
            {
                self.credentials.hear_of((server, Kind::Lan));
            }
        }
        let is_linked = self.is_linked_server();
        lock(&self.credentials.heard).extract_if(.., |(_, kind)| *kind == Kind::Lan || !is_linked).collect()
    }

    /// Returns a request that registers the key of this host.
    fn with_token(&self, request: &SecretsRequest) -> SecretsRequest {
        SecretsRequest {
            token: Some(self.context.cluster.tokens().own()),
            agent: Some(self.credentials.agent()),
            ..request.clone()
        }
    }

    /// Sends a request, and adds to `evidence` who has received it. A server that fails to prove itself counts as refusing.
    async fn send(
        &self,
        (server, kind): Candidate,
        request: SecretsRequest,
        evidence: &mut Evidence,
    ) -> Result<HostResponse, String> {
        let primary = &self.context.cluster.token_resolver().primary_datacenter();
        let datacenter = if kind == Kind::Wan { primary } else { self.context.datacenter() };
        let connector = self.context.connector_for(datacenter);
        let known = self.credentials.stored().server_keys().clone();
        let stream = self.connect((server, kind)).await.map_err(|error| format!("{server}: {error}"))?;
        let connection = match SecretsConnection::over(stream, &connector, server, known).await {
            Err(ConnectError::Untrusted(text)) => {
                return Ok(HostResponse::Refused(format!("{text}; {NO_TRUST}")));
            }
            Err(error @ ConnectError::Overloaded(_)) => {
                self.context.cluster.rpc().server_postponed(server);
                return Err(error.to_string());
            }
            result => result.map_err(|error| format!("{server}: {error}"))?,
        };
        evidence.key = Some(connection.server_key().ok_or("the server has no key")?);
        evidence.accessor = connection.server_accessor();
        let signature = self.credentials.key.sign(&connection.challenge())?;
        connection.send(SecretsRequest { signature, ..request }).await
    }
}

/// Returns the secrets that this host believes, with their sender. Without any, it returns the most serious reason.
pub(super) fn choose(
    stored: &Stored,
    answers: &[Answer],
) -> Result<(SecretsResponse, Option<Candidate>), NoSecrets> {
    let refused = |text| NoSecrets::Refused(format!("{text}; {NO_TRUST}"));
    let mut believed = Vec::new();
    let mut errors = Vec::new();
    for answer in answers {
        match believe(stored, answer, Claim::Secrets(answers)) {
            Ok(()) => believed.push((answer.status.secrets.clone()?, answer.server.from)),
            Err(Doubt::NoSecrets(reason)) => errors.push(reason),
            Err(Doubt::BeforeRotation) => {
                errors.push(refused("the servers have a backup from before the last rotation"))
            }
            Err(Doubt::OtherAuthority) => {
                errors.push(refused("a server with an unknown key offers another authority"))
            }
            Err(Doubt::Lags) => {
                errors.push(NoSecrets::Unavailable("the servers have older secrets than this host".into()))
            }
            Err(doubt) => tracing::debug!(server = ?answer.server.from, ?doubt, "ignoring secrets"),
        }
    }
    // All believed secrets have the same version. Prefer a remote answer, because it names a member to join.
    let usefulness = |(response, from): &(SecretsResponse, Option<Candidate>)| {
        (from.is_some(), response.step, matches!(from, Some((_, Kind::Wan))))
    };
    let error = || errors.into_iter().max().unwrap_or(NoSecrets::Unavailable("no server is known".into()));
    believed.into_iter().max_by_key(usefulness).ok_or_else(error)
}

/// Returns the addresses of configured members with the port of servers. Names that cannot be resolved are left out.
async fn resolve(joins: &[JoinAddress], port: u16) -> Vec<SocketAddr> {
    let resolved = join_all(joins.iter().map(|join| timeout(RESOLVE_WAIT, join.resolve(port)))).await;
    let ips = resolved.into_iter().flatten().flatten().flatten().map(|address| address.ip());
    ips.map(|ip: IpAddr| SocketAddr::new(ip, port)).collect()
}
