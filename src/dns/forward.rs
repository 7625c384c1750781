//! Queries that one agent forwards to another, and the server that answers them. Client agents forward queries that
//! their replica cannot answer. Servers forward queries for other datacenters of which they have no replica.
//!
//! The query is sent unchanged, together with the settings of the forwarding agent. If recursors must resolve
//! host names, the server returns a partial answer, and the forwarding agent completes it.

use std::{
    collections::HashMap,
    net::IpAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{settings::Settings, zones::StaticZones};
use crate::{
    outage::CatalogState,
    protocol::{Answer, Ede, Rcode},
    respond::{
        Client, FailoverQuery, Forwarding, INVALID_TOKEN, Outcome, Published, Report, Responder, Rights,
        Transport, View, WaitsFor,
    },
    select::{
        elsewhere::is_for_prepared_query,
        part::{Gathered, Part, PartQuery},
    },
};
use lictor_catalog::{Catalog, DnsTarget, Query, Secret, Text, msgpack};
use lictor_io::mutex::lock;

/// Sends queries to a server.
pub trait Forwarder: Send + Sync + 'static {
    /// Returns the response of a server. Fails after a few seconds, or after one second if the server is in another
    /// datacenter.
    fn ask(
        &self,
        query: ForwardedQuery,
    ) -> Pin<Box<dyn Future<Output = Result<ForwardedResponse, ForwardError>> + Send>>;
}

/// Why a forwarded query got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// No server of the datacenter is known to be alive.
    #[error("no server of the datacenter is reachable")]
    Unreachable,
    /// The server does not accept the token of this agent.
    #[error("{0}")]
    Forbidden(String),
    /// For example, no server responded in time.
    #[error("{0}")]
    Failed(String),
}

/// Why a server does not answer a forwarded query.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnswerError {
    /// The query has a token that cannot be used.
    #[error("{0}")]
    InvalidToken(String),
    /// For example, the packet is not a query.
    #[error("{0}")]
    InvalidQuery(String),
}

impl From<String> for AnswerError {
    fn from(text: String) -> AnswerError {
        AnswerError::InvalidQuery(text)
    }
}

/// A query that is forwarded to a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardedQuery {
    pub packet: Bytes,
    /// Whether the client sent the query over TCP.
    pub tcp: bool,
    /// Address of the client. `None` if the forwarding agent sent none.
    pub from: Option<IpAddr>,
    /// [`Settings`] of the forwarding agent, in MessagePack.
    pub settings: Bytes,
    /// Datacenter of the server, if it is not that of the forwarding agent. Otherwise empty.
    pub datacenter: Text,
    /// Prepared query of the forwarding agent's datacenter, which the server executes whatever the queried name is.
    pub prepared_query: Option<Arc<Query>>,
    /// The target that the traffic rules of the forwarding agent have chosen for the queried service.
    pub target: Option<Arc<DnsTarget>>,
    /// The token with whose rights the query is answered. `None` for that of this agent, if its own client sent the
    /// query.
    pub token: Option<Secret>,
}

/// Response of a server to a forwarded query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardedResponse {
    /// The complete response. Empty if the forwarding agent must complete it.
    pub reply: Bytes,
    /// [`PartialAnswer`] in MessagePack. Empty if there is none.
    pub left: Bytes,
    /// Whether the query is for a reverse name without a PTR record in the catalog. Static zones and
    /// recursors of the forwarding agent may have one.
    pub unsure: bool,
    /// If `unsure` is set: whether the queried reverse name exists, because an address in the catalog has
    /// this name or one below it.
    pub name_exists: bool,
    /// Whether the response is NXDOMAIN because the catalog does not have the queried name.
    pub name_is_missing: bool,
}

/// An answer with host names that recursors must resolve.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartialAnswer {
    pub answer: Answer,
    pub for_subnet: bool,
}

/// What a server sends instead of a [`PartialAnswer`] if the settings of the query ask for a part.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct SentPart {
    part: Option<Part>,
}

pub const NO_SERVER: Ede = Ede { code: 23, text: "no server responds" };
const DATACENTER_UNREACHABLE: Ede = Ede { code: 22, text: "no server of the datacenter is reachable" };

