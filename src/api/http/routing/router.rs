//! Finds the route of each request. Requests that reach no handler are answered here:
//! unknown paths, wrong methods, and requests that access rules or limits reject.

use std::{borrow::Cow, net::IpAddr, sync::Arc};

use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Version,
    header::{ACCEPT_ENCODING, HOST, HeaderName},
};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};
use tracing::Instrument;

use super::{
    AnsweredBy, RateLimiter, Route, access, blocked, rights,
    route_table::{Found, clean, find},
    sidecar,
};
use crate::{
    audit::Source,
    http::{
        agent::Pending,
        audit::{Audited, Link},
        counters::{Counters, Refused},
        forwarding::{datacenter::check_datacenter, forward, relay},
        page,
        request::{
            Api, Call, Query, Stream,
            new_call::{caller_of, header_list, new_call},
            query,
        },
        response::{
            Body, HttpError, Outcome, Reply, encode,
            reply::{header, recycle},
        },
        settings::Settings,
        transport::{
            RequestBody, ResponseBody,
            large_bodies::{BodyBudget, BodyBudgets},
            request_body,
        },
    },
};
use lictor_catalog::{Caller, acl::DefaultPolicy, is_printable};
use lictor_cluster::{Acls, Sender};
use lictor_io::net::percent;
use lictor_rpc::{ErrorKind, HttpRequest, RequestId};

/// The sender of a request.
pub enum Origin {
    /// A client with a connection to this agent. A Unix socket has no address.
    Client(Option<IpAddr>),
    /// Another agent, which forwards the request of a client, and the address of its connection.
    Agent(HttpRequest, Option<IpAddr>),
}

/// The error for a forwarded request that only the receiving agent may answer.
const NOT_FORWARDABLE: &str =
    "Permission denied: this request must be sent to the HTTP API of the agent itself";

pub struct Router {
    api: Arc<Api>,
    /// Limits the number of request bodies that are handled at the same time.
    bodies: Semaphore,
    /// The memory for large bodies of clients.
    client_budgets: BodyBudgets,
    /// The memory for large bodies that other agents forward.
    agent_budgets: BodyBudgets,
    rate_limiter: Arc<RateLimiter>,
    counters: Arc<Counters>,
}

/// A request whose head has been processed.
enum Started {
    Done {
        reply: Reply,
        /// Whether the path belongs to a route.
        has_route: bool,
    },
    Running {
        /// The path of the route.
        path: &'static str,
        work: Pending<'static, Outcome>,
        pretty: bool,
        /// Whether the client allows the response to wait for a change.
        is_blocking: bool,
    },
}

impl Origin {
    /// Returns the ID that an earlier agent has given to the request.
    fn request_id(&self) -> Option<RequestId> {
        if let Origin::Agent(request, _) = self { request.id } else { None }
    }

    fn source(&self, headers: &HeaderMap) -> Source {
        match self {
            Origin::Client(address) => {
                Source { address: *address, client: forwarded_for(headers), ..Source::default() }
            }
            Origin::Agent(request, peer) => {
                Source { address: *peer, client: request.source, via: request.node.clone() }
            }
        }
    }
}

impl Router {
    pub fn new(api: Arc<Api>, counters: Arc<Counters>, rate_limiter: Arc<RateLimiter>) -> Router {
        let bodies_max = api.settings.load().limits.bodies_max;
        Router {
            bodies: Semaphore::new(bodies_max),
            client_budgets: BodyBudgets::new(BodyBudget::for_clients),
            agent_budgets: BodyBudgets::new(BodyBudget::for_agents),
            rate_limiter,
            counters,
            api,
        }
    }

