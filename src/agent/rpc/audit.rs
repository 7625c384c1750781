//! Records the requests of other agents in the audit log of a server. Forwarded HTTP requests are recorded by their
//! routes.
//!
//! A request is recorded also if it claims to be forwarded by a server, because any agent can claim that.

use std::{net::IpAddr, sync::Arc};

use futures_util::future::join;

use super::handler::RpcHandler;
use lictor_api::audit::{AuditResult, Entry, Object, Outcome, Source};
use lictor_catalog::{
    Command, Invitation, NodeCoordinate, NodeEntry, Reply, Secret, Subscribe, Target, Text, ZoneWrite, fold,
};
use lictor_cluster::pki::requested_identity;
use lictor_rpc::{
    Description, DnsRequest, DnsResponse, ErrorKind, Failure, FollowRequest, FollowResponse, Handler,
    HostAction, HostRequest, HostResponse, HttpRequest, HttpResponse, Pending, Pieces, ProblemReport,
    ProposeRequest, RaftConnection, ReplicaParts, ReplicaRequest, RequestId, ServerIdentity, SignRequest,
    SignResponse, StreamList, TokenRequest, TokenResponse,
};

/// Passes the requests of one connection to the handler of the server.
pub struct AuditedHandler {
    pub inner: Arc<RpcHandler>,
    /// Address of the connection. `None` for the handler that only creates those of connections.
    pub peer: Option<IpAddr>,
}

type Response<T> = Pending<Result<T, Failure>>;

const OK: Outcome = Outcome::new(AuditResult::Ok);

impl AuditedHandler {
    /// Starts the entry for a request. Returns `None` while the log is off. Otherwise the request gets an ID if it has
    /// none, so that the next server uses the same one.
    fn entry(
        &self,
        method: &str,
        is_write: bool,
        token: &Secret,
        id: &mut Option<RequestId>,
    ) -> Option<Entry> {
        self.inner.audit.is_on().then(|| {
            let mut entry = self.entry_for(method, None, id);
            entry.is_write = is_write;
            entry.set_token(token.clone());
            entry
        })
    }

    fn entry_for(&self, method: &str, client: Option<IpAddr>, id: &mut Option<RequestId>) -> Entry {
        let source = Source { address: self.peer, client, via: Text::default() };
        let id = *id.get_or_insert_with(RequestId::random);
        Entry::new(&self.inner.audit, &self.inner.cluster, id, source, format!("RPC {method}"))
    }

    /// Returns whether a node has the address of this connection.
    fn is_peer(&self, node: &str) -> bool {
        let catalog = self.inner.server.raft().catalog();
        catalog.node(&fold(node)).is_some_and(|entry| entry.node().address.parse().ok() == self.peer)
    }

    fn entry_of_command(&self, request: &mut ProposeRequest) -> Option<Entry> {
        if !self.inner.audit.is_on() {
            return None;
        }
        let node = |name: &str| Object::default().with("node", name);
        let (method, objects) = match &request.command {
            Some(Command::Coordinates(_) | Command::Zone(ZoneWrite::RequestMark))
                if request.is_from_server =>
            {
                return None;
            }
            Some(Command::Coordinates(all)) => ("Coordinate", all.iter().map(|it| node(&it.node)).collect()),
            Some(Command::Register(register)) => {
                let first = register.service.iter().fold(node(&register.node.name), |object, service| {
                    object.with("service", &service.name).with("instance", &service.id)
                });
                let checks = register.checks.iter().map(|check| Object::default().with("check", &check.id));
                ("Register", [first].into_iter().chain(checks).collect())
            }
            Some(Command::Deregister { node: name, target }) => {
                let object = match target {
                    Target::Node => node(name),
                    Target::Service(id) => node(name).with("instance", id),
                    Target::Check(id) => node(name).with("check", id),
                };
                ("Deregister", vec![object])
            }
            _ => ("Propose", Vec::new()),
        };
        let mut entry = self.entry(method, true, &request.token, &mut request.attribution.request)?;
        let agent = match &request.command {
            Some(Command::Register(register)) => Some(&register.node.name),
            Some(Command::Deregister { node, .. }) => Some(node),
            _ => None,
        };
        if let Some(agent) = agent.filter(|_| !request.attribution.accessors.is_empty()) {
            entry.set_stated(agent, &request.attribution.accessors);
        }
        entry.objects = objects;
        Some(entry)
    }

