//! Finds the method of each call, and checks access rules, rate limits and the token before its handler runs.

use std::{future::ready, net::IpAddr, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt, stream};
use hyper::{
    HeaderMap, Request, Response, StatusCode,
    header::{CONTENT_TYPE, HeaderValue},
};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};
use tonic::{Code, Status, Streaming, body::Body, codec::EncodeBody};

use super::{
    audit::Audited,
    call::{Call, Messages, status},
    method::{self, Handler, Method, Traffic},
    quotas::Quotas,
    resolver::Names,
    server_lists::{self, ServerLists},
};
use crate::http::{
    counters::{Counters, Refused},
    request::{Api, Query},
    response::HttpError,
    routing::{RateLimiter, access, blocked, rights},
    settings::Settings,
};
use lictor_catalog::Secret;
use lictor_cluster::TokenPurpose;
use lictor_rpc::Encoded;

pub struct Router {
    api: Arc<Api>,
    pub counters: Arc<Counters>,
    rate_limiter: Arc<RateLimiter>,
    /// Limits the number of messages that are received at the same time.
    bodies: Semaphore,
    servers: watch::Sender<ServerLists>,
    pub names: Arc<Names>,
    pub quotas: Arc<Quotas>,
}

const GRPC: &str = "application/grpc";

impl Router {
    pub fn new(
        api: Arc<Api>,
        counters: Arc<Counters>,
        rate_limiter: Arc<RateLimiter>,
        quotas: Arc<Quotas>,
    ) -> Router {
        let bodies = Semaphore::new(api.settings.load().limits.bodies_max);
        let names = Arc::new(Names::new(api.dns.endpoint_finder(), counters.clone(), quotas.clone()));
        Router {
            api,
            counters,
            rate_limiter,
            bodies,
            servers: watch::Sender::new(ServerLists::default()),
            names,
            quotas,
        }
    }

    pub fn settings(&self) -> Arc<Settings> {
        self.api.settings.load_full()
    }

    /// Keeps the lists of servers current, once for all streams.
    pub async fn follow_servers(self: Arc<Self>) {
        server_lists::follow(&self.api.cluster, &self.servers).await;
    }

    /// Makes refused clients a problem of the agent. Never returns.
    pub async fn report_refusals(self: Arc<Self>) {
        self.quotas.report(self.api.cluster.supervisor()).await;
    }