    /// Answers a request. Its head is processed before this returns, so that thousands of waiting requests do not keep
    /// theirs in memory. A response to another agent has no common headers, because that agent adds them.
    pub fn answer(
        self: &Arc<Self>,
        request: Request<RequestBody>,
        origin: Origin,
    ) -> impl Future<Output = Response<ResponseBody>> + Send + use<> {
        let (gzip, method) = (accepts_gzip(request.headers()), request.method().clone());
        let is_logged = tracing::enabled!(tracing::Level::DEBUG);
        let (url, start) = (is_logged.then(|| query::without_token(request.uri())), Instant::now());
        let (is_from_client, client) = match origin {
            Origin::Client(client) => (true, client),
            Origin::Agent(ref request, _) => (false, request.source),
        };
        let (started, router) = (self.start(request, origin), self.clone());
        async move {
            let mut is_no_leader = false;
            let (mut reply, has_route) = match started {
                Started::Done { reply, has_route } => (reply, has_route),
                Started::Running { path, work, pretty, is_blocking } => {
                    let reply = work
                        .await
                        .inspect_err(|error| is_no_leader = error.is_no_leader())
                        .unwrap_or_else(Reply::from);
                    router.counters.took(path, &method, is_blocking, start.elapsed());
                    (format_json(reply, pretty), true)
                }
            };
            if is_from_client {
                let settings = router.api.settings.load();
                if has_route {
                    reply = with_common_headers(reply, &settings, router.api.cluster.acls());
                }
                reply.headers.extend(settings.response_headers.iter().cloned());
            }
            router.counters.answered(&method, reply.status);
            // The forwarding agent adds a prefix to the text of an error, so it must not be compressed.
            let gets_prefix = !is_from_client && Reply::gets_prefix(reply.status);
            let mut response = reply.into_response(gzip && !gets_prefix).await;
            // The header does not say this, because it may come from another datacenter.
            if is_no_leader {
                response.extensions_mut().insert(ErrorKind::NoLeader);
            }
            if let Some(url) = url {
                let (status, latency) = (response.status().as_u16(), start.elapsed());
                let from = client.map(tracing::field::display);
                tracing::debug!(%method, url, status, ?latency, from, "Request finished");
            }
            response
        }
    }

    /// Answers the request of a client only if it has a valid token, whatever its path is.
    pub async fn answer_with_token(
        self: Arc<Self>,
        request: Request<RequestBody>,
        client: Option<IpAddr>,
        refusal: Cow<'static, str>,
    ) -> Response<ResponseBody> {
        let query = Query::parse(request.uri().query().unwrap_or_default()).unwrap_or_default();
        let (token, origin) = (rights::token(&query, request.headers()), Origin::Client(client));
        let Err(error) = self.api.require_token(token, &refusal).await else {
            return self.answer(request, origin).await;
        };
        let reply = self.refuse(&request, &origin, error);
        self.counters.answered(request.method(), reply.status);
        reply.into_response(false).await
    }

    /// Returns the response to a request that is refused for its token before its route starts, and writes it to the audit log.
    fn refuse(&self, request: &Request<RequestBody>, origin: &Origin, error: HttpError) -> Reply {
        let reply = Reply::from(error);
        if self.api.audit.is_on()
            && let Ok((route, rest)) = route_of(request, false, &self.api)
        {
            let source = origin.source(request.headers());
            Audited::new(&self.api, (route, &rest), request, RequestId::random(), source, false)
                .reject(&reply);
        }
        reply
    }

    fn start(self: &Arc<Self>, mut request: Request<RequestBody>, origin: Origin) -> Started {
        let settings = self.api.settings.load();
        let page_path = settings.page_path.as_deref();
        if let Some(work) = settings.page.as_ref().and_then(|files| page::answer(files, page_path, &request))
        {
            let may_ask = |path| blocked::may_ask(&settings, path, "");
            return match page_path.into_iter().chain([page::PATH]).try_for_each(may_ask) {
                Ok(()) => Started::Running { path: page::PATH, work, pretty: false, is_blocking: false },
                Err(error) => Started::Done { reply: error.into(), has_route: true },
            };
        }
        let (route, rest) = match route_of(&request, settings.any_character, &self.api) {
            Ok(found) => found,
            Err(reply) => return Started::Done { reply, has_route: false },
        };
        if let Origin::Client(_) = origin {
            let method = request.method().clone();
            if let Err(error) =
                sidecar::exchange_token(&self.api, (route, &rest), &method, request.headers_mut())
            {
                return Started::Done { reply: self.refuse(&request, &origin, error), has_route: true };
            }
        }
        if !self.api.audit.is_on() {
            return self.start_route(&settings, (route, rest), request, origin, None);
        }
        let (source, is_forwarded) = (origin.source(request.headers()), matches!(origin, Origin::Agent(..)));
        let id = origin.request_id().unwrap_or_else(RequestId::random);
        let audited = Audited::new(&self.api, (route, &rest), &request, id, source, is_forwarded);
        match self.start_route(&settings, (route, rest), request, origin, Some(audited.link())) {
            Started::Done { reply, has_route } => {
                audited.reject(&reply);
                Started::Done { reply, has_route }
            }
            Started::Running { path, work, pretty, is_blocking } => {
                Started::Running { path, work: audited.follow(work), pretty, is_blocking }
            }
        }
    }