impl PartialAnswer {
    /// Decodes the partial answer of another agent. `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<PartialAnswer> {
        let partial: PartialAnswer = msgpack::decode(bytes).ok()?;
        let Answer { items, unresolved, .. } = &partial.answer;
        unresolved.iter().all(|host| host.srv.is_none_or(|srv| srv < items.len())).then_some(partial)
    }
}

/// Answers queries that other agents forward to this server.
pub struct ForwardHandler {
    published: Published,
    /// Forwards queries of client agents to other datacenters.
    forwarder: Arc<dyn Forwarder>,
    /// Decoded settings of other agents by their encoded form, because most queries come with settings that
    /// are known.
    settings: Mutex<HashMap<Bytes, Arc<Settings>, ahash::RandomState>>,
    /// Responders that are not in use.
    responders: Mutex<Vec<Responder>>,
}

/// Result of answering a forwarded query on this server.
enum LocalResult {
    Response(ForwardedResponse),
    /// Another server must answer: the catalog lags, or it is still being rebuilt and lacks the name.
    Incomplete,
    /// The query must be forwarded to this datacenter.
    Elsewhere(Text),
    /// The query must be answered with the rights of this token, because it is for a prepared query that has one.
    QueryToken(Secret),
    /// The query must be forwarded to several datacenters until one has a healthy instance.
    Failover(FailoverQuery),
    /// The query must be answered again with the instances of other datacenters.
    Parts(Box<Gathered>),
}

/// What the owner of a token may read.
struct ReadableCatalog {
    /// `None` for the published catalog, if there is no access control.
    catalog: Option<Arc<Catalog>>,
    /// See [`View::hosts`].
    hosts: Option<Arc<Catalog>>,
    rights: Rights,
}

/// Time limit for a search in other datacenters. A client agent waits a little longer for its server.
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(2500);
/// Time limit for the instances of another datacenter that a policy adds. After it, the response lacks them.
const PART_TIMEOUT: Duration = Duration::from_millis(1200);
/// Maximum number of decoded settings. When it is reached, all are removed.
const SETTINGS_MAX: usize = 1024;
/// Maximum number of unused responders.
const RESPONDERS_MAX: usize = 64;

impl ForwardHandler {
    /// Returns a handler that uses the catalogs of `published`. Settings come with the queries, and static
    /// zones are not used. `forwarder` sends queries to other datacenters.
    pub fn new(published: Published, forwarder: Arc<dyn Forwarder>) -> Self {
        ForwardHandler { published, forwarder, settings: Mutex::default(), responders: Mutex::default() }
    }

