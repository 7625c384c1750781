//! Handles RPC requests of other agents on a server: proposes their commands, and answers forwarded HTTP
//! requests and DNS queries.

use std::{net::IpAddr, sync::Arc};

use lictor_admission::Admissions;
use lictor_api::{audit::AuditLog, http::ForwardHandler};
use lictor_catalog::{
    Command, NodeCoordinate, NodeEntry, Reply, Secret, Subscribe, Text, View, ZoneWrite,
    acl::{Operation, Resource, Right},
};
use lictor_cluster::{Cluster, Rights, Sender, Server, TokenScope};
use lictor_dns::{self as dns, ForwardedQuery};
use lictor_rpc as rpc;
use lictor_rpc::{
    Description, DnsRequest, DnsResponse, Failure, FollowRequest, FollowResponse, HttpRequest, HttpResponse,
    Pending, Pieces, ProposeRequest, RaftConnection, ReplicaParts, ReplicaRequest, ServerIdentity,
    SignRequest, SignResponse, StreamList, TokenRequest, TokenResponse,
};

pub struct RpcHandler {
    pub cluster: Arc<Cluster>,
    pub server: Arc<Server>,
    pub http: ForwardHandler,
    pub dns: dns::ForwardHandler,
    pub hosts: Admissions,
    pub names: Arc<crate::names::ServerNames>,
    pub audit: Arc<AuditLog>,
}

impl rpc::Handler for RpcHandler {
    fn node(self: Arc<Self>, name: Text, token: Secret) -> Pending<Result<Option<Arc<NodeEntry>>, Failure>> {
        Box::pin(async move {
            if self.server.lags_behind_leader() {
                // The agent would compare its registrations with outdated ones. It tries another server.
                return Err(Failure::NoLeader);
            }
            let catalog = self.server.raft().catalog();
            let authorization = self.cluster.token_resolver().authorize(&token, TokenScope::Catalog).await;
            let authorization = authorization.map_err(|error| self.server.token_failure(error))?;
            Ok(View::new(catalog, authorization).node_with_permitted_services(&name))
        })
    }

    fn session_checks(self: Arc<Self>, node: Text, token: Secret) -> Pending<Option<Vec<Text>>> {
        Box::pin(async move {
            let authorization =
                self.cluster.token_resolver().authorize(&token, TokenScope::Catalog).await.ok()?;
            let may_write = authorization
                .is_none_or(|rights| rights.may(&Right::new(Resource::Node, Operation::Write, &*node)));
            may_write.then(|| self.server.raft().catalog().session_checks(&node))
        })
    }

    fn propose(self: Arc<Self>, request: ProposeRequest) -> Pending<Result<Reply, Failure>> {
        let ProposeRequest { command, forwarded, token, is_from_server, attribution } = request;
        let (command, is_checked) = match command {
            Some(command @ (Command::Register(_) | Command::Deregister { .. })) => (command, true),
            // A server has checked the right to each of these coordinates when it received them.
            Some(command @ Command::Coordinates(_)) => (command, !is_from_server),
            Some(command @ Command::Zone(ZoneWrite::RequestMark)) if is_from_server => (command, false),
            _ => {
                let text = "Propose: only registrations and coordinates are accepted";
                return Box::pin(std::future::ready(Err(Failure::Other(text.into()))));
            }
        };
        let sender = if forwarded { Sender::Server } else { Sender::ClientAgent };
        Box::pin(async move {
            let rights = if is_checked { Rights::OfToken(&token) } else { Rights::Unchecked };
            Ok(self.server.propose_via_leader(sender, command, rights, attribution).await?)
        })
    }

    fn http(
        self: Arc<Self>,
        request: HttpRequest,
        body: Pieces,
    ) -> Pending<Result<(HttpResponse, Pieces), Failure>> {
        Box::pin(async move { self.http.answer(None, request, body).await })
    }

    fn is_quick(&self, request: &HttpRequest) -> bool {
        ForwardHandler::is_quick(request)
    }