    /// Starts a request whose route is known. `audit` is `None` while the audit log is off.
    fn start_route(
        self: &Arc<Self>,
        settings: &Settings,
        (route, rest): (&'static Route, String),
        request: Request<RequestBody>,
        origin: Origin,
        audit: Option<Link>,
    ) -> Started {
        let done = |reply| Started::Done { reply, has_route: true };
        // The agent that forwards a request has checked its own access rules already.
        let access = match &origin {
            Origin::Client(from)
                if route.path == "/v1/acl/bootstrap"
                    && access::is_from_stranger(settings, *from, &request) =>
            {
                Err(HttpError::new(StatusCode::FORBIDDEN, access::REMOTE_BOOTSTRAP))
            }
            Origin::Client(_) => blocked::may_ask(settings, route.path, &rest),
            Origin::Agent(..) if route.answered_by != AnsweredBy::ThisAgent => Ok(()),
            Origin::Agent(..) => Err(HttpError::new(StatusCode::FORBIDDEN, NOT_FORWARDABLE)),
        };
        if let Err(error) = access {
            return done(error.into());
        }
        let Some(query) = Query::parse(request.uri().query().unwrap_or_default()) else {
            return done(Reply::new(StatusCode::INTERNAL_SERVER_ERROR, Body::Empty));
        };
        let pretty = settings.pretty || query.has("pretty");
        let is_blocking = query.is_blocking();
        let span = tracing::debug_span!("request", method = %request.method(), route = route.path);
        let work = span.in_scope(|| self.call(route, rest, query, request, origin, audit));
        // Without debug logs, a waiting request has no span in its memory.
        let in_span = |work: Pending<'static, Outcome>| -> Pending<'static, Outcome> {
            if span.is_disabled() { work } else { Box::pin(work.instrument(span)) }
        };
        match work.map(in_span) {
            Ok(work) => Started::Running { path: route.path, work, pretty, is_blocking },
            Err(reply) => done(reply),
        }
    }

    /// Returns the work of the handler, or the response if the request is rejected before.
    fn call(
        self: &Arc<Self>,
        route: &'static Route,
        rest: String,
        query: Query,
        mut request: Request<RequestBody>,
        origin: Origin,
        audit: Option<Link>,
    ) -> Result<Pending<'static, Outcome>, Reply> {
        let allow = || format!("OPTIONS,{}", route.methods.join(","));
        if request.method() == Method::OPTIONS {
            let reply =
                if route.has_options_body { Reply::json(|json| json.object(|_| {})) } else { Reply::empty() };
            return Err(reply.with("allow", allow()));
        }
        if !route.methods.contains(&request.method().as_str()) {
            let text = format!("method {} not allowed", request.method());
            let error = HttpError::new(StatusCode::METHOD_NOT_ALLOWED, text);
            return Err(Reply::from(error).with("allow", allow()));
        }
        let is_get = request.method() == Method::GET;
        self.check_limits(route, is_get, &origin)?;
        route.enterprise.check(&query, request.headers())?;
        let id = audit.as_ref().map(|audit| audit.id).or(origin.request_id());
        let (sender, caller, received) = match origin {
            Origin::Client(connection) => {
                let has_default_token = self.api.cluster.acls().is_some()
                    && !route.is_about_own_token
                    && rights::add_default_token(&query, request.headers_mut(), self.api.cluster.tokens());
                let node = self.api.cluster.identity().node_name.clone();
                let address = forwarded_for(request.headers()).or(connection);
                let caller = Caller { node, address, connection, has_default_token, ..Caller::default() };
                (Sender::Client, caller, None)
            }
            Origin::Agent(mut received, _) => {
                received.id = id;
                // Only servers forward the requests of other agents.
                let sender = if received.forwarded { Sender::Server } else { Sender::ClientAgent };
                (sender, caller_of(&received), Some(received))
            }
        };
        if let Some(received) = &received {
            check_datacenter(received, self.api.datacenter())?;
            access::check_default_policy(received, self.api.cluster.acls())?;
        }
        let mut call = new_call(&self.api, route, rest, query, &request, received.as_ref(), caller.clone());
        call.request_id = id;
        let wan_addresses_for = call.wan_addresses_for.clone();
        let forwardable = || {
            received.unwrap_or_else(|| {
                let settings = self.api.settings.load();
                let needs_deny = settings.relies_on_tokens
                    && access::is_from_stranger(&settings, caller.connection, &request);
                HttpRequest {
                    wan_addresses_for,
                    id,
                    needs_deny,
                    ..forward::forwardable(&request, &caller, settings.pretty)
                }
            })
        };
        Ok(match is_get {
            true => {
                let work = relay::handle(route, call, sender, forwardable);
                recycle(request.into_parts().0.headers);
                work
            }
            false => {
                let forwardable = forwardable();
                Box::pin(self.clone().read_body_and_handle(route, call, sender, forwardable, request, audit))
            }
        })
    }