    /// Answers a forwarded query. Returns `None` if the queried name is missing in the catalog, and the catalog is
    /// still being rebuilt. Another server can answer then.
    ///
    /// A query of a client agent may be for a name in another datacenter. It is forwarded at most once more: a query
    /// from another datacenter is answered here. Only the failover of a prepared query leads to a third datacenter.
    ///
    /// With access control, the response has only what the token of the query may read.
    ///
    /// # Errors
    /// If the packet is not a query, if the settings cannot be decoded, if the token is invalid, or if the query is for
    /// a server of another datacenter.
    pub fn answer(
        &self,
        query: ForwardedQuery,
    ) -> BoxFuture<'_, Result<Option<ForwardedResponse>, AnswerError>> {
        Box::pin(async move {
            let own_datacenter = self.published.settings.load().datacenter.clone();
            if !query.datacenter.is_empty() && *query.datacenter != *own_datacenter {
                let ForwardedQuery { datacenter, .. } = query;
                let error = format!("this server is in the datacenter {own_datacenter}, not in {datacenter}");
                return Err(error.into());
            }
            if query.target.as_ref().is_some_and(|target| !target.is_valid()) {
                return Err(AnswerError::InvalidQuery("the filter of the target is invalid".into()));
            }
            let settings = self.settings(&query.settings, own_datacenter)?;
            let token = query.token.clone().unwrap_or_default();
            let Some(mut readable) = self.readable(token).await? else { return Ok(None) };
            let stored_token = query.prepared_query.as_ref().map(|query| Secret(query.token.clone()));
            if let Some(token) = stored_token.filter(|token| !token.0.is_empty()) {
                let Some(other) = self.readable_for_query(token, readable).await? else { return Ok(None) };
                readable = other;
            }
            let answer = |readable: &ReadableCatalog, gathered| {
                self.answer_here(&query, &settings, readable, Forwarding::OtherDatacenters, gathered)
            };
            let mut result = answer(&readable, Gathered::default())?;
            if let LocalResult::QueryToken(token) = result {
                let Some(other) = self.readable_for_query(token, readable).await? else { return Ok(None) };
                readable = other;
                result = answer(&readable, Gathered::default())?;
            }
            while let LocalResult::Parts(gathered) = result {
                result =
                    answer(&readable, gather(&*self.forwarder, &query, &settings, true, *gathered).await)?;
            }
            let datacenter = match result {
                LocalResult::Response(response) => return Ok(Some(response)),
                LocalResult::Incomplete | LocalResult::QueryToken(_) | LocalResult::Parts(_) => {
                    return Ok(None);
                }
                LocalResult::Elsewhere(datacenter) => datacenter,
                LocalResult::Failover(failover) => {
                    let found = forward_in_order(&*self.forwarder, &failover, &query).await;
                    let otherwise = || {
                        let (reply, name_is_missing) = (failover.otherwise.into(), failover.name_is_missing);
                        ForwardedResponse { reply, name_is_missing, ..ForwardedResponse::default() }
                    };
                    return Ok(Some(found.unwrap_or_else(otherwise)));
                }
            };
            match self.forwarder.ask(ForwardedQuery { datacenter, ..query.clone() }).await {
                Ok(response) => Ok(Some(response)),
                Err(error) => {
                    let forwarding = Forwarding::Failed(error.ede());
                    match self.answer_here(&query, &settings, &readable, forwarding, Gathered::default())? {
                        LocalResult::Response(response) => Ok(Some(response)),
                        _ => Ok(None),
                    }
                }
            }
        })
    }

    /// Returns what the owner of a token may read. `None` if another server may know the token.
    async fn readable(&self, token: Secret) -> Result<Option<ReadableCatalog>, AnswerError> {
        let Some(catalogs) = &self.published.token_catalogs else {
            return Ok(Some(ReadableCatalog { catalog: None, hosts: None, rights: Rights::Unlimited }));
        };
        let rights = if catalogs.is_own(&token) { Rights::OwnToken } else { Rights::ForwardedToken };
        let catalog = catalogs.find(token).await.map_err(AnswerError::InvalidToken)?;
        Ok(catalog.map(|catalog| ReadableCatalog { catalog: Some(catalog), hosts: None, rights }))
    }

    /// Returns what a prepared query with this token may read. `readable` is for the sender of the DNS query. `None` if
    /// another server may know the token.
    async fn readable_for_query(
        &self,
        token: Secret,
        readable: ReadableCatalog,
    ) -> Result<Option<ReadableCatalog>, AnswerError> {
        let Some(catalogs) = &self.published.token_catalogs else { return Ok(Some(readable)) };
        let (hosts, rights) = (readable.catalog, Rights::PreparedQuery);
        let catalog = catalogs.find(token).await.map_err(AnswerError::InvalidToken)?;
        Ok(catalog.map(|catalog| ReadableCatalog { catalog: Some(catalog), hosts, rights }))
    }

    fn answer_here(
        &self,
        query: &ForwardedQuery,
        settings: &Settings,
        readable: &ReadableCatalog,
        forwarding: Forwarding,
        gathered: Gathered,
    ) -> Result<LocalResult, String> {
        if self.published.freshness.get() == CatalogState::Forwarded {
            return Ok(LocalResult::Incomplete);
        }
        let unused = lock(&self.responders).pop();
        let responder = unused.unwrap_or_else(|| Responder::new(fastrand::u64(..)));
        let mut responder = responder.with_forwarding(forwarding).with_gathered(gathered);
        let (zones, snapshot) = (StaticZones::default(), self.published.load());
        let prepared_query = query.prepared_query.as_deref();
        let published = snapshot.view();
        let catalog = readable.catalog.as_deref().or(published.catalog);
        let (hosts, rights) = (readable.hosts.as_deref(), readable.rights);
        let mut view = View {
            catalog,
            settings,
            zones: &zones,
            prepared_query,
            target: query.target.as_deref(),
            hosts,
            rights,
            ..published
        };
        let may_fail_over = || prepared_query.is_none() && is_for_prepared_query(&query.packet, settings);
        if !query.datacenter.is_empty() && !may_fail_over() {
            view = view.without_other_datacenters();
        }
        let transport = if query.tcp { Transport::Tcp } else { Transport::Udp };
        let client = Client { transport, ip: query.from.ok_or("the query has no source address")? };
        let mut reply = Vec::new();
        let Report { outcome, name_is_missing, reverse_without_ptr, .. } =
            responder.respond_with_report(&view, &client, &query.packet, &mut reply);
        let part = responder.part.take().map(|part| *part);
        let mut responders = lock(&self.responders);
        if responders.len() < RESPONDERS_MAX {
            responders.push(responder);
        }
        drop(responders);
        let response = match outcome {
            Outcome::NoResponse => return Err("the packet is not a query".into()),
            Outcome::Deferred(deferred) => match deferred.waits_for {
                WaitsFor::CompleteCatalog { .. } => return Ok(LocalResult::Incomplete),
                WaitsFor::Catalog { datacenter: Some(datacenter), .. } => {
                    return Ok(LocalResult::Elsewhere(datacenter));
                }
                WaitsFor::QueryToken(token) => return Ok(LocalResult::QueryToken(token)),
                WaitsFor::Failover { failover, .. } => return Ok(LocalResult::Failover(failover)),
                WaitsFor::Parts(gathered) => return Ok(LocalResult::Parts(gathered)),
                _ if reverse_without_ptr.is_some() => ForwardedResponse::default(),
                WaitsFor::Hosts { answer, for_subnet, .. } => {
                    let left = msgpack::encode(&PartialAnswer { answer, for_subnet });
                    let left = left.map_err(|error| error.to_string())?.into();
                    ForwardedResponse { left, ..ForwardedResponse::default() }
                }
                // Recursors must answer the query as a whole.
                // The settings of another agent contain no fallback.
                WaitsFor::Recursors
                | WaitsFor::Target { .. }
                | WaitsFor::Catalog { .. }
                | WaitsFor::Signature { .. }
                | WaitsFor::ReverseName
                | WaitsFor::FormerName { .. }
                | WaitsFor::Tsig
                | WaitsFor::Fallback { .. } => ForwardedResponse::default(),
            },
            Outcome::Answered if part.is_some() => {
                let left = msgpack::encode(&SentPart { part }).map_err(|error| error.to_string())?.into();
                ForwardedResponse { left, ..ForwardedResponse::default() }
            }
            Outcome::Answered => {
                ForwardedResponse { reply: reply.into(), name_is_missing, ..ForwardedResponse::default() }
            }
        };
        Ok(LocalResult::Response(ForwardedResponse {
            unsure: reverse_without_ptr.is_some(),
            name_exists: reverse_without_ptr == Some(true),
            ..response
        }))
    }

    /// Decodes the settings of another agent, which may be in another datacenter. Names without a datacenter are
    /// nevertheless in that of this server.
    fn settings(&self, encoded: &Bytes, own_datacenter: String) -> Result<Arc<Settings>, String> {
        if let Some(known) = lock(&self.settings).get(encoded) {
            return Ok(known.clone());
        }
        let mut decoded: Settings = msgpack::decode(encoded)?;
        // A sender in another datacenter must not resolve missing host names, because it would search the wrong catalog.
        decoded.sender_has_fallback = !decoded.fallback.is_empty() && decoded.datacenter == own_datacenter;
        decoded.fallback.clear();
        if decoded.datacenter != own_datacenter {
            decoded.is_client_elsewhere = true;
            // This server may know another node with the same name.
            decoded.node.clear();
            decoded.datacenter = own_datacenter;
        }
        let (decoded, mut known) = (Arc::new(decoded), lock(&self.settings));
        if known.len() >= SETTINGS_MAX {
            known.clear();
        }
        // Copies the key, because `encoded` is a part of a larger buffer, which could not be freed otherwise.
        known.insert(Bytes::copy_from_slice(encoded), decoded.clone());
        Ok(decoded)
    }
}

