//! Asks the servers for the secrets of this host on port 8300, which needs neither gossip nor a certificate.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{
    FutureExt, StreamExt,
    future::{Either, join_all, select},
    stream::FuturesUnordered,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use uuid::Uuid;

use super::{keeper::Keeper, standing::stored_servers, stored::authorities};
use crate::{
    context::{Context, addresses},
    gossip_port,
    server::Admissions,
};
use lictor_cluster::{Server, join::JoinAddress};
use lictor_gossip::Kind;
use lictor_io::{mutex::lock, net::Stream};
use lictor_rpc::{
    ConnectError, Connector, HostAction, HostRequest, HostResponse, HostSecrets, SecretsConnection,
    SecretsRequest, SecretsResponse,
};

/// The addresses in `retry_join` and `retry_join_wan`.
#[derive(Clone, Default)]
pub struct Joins {
    pub lan: Vec<JoinAddress>,
    pub wan: Vec<JoinAddress>,
}

/// A server, with the pool that this agent shares with it. `Wan` means the primary datacenter.
pub(super) type Candidate = (SocketAddr, Kind);

pub(super) struct Answer {
    pub response: SecretsResponse,
    /// `None` if the catalog of this server has answered.
    pub from: Option<Candidate>,
    /// ID of the key of that server.
    key: Option<Uuid>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FetchError {
    /// No server has responded, or none has secrets for this host yet.
    Unavailable(String),
    /// Waiting will not help.
    Refused(String),
}

#[derive(Clone)]
pub(super) struct Fetcher {
    pub context: Arc<Context>,
    pub keeper: Arc<Keeper>,
    pub joins: Joins,
    /// When an operator has last named a server of the primary datacenter.
    pub primary_named_at: Option<Instant>,
}

/// Time after `lictor join -wan` in which a server of another datacenter asks only those of the primary one. Until the operator
/// has connected its neighbours, too, they would outvote a restored primary datacenter with the secrets of the lost one.
const ONLY_PRIMARY_TIME: Duration = Duration::from_secs(3600);

const SERVER_WAIT: Duration = Duration::from_secs(4);

/// Time that the other servers get after a known one has answered.
const OTHERS_WAIT: Duration = Duration::from_millis(300);

/// Time after which a host also tries another way to its secrets. A step of a change of keys lasts eight times as long.
const PORT_WAIT: Duration = Duration::from_millis(500);

/// Number of members that a host asks for the servers at once.
const NEIGHBOURS_ASKED: usize = 3;

const RESOLVE_WAIT: Duration = Duration::from_secs(2);

/// Maximum number of servers that are asked at once. If there are more, each attempt chooses others.
const CANDIDATES_MAX: usize = 12;

const NO_TRUST: &str = "if the servers were replaced or rotated, copy keys/ca.pem from the host on which `lictor rotate` or `lictor init -restore` ran, delete host-secrets.json in the data directory, and restart this agent";

impl Fetcher {
    /// Asks one server. If that fails, or with `asks_all`, it asks all that this host has heard of, and those in `further`.
    /// Any stranger may have named those in `heard`, so they never get the token of this host.
    pub async fn fetch(
        &self,
        request: &SecretsRequest,
        asks_all: bool,
        further: &[Candidate],
        heard: &[Candidate],
    ) -> Result<Answer, FetchError> {
        let stored = self.keeper.stored();
        let former = stored.secrets.as_ref();
        let mut results = Vec::new();
        let is_enough =
            |result: &Result<Answer, _>| result.as_ref().is_ok_and(|answer| answer.is_known(former));
        let mut asked = FuturesUnordered::new();
        if let Some(server) = self.context.cluster.server().filter(|_| self.context.is_in_primary()) {
            // A server that does not reach its leader must not miss a change of keys meanwhile.
            asked.push(self.ask_own_catalog(server, request).boxed());
            results.extend(timeout(PORT_WAIT, asked.next()).await.ok().flatten());
        } else if let Some(server) = self.current_servers().into_iter().next().filter(|_| !asks_all) {
            results.push(self.ask(server, request, true).await);
        }
        if asks_all || !results.iter().any(is_enough) {
            let remembered = self.all_servers(further).await;
            let heard = heard.iter().filter(|server| !remembered.contains(server));
            asked.extend(heard.map(|server| self.ask(*server, request, false).boxed()));
            asked.extend(remembered.iter().map(|server| self.ask(*server, request, true).boxed()));
            let mut deadline = Instant::now() + 2 * SERVER_WAIT;
            while let Ok(Some(result)) = timeout_at(deadline, asked.next()).await {
                // The neighbours of a server that has lost the primary datacenter answer sooner than that.
                let is_stale = self.is_secondary_server()
                    && result.as_ref().is_ok_and(|answer| answer.is_no_news(former));
                if is_enough(&result) && !is_stale || former.is_none() && result.is_ok() {
                    deadline = deadline.min(Instant::now() + OTHERS_WAIT);
                }
                results.push(result);
            }
        }
        choose(results, former)
    }