    fn entry_of_host(&self, HostRequest { action, origin, id }: &mut HostRequest) -> Option<Entry> {
        let node = |name: &str| Object::default().with("node", name);
        let action = &*action;
        let (method, token, object) = match action {
            _ if !self.inner.audit.is_on() => return None,
            // The log has the HTTP request that has caused a change of the keys.
            HostAction::Authorities
            | HostAction::Validity { .. }
            | HostAction::Identify { .. }
            | HostAction::ConnectBack(_)
            | HostAction::DescribeInvitation { .. }
            | HostAction::Keyring(_) => {
                return None;
            }
            HostAction::Join { invitation, node: name, .. } => {
                ("Join", None, node(name).with("invitation", &Invitation::id_of(*invitation).to_string()))
            }
            HostAction::Withdraw { token } | HostAction::Leave { token } => {
                let method = if matches!(action, HostAction::Leave { .. }) { "Leave" } else { "Withdraw" };
                let catalog = self.inner.server.raft().catalog();
                let host = catalog.token_by_secret(&token.0).and_then(|token| token.host.as_ref());
                (method, Some(token), host.map(|host| node(&host.node)).unwrap_or_default())
            }
            HostAction::Secrets(request) => {
                ("RegisterHostKey", Some(request.token.as_ref()?), node(&request.node))
            }
            HostAction::SignHttps(request) => ("SignHttps", Some(&request.token), node(&request.node)),
            HostAction::Sign { token, node: name, .. } => ("SignHost", Some(token), node(name)),
        };
        let mut entry = self.entry_for(method, origin.as_ref().map(|origin| origin.address), id);
        entry.is_write = true;
        entry.objects.push(object);
        token.into_iter().for_each(|token| entry.set_token(token.clone()));
        Some(entry)
    }
}

/// Returns a response that also records its result. `judge` gets the content of a response that is no failure.
fn follow<T: Send + 'static>(
    entry: Option<Entry>,
    response: Response<T>,
    judge: fn(&T) -> Outcome,
) -> Response<T> {
    let Some(mut entry) = entry else { return response };
    Box::pin(async move {
        let ((), result) = join(entry.look_up_token(), response).await;
        entry.finish(result.as_ref().map_or_else(|failure| Outcome::of_error(failure.kind()), judge));
        result
    })
}

#[deny(clippy::missing_trait_methods, reason = "each request must reach the inner handler")]
impl Handler for AuditedHandler {
    fn for_peer(&self, address: IpAddr) -> Option<Arc<dyn Handler>> {
        Some(Arc::new(AuditedHandler { inner: self.inner.clone(), peer: Some(address) }))
    }

    fn node(self: Arc<Self>, name: Text, token: Secret) -> Response<Option<Arc<NodeEntry>>> {
        let mut entry = self.entry("Node", false, &token, &mut None);
        entry.iter_mut().for_each(|entry| entry.objects.push(Object::default().with("node", &name)));
        follow(entry, self.inner.clone().node(name, token), |_| OK)
    }

    fn propose(self: Arc<Self>, mut request: ProposeRequest) -> Response<Reply> {
        let judge = |reply: &Reply| if reply.is_ok() { OK } else { Outcome::new(AuditResult::Failed) };
        follow(self.entry_of_command(&mut request), self.inner.clone().propose(request), judge)
    }

    fn http(self: Arc<Self>, request: HttpRequest, body: Pieces) -> Response<(HttpResponse, Pieces)> {
        Box::pin(async move { self.inner.http.answer(self.peer, request, body).await })
    }

    fn is_quick(&self, request: &HttpRequest) -> bool {
        self.inner.is_quick(request)
    }

    fn coordinate(self: Arc<Self>, coordinate: NodeCoordinate, token: Secret) -> Response<()> {
        // Each agent sends its own coordinate several times a minute.
        let is_write = self.inner.audit.is_on() && !self.is_peer(&coordinate.node);
        let mut entry = self.entry("Coordinate", is_write, &token, &mut None);
        entry
            .iter_mut()
            .for_each(|entry| entry.objects.push(Object::default().with("node", &coordinate.node)));
        follow(entry, self.inner.clone().coordinate(coordinate, token), |()| OK)
    }