    pub fn api(&self) -> &Arc<Api> {
        &self.api
    }

    async fn read_body_and_handle(
        self: Arc<Self>,
        route: &'static Route,
        call: Call,
        sender: Sender,
        forwardable: HttpRequest,
        request: Request<RequestBody>,
        audit: Option<Link>,
    ) -> Outcome {
        let (body_wait, bytes_max) = {
            let limits = &self.api.settings.load().limits;
            (limits.body_wait, (route.body.bytes_max)(limits))
        };
        let deadline = Instant::now() + body_wait;
        // The permit is held until the response is ready.
        let Ok(Ok(_permit)) = timeout_at(deadline, self.bodies.acquire()).await else {
            self.counters.refused(Refused::BodiesAtOnce);
            return Err(HttpError::failed("Too many requests at once, try again later"));
        };
        if route.body.is_streamed {
            let stream = Some(Stream::new(request.into_body()));
            return relay::handle(route, Call { stream, ..call }, sender, || forwardable).await;
        }
        let budgets = if sender == Sender::Client { &self.client_budgets } else { &self.agent_budgets };
        let remote = call
            .query
            .get("dc")
            .filter(|name| *name != &**self.api.datacenter())
            .map(|name| budgets.remote(name));
        // Requests to this agent, such as the results of checks, never wait.
        let budget =
            (route.answered_by != AnsweredBy::ThisAgent).then(|| remote.as_deref().unwrap_or(&budgets.own));
        match timeout_at(deadline, request_body::read_into(budget, request, bytes_max, route.body.limit_name))
            .await
        {
            Ok(Ok((body, _permit))) => {
                if let Some(audit) = audit {
                    audit.body.get_or_init(|| body.clone());
                }
                relay::handle(route, Call { body, ..call }, sender, || forwardable).await
            }
            Ok(Err(error)) => {
                if error.status == StatusCode::PAYLOAD_TOO_LARGE {
                    self.counters.refused(Refused::BodyBytes);
                } else if error.kind == ErrorKind::RateLimited {
                    self.counters.refused(Refused::BodiesAtOnce);
                }
                Ok(Reply::from(error).last())
            }
            Err(_) => {
                self.counters.refused(Refused::BodyWait);
                let error = HttpError::new(StatusCode::REQUEST_TIMEOUT, "Request body took too long");
                Ok(Reply::from(error).last())
            }
        }
    }

    /// Returns an error if this client may not write, or if a rate limit is exceeded.
    fn check_limits(&self, route: &Route, is_get: bool, origin: &Origin) -> Result<(), HttpError> {
        let settings = self.api.settings.load();
        if let (false, Origin::Client(address)) = (is_get, origin) {
            access::may_write(&settings, *address)?;
        }
        self.rate_limiter.take(&settings.rates, route.path, is_get, &self.counters, Instant::now())
    }
}

/// Returns the route of a request and the rest of its path, or the response if no route has this path.
fn route_of<B>(
    request: &Request<B>,
    any_character: bool,
    api: &Api,
) -> Result<(&'static Route, String), Reply> {
    let malformed = |text: &str| Reply::from(HttpError::bad(text)).last();
    if request.version() >= Version::HTTP_11 && !request.headers().contains_key(HOST) {
        return Err(malformed("400 Bad Request: missing required Host header"));
    }
    let path = match request.uri().path() {
        plain if !plain.contains('%') => Cow::Borrowed(plain),
        encoded => query::decode(encoded).ok_or_else(|| malformed("400 Bad Request"))?.into(),
    };
    let (raw, is_deletion) = (request.uri().path(), || is_deletion(request.method(), &path));
    let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic());
    if !any_character && !is_plain && !path.chars().all(is_printable) && !is_deletion() {
        return Err(HttpError::bad("").into());
    }
    let cleaned = clean(&path);
    if cleaned != path && !(is_deletion() && clean(raw) == raw) {
        return Err(redirect(request, &cleaned));
    }
    let settings = api.settings.load();
    match find(&path) {
        Found::Route(route, rest) => Ok((route, rest.to_string())),
        Found::WithSlash => Err(redirect(request, &format!("{path}/"))),
        Found::Nothing => Err(match page::redirect_of(settings.page_path.as_deref(), &path) {
            Some(page) if settings.page.is_some() => redirect(request, page),
            _ if path == "/" => Reply::new(StatusCode::OK, Body::Text(describe(api))),
            _ if settings.page.is_some() => unknown_path(&path),
            _ => page::disabled(settings.page_path.as_deref(), &path).unwrap_or_else(|| unknown_path(&path)),
        }),
    }
}