    /// Returns the servers in gossip, in random order. A server of a secondary datacenter gets those of the primary one.
    pub fn current_servers(&self) -> Vec<Candidate> {
        let kind = if self.is_secondary_server() { Kind::Wan } else { Kind::Lan };
        let mut servers = self.context.signers().map(|client| addresses(&client)).unwrap_or_default();
        fastrand::shuffle(&mut servers);
        servers.into_iter().map(|server| (server, kind)).collect()
    }

    pub fn is_secondary_server(&self) -> bool {
        self.context.cluster.identity().server && !self.context.is_in_primary()
    }

    async fn all_servers(&self, further: &[Candidate]) -> Vec<Candidate> {
        let Context { cluster, data_dir, .. } = &*self.context;
        let identity = cluster.identity();
        let mut own = data_dir.as_deref().map(stored_servers).unwrap_or_default();
        own.extend(addresses(cluster.rpc()));
        own.extend(cluster.raft().map(|raft| raft.peers()).unwrap_or_default());
        own.extend(resolve(&self.joins.lan, identity.server_port).await);
        own.remove(&(identity.advertise, identity.server_port).into());
        let mut all = Vec::from_iter(own.into_iter().map(|server| (server, Kind::Lan)));
        if self.is_secondary_server() {
            if self.primary_named_at.is_some_and(|at| at.elapsed() < ONLY_PRIMARY_TIME) {
                all.clear();
            }
            let mut primary = self.keeper.stored().primary_servers.clone();
            primary.extend(self.current_servers().into_iter().map(|(server, _)| server));
            primary.extend(resolve(&self.joins.wan, identity.server_port).await);
            all.extend(primary.into_iter().map(|server| (server, Kind::Wan)));
        }
        all.retain(|server| !further.contains(server));
        fastrand::shuffle(&mut all);
        further.iter().copied().chain(all).take(CANDIDATES_MAX).collect()
    }

    async fn ask_own_catalog(
        &self,
        server: &Arc<Server>,
        request: &SecretsRequest,
    ) -> Result<Answer, FetchError> {
        let cluster = &self.context.cluster;
        let admissions = Admissions::new(self.context.clone(), server.clone());
        let send = |request: SecretsRequest| {
            let request = HostRequest { action: HostAction::Secrets(request.into()), origin: None, id: None };
            admissions.answer(request, cluster.identity().advertise)
        };
        let ask = async {
            match send(request.clone()).await? {
                HostResponse::UnknownKey => send(self.with_token(request)).await,
                response => Ok(response),
            }
        };
        match timeout(SERVER_WAIT, ask).await {
            Ok(Ok(response)) => accept(response).map(|response| Answer { response, from: None, key: None }),
            Ok(Err(error)) => Err(FetchError::Unavailable(error.to_string())),
            Err(_) => Err(FetchError::Unavailable("the leader did not respond in time".into())),
        }
    }

