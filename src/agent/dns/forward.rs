//! Forwards DNS queries to servers: those of this datacenter, or of another one. Servers answer them with the rights of
//! the token for DNS of the agent that has received the query from its client, unless that has sent a token.

use std::{sync::Arc, time::Duration};

use lictor_api::http::Pending;
use lictor_catalog::Secret;
use lictor_cluster::{Cluster, Datacenter, Server};
use lictor_dns::{self as dns, ForwardError, ForwardedQuery, ForwardedResponse};
use lictor_rpc as rpc;
use lictor_rpc::{CallError, DnsRequest, DnsResponse, Failure};

/// Forwards DNS queries from a client agent to a server.
pub struct DnsForward {
    pub cluster: Arc<Cluster>,
}

/// Forwards DNS queries from a server to another datacenter, or to the leader while this server lags.
pub struct DatacenterForward {
    pub cluster: Arc<Cluster>,
}

/// Timeout for one response. The DNS client waits a little longer, and another server may be tried in the
/// meantime.
const DNS_TIMEOUT: Duration = Duration::from_secs(3);

impl dns::Forwarder for DnsForward {
    fn ask(&self, mut query: ForwardedQuery) -> Pending<'static, Result<ForwardedResponse, ForwardError>> {
        let token = query.token.take().unwrap_or_else(|| self.cluster.tokens().dns());
        self.cluster.known_datacenters().query_forwarded();
        Box::pin(ask_own_server(Some(self.cluster.rpc().clone()), query, token))
    }
}

/// Sends a query to a server of this datacenter. `rpc` is `None` if no suitable server is known.
async fn ask_own_server(
    rpc: Option<rpc::Client>,
    query: ForwardedQuery,
    token: Secret,
) -> Result<ForwardedResponse, ForwardError> {
    let response = rpc.ok_or(ForwardError::Unreachable)?.dns(&request(query, token), DNS_TIMEOUT).await;
    response.map(forwarded_response).map_err(|error| match error {
        CallError::Forbidden(reason) => ForwardError::Forbidden(reason),
        other => ForwardError::Failed(other.to_string()),
    })
}

impl dns::Forwarder for DatacenterForward {
    fn ask(&self, mut query: ForwardedQuery) -> Pending<'static, Result<ForwardedResponse, ForwardError>> {
        if query.datacenter.is_empty() {
            let leader = self.cluster.leader().map(|leader| self.cluster.rpc().at(leader));
            let token = query.token.take().unwrap_or_else(|| self.cluster.tokens().dns());
            return Box::pin(ask_own_server(leader, query, token));
        }
        let token = self.token_elsewhere(&mut query);
        let cluster = self.cluster.clone();
        Box::pin(async move {
            let datacenters = cluster.datacenters().ok_or(ForwardError::Unreachable)?;
            datacenters.wait_for_rejoin(&query.datacenter).await;
            let datacenter = datacenters.get(&query.datacenter).map_err(|_| ForwardError::Unreachable)?;
            ask_datacenter(&cluster, &datacenter, request(query, token))
                .await
                .map(forwarded_response)
                .map_err(|error| match error {
                    CallError::NoServers | CallError::Dial(_) | CallError::Denied(_) => {
                        ForwardError::Unreachable
                    }
                    CallError::Forbidden(reason) => ForwardError::Forbidden(reason),
                    other => ForwardError::Failed(other.to_string()),
                })
        })
    }
}

/// Sends a query to another datacenter, and repeats it if that does not know the token of a new host yet.
async fn ask_datacenter(
    cluster: &Cluster,
    datacenter: &Datacenter,
    request: DnsRequest,
) -> Result<DnsResponse, CallError> {
    let result = datacenter.dns(&request).await;
    if matches!(result, Err(CallError::Forbidden(_)))
        && let Some(token) =
            cluster.read_source().catalog().substitute_for_dns(&request.token, datacenter.name())
    {
        return datacenter.dns(&DnsRequest { token, ..request }).await;
    }
    result
}

impl DatacenterForward {
    /// Returns the token with which another datacenter answers a query. It is empty if the token is valid only in this
    /// datacenter. A prepared query with such a token is executed without a token.
    fn token_elsewhere(&self, query: &mut ForwardedQuery) -> Secret {
        let tokens = self.cluster.token_resolver();
        if let Some(prepared) = query.prepared_query.as_mut().filter(|prepared| !prepared.token.is_empty()) {
            let token = tokens.for_other_datacenters(Secret(prepared.token.clone()));
            if token.0.is_empty() {
                Arc::make_mut(prepared).token = token.0.clone();
                return token;
            }
        }
        tokens.for_other_datacenters(query.token.take().unwrap_or_else(|| tokens.agent_tokens().dns()))
    }
}

/// Finds what the tokens of other agents and of prepared queries may read on this server.
pub struct TokenCatalogs {
    pub server: Arc<Server>,
}

impl dns::TokenCatalogs for TokenCatalogs {
    fn find(&self, token: Secret) -> dns::PendingCatalog {
        let server = self.server.clone();
        Box::pin(async move {
            match server.catalog_for(&token).await {
                Ok(catalog) => Ok(Some(catalog)),
                Err(Failure::NoLeader) => Ok(None),
                Err(error) => Err(error.to_string()),
            }
        })
    }

    fn is_own(&self, token: &Secret) -> bool {
        self.server.fits_replicas(token)
    }
}

fn request(query: ForwardedQuery, token: Secret) -> DnsRequest {
    let ForwardedQuery { packet, tcp, from, settings, datacenter, prepared_query, target, token: _ } = query;
    DnsRequest { packet, tcp, from, settings, datacenter, prepared_query, target, token }
}

fn forwarded_response(response: DnsResponse) -> ForwardedResponse {
    let DnsResponse { reply, left, unsure, name_exists, name_is_missing, .. } = response;
    ForwardedResponse { reply, left, unsure, name_exists, name_is_missing }
}