/// Asks for all missing parts of a query at the same time. A client agent asks the servers of its own datacenter.
pub async fn gather(
    forwarder: &dyn Forwarder,
    query: &ForwardedQuery,
    settings: &Settings,
    is_server: bool,
    mut gathered: Gathered,
) -> Gathered {
    let mut pending = Vec::new();
    for PartQuery { target, kind } in &gathered.missing {
        let settings =
            msgpack::encode(&Settings { part: Some(*kind), ..settings.clone() }).unwrap_or_default().into();
        let datacenter = if is_server { target.datacenter.clone() } else { Text::default() };
        let query =
            ForwardedQuery { settings, datacenter, target: Some(Arc::new(target.clone())), ..query.clone() };
        pending.push(timeout(PART_TIMEOUT, forwarder.ask(query)));
    }
    let responses = join_all(pending).await;
    for (query, response) in std::mem::take(&mut gathered.missing).into_iter().zip(responses) {
        let response = response.ok().and_then(Result::ok);
        let sent = response.and_then(|response| msgpack::decode::<SentPart>(&response.left).ok());
        gathered.received.push((query, sent.and_then(|sent| sent.part)));
    }
    gathered.rounds += 1;
    gathered
}

/// Forwards a query to one datacenter after the other, until one has a healthy instance. Returns `None` if this takes
/// longer than [`FAILOVER_TIMEOUT`].
pub async fn forward_in_order(
    forwarder: &dyn Forwarder,
    failover: &FailoverQuery,
    query: &ForwardedQuery,
) -> Option<ForwardedResponse> {
    match timeout(FAILOVER_TIMEOUT, ask_in_order(forwarder, failover, query)).await {
        Ok(Ok(found)) => found,
        _ => (!failover.unreachable.is_empty()).then(|| ForwardedResponse {
            reply: failover.unreachable.clone().into(),
            ..ForwardedResponse::default()
        }),
    }
}