    async fn ask(
        &self,
        server: Candidate,
        request: &SecretsRequest,
        gets_token: bool,
    ) -> Result<Answer, FetchError> {
        let ask = async {
            let (mut response, mut key) = self.send(server, request.clone()).await?;
            if gets_token && let HostResponse::UnknownKey = response {
                (response, key) = self.send(server, self.with_token(request)).await?;
            }
            Ok(Answer { response: accept(response)?, from: Some(server), key })
        };
        let late = || FetchError::Unavailable(format!("the server {} did not respond in time", server.0));
        timeout(SERVER_WAIT, ask).await.map_err(|_| late())?
    }

    /// Reports to a server that this host has completed a version of the secrets. Returns whether the server confirms that.
    pub async fn report(&self, server: SocketAddr, number: u64) -> bool {
        let request = SecretsRequest { completed: Some(number), ..self.request() };
        let response = timeout(SERVER_WAIT, self.send((server, Kind::Lan), request)).await;
        matches!(response, Ok(Ok((HostResponse::Recorded, _))))
    }

    /// Returns a request that only identifies this host.
    pub fn request(&self) -> SecretsRequest {
        let identity = self.context.cluster.identity();
        SecretsRequest {
            datacenter: identity.datacenter.clone(),
            node: identity.node_name.clone(),
            key: self.keeper.key.public().to_vec(),
            ..SecretsRequest::default()
        }
    }

    /// Connects to the port of a server. If that takes long or fails, it also tries the port for gossip.
    async fn connect(&self, (server, kind): Candidate) -> io::Result<Stream> {
        let context = &*self.context;
        let by_gossip = async {
            sleep(PORT_WAIT).await;
            let pool = context.wan_pool.as_ref().filter(|_| kind == Kind::Wan).unwrap_or(&context.pool);
            let members = pool.members().borrow().clone();
            let member =
                members.values().find(|member| member.is_server() && member.rpc_address() == Some(server));
            let member = member.filter(|member| !["0.1.0", "0.2.0"].contains(&member.tag_or_empty("lictor")));
            gossip_port::open(context, member.ok_or(io::ErrorKind::NotFound)?.address, gossip_port::SECRETS)
                .await
        };
        let direct = Stream::connect_from(context.cluster.rpc().connector().local_address, server);
        match select(pin!(direct), pin!(by_gossip)).await {
            Either::Left((Ok(stream), _)) | Either::Right((Ok(stream), _)) => Ok(stream),
            Either::Left((Err(error), by_gossip)) => by_gossip.await.map_err(|_| error),
            Either::Right((Err(_), direct)) => direct.await,
        }
    }

    /// Returns the servers that have called this host. Without any, it asks the members that it remembers.
    pub async fn heard_servers(&self) -> Vec<Candidate> {
        if lock(&self.keeper.heard).is_empty() {
            let stored = self.keeper.stored();
            let chosen = fastrand::choose_multiple(stored.neighbours.values(), NEIGHBOURS_ASKED);
            let ask = |member| {
                timeout(RESOLVE_WAIT, gossip_port::ask_for_servers(&self.context, &self.keeper, member))
            };
            for servers in
                join_all(chosen.into_iter().copied().map(ask)).await.into_iter().flatten().flatten()
            {
                fastrand::choice(servers)
                    .into_iter()
                    .for_each(|server| self.keeper.hear_of((server, Kind::Lan)));
            }
        }
        std::mem::take(&mut lock(&self.keeper.heard))
    }

    /// Returns a request that registers the key of this host.
    fn with_token(&self, request: &SecretsRequest) -> SecretsRequest {
        SecretsRequest {
            token: Some(self.context.cluster.tokens().own()),
            agent: Some(self.keeper.agent()),
            ..request.clone()
        }
    }