    fn dns(self: Arc<Self>, request: DnsRequest) -> Pending<Result<DnsResponse, Failure>> {
        let DnsRequest { packet, tcp, from, settings, datacenter, prepared_query, target, token } = request;
        let token = Some(token);
        let is_of_target = target.is_some();
        let query = ForwardedQuery { packet, tcp, from, settings, datacenter, prepared_query, target, token };
        Box::pin(async move {
            let response = self.dns.answer(query).await.map_err(|error| match error {
                dns::AnswerError::InvalidToken(reason) => Failure::Forbidden(reason),
                dns::AnswerError::InvalidQuery(reason) => Failure::Other(reason),
            })?;
            // The client agent then tries another server.
            let response = response.ok_or(Failure::NoLeader)?;
            let dns::ForwardedResponse { reply, left, unsure, name_exists, name_is_missing } = response;
            Ok(DnsResponse { reply, left, unsure, name_exists, name_is_missing, is_of_target })
        })
    }

    fn coordinate(
        self: Arc<Self>,
        coordinate: NodeCoordinate,
        token: Secret,
    ) -> Pending<Result<(), Failure>> {
        Box::pin(async move {
            if let Some(authorization) =
                self.cluster.token_resolver().authorize(&token, TokenScope::Catalog).await?
            {
                authorization.check(&Right::new(Resource::Node, Operation::Write, &*coordinate.node))?;
            }
            self.cluster.update_coordinate(coordinate);
            Ok(())
        })
    }

    fn token(self: Arc<Self>, request: TokenRequest) -> Pending<Result<TokenResponse, Failure>> {
        Box::pin(async move { self.cluster.token_resolver().describe(request).await })
    }

    fn sign(self: Arc<Self>, request: SignRequest) -> Pending<Result<SignResponse, Failure>> {
        let sender = if request.forwarded { Sender::Server } else { Sender::ClientAgent };
        Box::pin(async move { self.server.sign(sender, request).await })
    }

    fn host(
        self: Arc<Self>,
        request: rpc::HostRequest,
        from: IpAddr,
    ) -> Pending<Result<rpc::HostResponse, String>> {
        Box::pin(async move { self.hosts.answer(request, from).await.map_err(|error| error.to_string()) })
    }

    fn proxy_streams(&self, known: uuid::Uuid) -> StreamList {
        self.server.proxy_streams().list(known)
    }

    fn share_events(&self, received: rpc::SharedEvents) -> rpc::SharedEvents {
        self.server.write_events().receive(received)
    }

    fn names(self: Arc<Self>, names: rpc::HostNames) -> Pending<Result<(), Failure>> {
        Box::pin(async move { self.names.receive(names).await })
    }

    fn share_names(&self, request: rpc::SharedNames) -> rpc::SharedNames {
        self.names.receive_shared(&request)
    }

    fn link(self: Arc<Self>, call: rpc::LinkCall) -> Pending<Result<rpc::LinkReply, Failure>> {
        Box::pin(async move { self.server.link().answer(call).await })
    }

    fn probe(self: Arc<Self>, request: rpc::ProbeRequest) -> Pending<Result<rpc::ProbeResponse, Failure>> {
        Box::pin(async move { Ok(self.server.external_checks().repeat(&request).await) })
    }

    fn problems(&self, report: rpc::ProblemReport) -> Result<(), Failure> {
        self.server.receive_problems(report)
    }

    fn replica(self: Arc<Self>, request: ReplicaRequest) -> Result<ReplicaParts, Failure> {
        self.server.feed_replica(request)
    }

    fn describe(self: Arc<Self>) -> Pending<Result<Description, Failure>> {
        Box::pin(std::future::ready(Ok(self.server.describe())))
    }

    fn follow(self: Arc<Self>, request: FollowRequest) -> Pending<Result<FollowResponse, Failure>> {
        Box::pin(std::future::ready(Ok(self.server.follow(&request))))
    }

    fn identity(&self) -> Option<Arc<ServerIdentity>> {
        self.cluster.rpc().identity()
    }

    fn raft_connection(self: Arc<Self>) -> Box<dyn RaftConnection> {
        Box::new(self.server.raft().answer_connection())
    }

    fn is_server(&self, address: IpAddr) -> bool {
        self.cluster.rpc().is_server(address)
    }
}