    fn token(self: Arc<Self>, mut request: TokenRequest) -> Response<TokenResponse> {
        let judge = |it: &TokenResponse| it.refusal.as_ref().map_or(OK, |it| Outcome::of_error(it.into()));
        follow(
            self.entry("Token", false, &request.secret, &mut request.id),
            self.inner.clone().token(request),
            judge,
        )
    }

    fn sign(self: Arc<Self>, mut request: SignRequest) -> Response<SignResponse> {
        let mut entry = self.entry("Sign", true, &request.token, &mut request.id);
        if let Some(entry) = &mut entry {
            let identity = requested_identity(&request.request).map(|id| id.to_string()).unwrap_or_default();
            entry.objects.push(Object::default().with("certificate", &identity));
        }
        let judge = |response: &SignResponse| match response.signed {
            Some(_) => OK,
            None => Outcome::of_error(ErrorKind::RateLimited),
        };
        follow(entry, self.inner.clone().sign(request), judge)
    }

    fn host(
        self: Arc<Self>,
        mut request: HostRequest,
        from: IpAddr,
    ) -> Pending<Result<HostResponse, String>> {
        let (entry, response) = (self.entry_of_host(&mut request), self.inner.clone().host(request, from));
        let Some(mut entry) = entry else { return response };
        Box::pin(async move {
            let result = response.await;
            entry.has_secrets =
                matches!(&result, Ok(HostResponse::Joined(joined)) if !joined.replication_token.0.is_empty());
            entry.finish(match &result {
                Ok(HostResponse::Refused(_) | HostResponse::Deferred(_)) => Outcome::new(AuditResult::Denied),
                Ok(HostResponse::Status(status)) if status.secrets.is_err() => {
                    Outcome::new(AuditResult::Denied)
                }
                Ok(_) => OK,
                Err(_) => Outcome::new(AuditResult::Unknown),
            });
            result
        })
    }

    fn replica(self: Arc<Self>, request: ReplicaRequest) -> Result<ReplicaParts, Failure> {
        let entry = self.entry("Replica", false, &request.token, &mut None);
        let result = self.inner.clone().replica(request);
        if let (Some(entry), Err(failure)) = (entry, &result) {
            entry.finish(Outcome::of_error(failure.kind()));
        }
        result
    }

    fn session_checks(self: Arc<Self>, node: Text, token: Secret) -> Pending<Option<Vec<Text>>> {
        self.inner.clone().session_checks(node, token)
    }

    fn dns(self: Arc<Self>, request: DnsRequest) -> Response<DnsResponse> {
        self.inner.clone().dns(request)
    }

    fn proxy_streams(&self, known: uuid::Uuid) -> StreamList {
        self.inner.proxy_streams(known)
    }

    fn share_events(&self, received: lictor_rpc::SharedEvents) -> lictor_rpc::SharedEvents {
        self.inner.share_events(received)
    }

    fn names(self: Arc<Self>, names: lictor_rpc::HostNames) -> Response<()> {
        self.inner.clone().names(names)
    }

    fn share_names(&self, request: lictor_rpc::SharedNames) -> lictor_rpc::SharedNames {
        self.inner.share_names(request)
    }

    fn link(self: Arc<Self>, call: lictor_rpc::LinkCall) -> Response<lictor_rpc::LinkReply> {
        Box::pin(async move {
            let result = self.inner.clone().link(call).await;
            if self.inner.audit.is_on() && result.as_ref().is_ok_and(|reply| reply.has_secrets) {
                let mut entry = self.entry_for("Link", None, &mut None);
                entry.has_secrets = true;
                entry.finish(OK);
            }
            result
        })
    }

    fn probe(self: Arc<Self>, request: lictor_rpc::ProbeRequest) -> Response<lictor_rpc::ProbeResponse> {
        self.inner.clone().probe(request)
    }

    fn problems(&self, report: ProblemReport) -> Result<(), Failure> {
        self.inner.problems(report)
    }

    fn describe(self: Arc<Self>) -> Response<Description> {
        self.inner.clone().describe()
    }

    fn follow(self: Arc<Self>, request: FollowRequest) -> Response<FollowResponse> {
        self.inner.clone().follow(request)
    }

    fn identity(&self) -> Option<Arc<ServerIdentity>> {
        self.inner.identity()
    }

    fn raft_connection(self: Arc<Self>) -> Box<dyn RaftConnection> {
        self.inner.clone().raft_connection()
    }

    fn is_server(&self, address: IpAddr) -> bool {
        self.inner.is_server(address)
    }
}