    /// Returns the response, and the ID of the server's key.
    async fn send(
        &self,
        (server, kind): Candidate,
        request: SecretsRequest,
    ) -> Result<(HostResponse, Option<Uuid>), FetchError> {
        let cluster = &self.context.cluster;
        let mut connector: Connector = cluster.rpc().connector().clone();
        if kind == Kind::Wan {
            let primary = cluster.token_resolver().primary_datacenter();
            connector.tls = connector.tls.map(|tls| tls.of_datacenter(primary));
        }
        let stored = self.keeper.stored();
        let known = stored
            .secrets
            .as_ref()
            .map_or(&self.keeper.known_servers.keys, |secrets| &secrets.server_keys)
            .clone();
        let stream = self
            .connect((server, kind))
            .await
            .map_err(|error| FetchError::Unavailable(format!("{server}: {error}")))?;
        let connection = SecretsConnection::over(stream, &connector, server, known).await.map_err(
            |error| match error {
                ConnectError::Untrusted(text) => FetchError::Refused(format!("{text}; {NO_TRUST}")),
                error => FetchError::Unavailable(format!("{server}: {error}")),
            },
        )?;
        let signature = self.keeper.key.sign(&connection.challenge()).map_err(FetchError::Refused)?;
        let key = connection.server_key();
        let response = connection.send(SecretsRequest { signature, ..request }).await;
        Ok((response.map_err(FetchError::Unavailable)?, key))
    }
}

impl Answer {
    /// Returns whether this host has known the key of the server before.
    fn is_known(&self, former: Option<&HostSecrets>) -> bool {
        self.key.is_none_or(|key| former.is_some_and(|former| former.server_keys.contains(&key)))
    }

    /// Returns whether a server of this datacenter has only what this host has.
    fn is_no_news(&self, former: Option<&HostSecrets>) -> bool {
        matches!(self.from, Some((_, Kind::Lan)))
            && former.is_some_and(|former| former.number == self.response.secrets.number)
    }