/// Fails if no datacenter has a healthy instance, and one of them could not answer.
async fn ask_in_order(
    forwarder: &dyn Forwarder,
    failover: &FailoverQuery,
    query: &ForwardedQuery,
) -> Result<Option<ForwardedResponse>, ForwardError> {
    let mut otherwise = Ok(None);
    for (at, datacenter) in failover.datacenters.iter().enumerate() {
        let (datacenter, prepared_query) = (datacenter.clone(), failover.query.clone());
        let target = failover.targets.get(at).cloned();
        let error =
            match forwarder.ask(ForwardedQuery { datacenter, prepared_query, target, ..query.clone() }).await
            {
                Ok(response) if response.has_instances() => return Ok(Some(response)),
                Ok(response) if response.code() == Some(Rcode::NxDomain as u8) => continue,
                Ok(_) => ForwardError::Failed("its response is an error".into()),
                Err(error) => error,
            };
        tracing::debug!(%error, "another datacenter does not answer a DNS query");
        otherwise = Err(error);
    }
    otherwise
}

impl ForwardedResponse {
    /// Returns whether the name exists and has healthy instances.
    fn has_instances(&self) -> bool {
        !self.left.is_empty() || self.code() == Some(Rcode::NoError as u8)
    }

    fn code(&self) -> Option<u8> {
        self.reply.get(3).map(|flags| flags & 0xf)
    }
}

impl ForwardError {
    /// Returns the extended error of a SERVFAIL response.
    pub(super) fn ede(&self) -> Ede {
        match self {
            ForwardError::Unreachable => DATACENTER_UNREACHABLE,
            ForwardError::Forbidden(_) => INVALID_TOKEN,
            ForwardError::Failed(_) => NO_SERVER,
        }
    }
}