fn redirect<B>(request: &Request<B>, path: &str) -> Reply {
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let location = percent::encode_path(path).to_string() + &query;
    let body = match *request.method() {
        Method::GET => {
            Body::Html(format!("<a href=\"{}\">Moved Permanently</a>.\n\n", escape_html(&location)))
        }
        _ => Body::Empty,
    };
    Reply::new(StatusCode::MOVED_PERMANENTLY, body).with("location", location)
}

/// Returns the text of `GET /`: what this agent is, and which interfaces it has. It begins as Consul's text does. With
/// access control it does not describe the agent, because this route needs no right.
fn describe(api: &Api) -> String {
    if api.cluster.acls().is_some() {
        return format!("Consul Agent: lictor {}\nHTTP API: /v1/\n", env!("CARGO_PKG_VERSION"));
    }
    let (about, own) = (api.agent.about(), api.cluster.identity());
    let kind = if own.server { "server" } else { "client agent" };
    let dns_addrs: Vec<String> = about.dns_addrs.iter().map(ToString::to_string).collect();
    let dns = match dns_addrs.as_slice() {
        [] => "disabled".into(),
        addrs => format!("{} (domain {})", addrs.join(", "), about.dns_domain),
    };
    format!(
        "Consul Agent: lictor {}, {kind} {} in datacenter {}\nHTTP API: /v1/\nDNS: {dns}\nWeb UI: disabled; enable it with ui_config {{ enabled = true }}\n",
        env!("CARGO_PKG_VERSION"),
        own.node_name,
        own.datacenter,
    )
}

fn unknown_path(path: &str) -> Reply {
    let text = if path.contains("/v1/") {
        "Invalid URL path: not a recognized HTTP API endpoint\n"
    } else {
        "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n"
    };
    Reply::new(StatusCode::NOT_FOUND, Body::Text(text.into()))
}

/// Indents the JSON of a response if the client wants that.
fn format_json(mut reply: Reply, pretty: bool) -> Reply {
    if pretty {
        reply.body = match reply.body {
            Body::Json(json) => Body::Json(encode::pretty(&json)),
            Body::List(list) => Body::Json(encode::pretty(&list.to_vec())),
            Body::Shared(shared) => Body::Json(encode::pretty(&shared.json)),
            other => other,
        };
    }
    reply
}

/// Adds the headers that each response of a route has.
fn with_common_headers(mut reply: Reply, settings: &Settings, acls: Option<&Acls>) -> Reply {
    reply = reply.with_header(const { header("vary", "Accept-Encoding") });
    if settings.wan_addresses {
        reply = reply.with_static("x-consul-translate-addresses", "true");
    }
    let denies = acls.is_some_and(|acls| acls.settings().default_policy == DefaultPolicy::Deny);
    reply.with_header(match denies {
        true => const { header("x-consul-default-acl-policy", "deny") },
        false => const { header("x-consul-default-acl-policy", "allow") },
    })
}

/// Returns the client's address from `X-Forwarded-For`: the first one in the list.
fn forwarded_for(headers: &HeaderMap) -> Option<IpAddr> {
    let addresses = headers.get(const { HeaderName::from_static("x-forwarded-for") })?.to_str().ok()?;
    addresses.split(',').next()?.trim().parse().ok()
}

fn accepts_gzip(headers: &HeaderMap) -> bool {
    header_list(headers, ACCEPT_ENCODING).any(|coding| {
        let (name, quality) = coding.split_once(';').unwrap_or((coding, ""));
        let quality = quality.trim().strip_prefix(['q', 'Q']).and_then(|rest| rest.strip_prefix('='));
        let quality = quality.and_then(|quality| quality.parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && quality != Some(0.0)
    })
}

/// Returns whether a request deletes a registration or a config entry by the name in its path. Whatever is stored must
/// be removable, so that name may have any characters.
fn is_deletion(method: &Method, path: &str) -> bool {
    let routes = ["/v1/agent/service/deregister/", "/v1/agent/check/deregister/"];
    routes.iter().any(|route| path.starts_with(route))
        || method == Method::DELETE && path.starts_with("/v1/config/")
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('\'', "&#39;").replace('"', "&#34;")
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    #[test]
    fn gzip_is_used_only_if_the_client_names_it() {
        let accepts =
            |value| accepts_gzip(&HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(value))]));
        assert!(accepts("gzip") && accepts("deflate, GZIP;q=0.5"));
        assert!(!accepts("*") && !accepts("gzip;q=0") && !accepts("gzip; Q=0") && !accepts("deflate"));
    }
}