    /// Checks that an answer may replace the former secrets.
    fn check(&self, former: Option<&HostSecrets>) -> Result<(), FetchError> {
        let (Some(former), SecretsResponse { secrets, is_from_leader, .. }) = (former, &self.response) else {
            return Ok(());
        };
        if secrets.rotation.number < former.rotation.number && *is_from_leader {
            return Err(FetchError::Refused(format!(
                "the servers have a backup from before the last rotation; {NO_TRUST}"
            )));
        }
        // Only a restore into new servers lowers the number.
        if secrets.rotation.number < former.rotation.number
            || secrets.number < former.number && !is_from_leader
        {
            return Err(FetchError::Unavailable("the servers have older secrets than this host".into()));
        }
        let is_new = |authority| !authorities(former).any(|known| known == authority);
        if !self.is_known(Some(former)) && authorities(secrets).any(is_new) {
            return Err(FetchError::Refused(format!(
                "a server with an unknown key offers another authority; {NO_TRUST}"
            )));
        }
        Ok(())
    }
}

fn accept(response: HostResponse) -> Result<SecretsResponse, FetchError> {
    match response {
        HostResponse::Secrets(response) => Ok(*response),
        HostResponse::Refused(reason) => Err(FetchError::Refused(reason)),
        HostResponse::Deferred(reason) => Err(FetchError::Unavailable(reason)),
        _ => Err(FetchError::Unavailable("the servers do not know the key of this host".into())),
    }
}

/// Prefers known servers, and among them the one that the most answers name as a server. A removed server may still run, and
/// neither it nor this host may know of its removal. Without an answer, returns the most serious error.
fn choose(
    results: Vec<Result<Answer, FetchError>>,
    former: Option<&HostSecrets>,
) -> Result<Answer, FetchError> {
    let (mut answers, mut errors) = (Vec::new(), Vec::new());
    for result in results {
        match result.and_then(|answer| answer.check(former).map(|()| answer)) {
            Ok(answer) => answers.push(answer),
            Err(error) => errors.push(error),
        }
    }
    // Each known key has one vote, however many addresses it has.
    let known = answers.iter().filter(|answer| former.is_none() || answer.is_known(former));
    let lists =
        BTreeMap::from_iter(known.map(|answer| (answer.key, answer.response.secrets.server_keys.clone())));
    // All servers of the primary datacenter may be new, and the neighbours of this one know nothing about that.
    if answers.iter().any(|answer| matches!(answer.from, Some((_, Kind::Wan)))) {
        answers.retain(|answer| !answer.is_no_news(former));
    }
    let best = answers.into_iter().max_by_key(|answer| {
        let SecretsResponse { secrets, step, .. } = &answer.response;
        let is_from_primary = answer.from.is_some_and(|(_, kind)| kind == Kind::Wan);
        let votes = lists.values().filter(|list| answer.key.is_none_or(|key| list.contains(&key))).count();
        (answer.is_known(former), votes, secrets.number, answer.from.is_some(), *step, is_from_primary)
    });
    best.ok_or_else(|| {
        errors.into_iter().max().unwrap_or_else(|| FetchError::Unavailable("no server is known".into()))
    })
}

/// Returns the addresses of configured members with the port of servers. Names that cannot be resolved are left out.
async fn resolve(joins: &[JoinAddress], port: u16) -> Vec<SocketAddr> {
    let resolved = join_all(joins.iter().map(|join| timeout(RESOLVE_WAIT, join.resolve(port)))).await;
    let ips = resolved.into_iter().flatten().flatten().flatten().map(|address| address.ip());
    ips.map(|ip: IpAddr| SocketAddr::new(ip, port)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::Rotation;

    fn secrets(number: u64, rotation: u64, authority: &str, servers: &[u128]) -> HostSecrets {
        HostSecrets {
            number,
            rotation: Rotation { number: rotation, ..Rotation::default() },
            authority: authority.into(),
            server_keys: servers.iter().copied().map(Uuid::from_u128).collect(),
            ..HostSecrets::default()
        }
    }

    #[test]
    fn host_takes_a_new_authority_only_from_a_known_server_and_prefers_the_majority() {
        let former = secrets(5, 1, "old", &[1, 2, 3]);
        // The key of each server, whether it leads, and its secrets. Then the server that the host believes.
        for (answers, expected) in [
            (vec![(1, false, secrets(6, 2, "new", &[1, 9]))], Some(1)),
            (vec![(9, true, secrets(6, 2, "new", &[1, 9]))], None),
            (vec![(9, false, secrets(6, 1, "old", &[9]))], Some(9)),
            (
                vec![(9, true, secrets(99, 1, "old", &[1, 9])), (1, false, secrets(5, 1, "old", &[1]))],
                Some(1),
            ),
            (
                vec![(3, false, secrets(5, 1, "old", &[1, 2, 3])), (1, false, secrets(9, 2, "new", &[1, 2]))],
                Some(1),
            ),
            (vec![(1, false, secrets(4, 1, "old", &[1]))], None),
            (vec![(1, true, secrets(4, 1, "old", &[1]))], Some(1)),
            (vec![(1, true, secrets(9, 0, "old", &[1]))], None),
            (
                vec![
                    (3, true, secrets(99, 1, "old", &[3])),
                    (1, false, secrets(6, 1, "old", &[1, 2])),
                    (2, false, secrets(7, 1, "old", &[1, 2])),
                ],
                Some(2),
            ),
        ] {
            let answer = |(key, is_from_leader, secrets)| {
                let response = SecretsResponse { secrets, is_from_leader, ..SecretsResponse::default() };
                Ok(Answer { response, from: None, key: Some(Uuid::from_u128(key)) })
            };
            let chosen = choose(answers.into_iter().map(answer).collect(), Some(&former));
            assert_eq!(chosen.ok().and_then(|answer| answer.key), expected.map(Uuid::from_u128));
        }
    }
}