    /// Answers a call. `client` is the address of its connection; a Unix socket has none.
    pub async fn answer(&self, request: Request<Body>, client: Option<IpAddr>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let is_grpc =
            head.headers.get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(GRPC.as_bytes()));
        if !is_grpc || head.method != hyper::Method::POST {
            let text = "this port serves only gRPC: expected POST with the content type application/grpc";
            let mut response = Status::invalid_argument(text).into_http();
            *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
            return response;
        }
        if let Some(encoding) = head.headers.get("grpc-encoding").filter(|it| it.as_bytes() != b"identity") {
            let text = format!("grpc-encoding: found {encoding:?}; expected messages without compression");
            return Status::unimplemented(text).into_http();
        }
        let token = token(&head.headers, client, self.api.cluster.tokens().get(TokenPurpose::Default));
        let has_own_token = !rights::token(&Query::default(), &head.headers).0.is_empty();
        let call = Call {
            api: self.api.clone(),
            token,
            has_own_token,
            client,
            servers: self.servers.subscribe(),
            names: self.names.clone(),
            request_id: None,
        };
        let outcome = self.call(head.uri.path(), call, body).await;
        let (code, from) =
            (outcome.as_ref().err().map_or(Code::Ok, Status::code), client.map(tracing::field::display));
        tracing::debug!(method = head.uri.path(), ?code, from, "gRPC call answered");
        outcome.map_or_else(Status::into_http, |body| {
            let mut response = Response::new(body);
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
            response
        })
    }

    async fn call(&self, path: &str, mut call: Call, body: Body) -> Result<Body, Status> {
        let method = method::find(path)?;
        let mut audited = self.api.audit.is_on().then(|| Box::new(Audited::new(method, &mut call)));
        let result = self.call_method(method, call, body, audited.as_deref_mut()).await;
        match audited {
            Some(audited) => audited.finish(result),
            None => result,
        }
    }

    async fn call_method(
        &self,
        method: &Method,
        call: Call,
        body: Body,
        mut audited: Option<&mut Audited>,
    ) -> Result<Body, Status> {
        self.check_access(method, call.client).map_err(status)?;
        let messages: Messages = match method.handler {
            Handler::Unary(handler) => {
                let request = self.receive(body).await?;
                if let Some(audited) = &mut audited {
                    Box::pin(audited.receive(request.clone())).await;
                }
                call.check_token(method.token).await?;
                let response = handler(call, request).await?;
                if let Some(audited) = audited {
                    audited.respond(&response);
                }
                Box::pin(stream::once(ready(Ok(response))))
            }
            Handler::Watch(handler) => {
                let request = self.receive(body).await?;
                let accessor = call.check_token(method.token).await?;
                let end = call.clone().ended(accessor).map(Err).into_stream();
                Box::pin(stream::select(handler(call, request)?, end))
            }
            Handler::Duplex(handler) => {
                call.check_token(method.token).await?;
                return handler(call, body).await;
            }
        };
        Ok(Body::new(EncodeBody::new_server(Encoded, messages, None, Default::default(), None)))
    }

    fn check_access(&self, method: &Method, client: Option<IpAddr>) -> Result<(), HttpError> {
        let settings = self.api.settings.load();
        method
            .http_path
            .into_iter()
            .chain([method.path])
            .try_for_each(|path| blocked::may_ask(&settings, path, ""))?;
        match method.traffic {
            Traffic::Dns => return Ok(()),
            Traffic::Write => access::may_write(&settings, client)?,
            Traffic::Read => {}
        }
        let is_read = method.traffic == Traffic::Read;
        self.rate_limiter.take(&settings.rates, method.path, is_read, &self.counters, Instant::now())
    }

    /// Returns the first message of a call.
    async fn receive(&self, body: Body) -> Result<Bytes, Status> {
        let (bytes_max, wait) = {
            let limits = &self.api.settings.load().limits;
            (limits.body_bytes_max, limits.body_wait)
        };
        let received = async {
            let _permit = self.bodies.acquire().await;
            Streaming::new_request(Encoded, body, None, Some(bytes_max)).message().await
        };
        match timeout(wait, received).await {
            Ok(Ok(message)) => {
                message.ok_or_else(|| Status::invalid_argument("the call has no message; expected one"))
            }
            Ok(Err(error)) if error.code() == Code::OutOfRange => {
                self.counters.refused(Refused::BodyBytes);
                Err(Status::resource_exhausted(error.message()))
            }
            Ok(Err(error)) => Err(error),
            Err(_) => {
                self.counters.refused(Refused::BodyWait);
                Err(Status::deadline_exceeded("the message of the call took too long"))
            }
        }
    }
}

/// Returns the token of a call. Only clients on this host get the default token of the agent, because a gRPC port may be
/// open to hosts that cannot reach the HTTP API.
fn token(headers: &HeaderMap, client: Option<IpAddr>, default: Secret) -> Secret {
    let token = rights::token(&Query::default(), headers);
    if token.0.is_empty() && client.is_none_or(|address| address.is_loopback()) { default } else { token }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_on_this_host_get_the_default_token() {
        for (sent, client, expected) in [
            ("", "127.0.0.9", "default"),
            ("", "::1", "default"),
            ("", "a Unix socket", "default"),
            ("", "10.0.0.1", ""),
            ("own", "127.0.0.1", "own"),
        ] {
            let headers = HeaderMap::from_iter([(
                lictor_cluster::requests::own_request::TOKEN_HEADER.parse().unwrap(),
                sent.parse().unwrap(),
            )]);
            assert_eq!(
                &*token(&headers, client.parse().ok(), Secret("default".into())).0,
                expected,
                "{client}"
            );
        }
    }
}
