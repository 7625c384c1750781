//! A request as its handler sees it: the rest of the path, the body, and the query parameters that many routes share.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::Method;
use tokio::{sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;

use super::Query;
use crate::{
    audit::AuditLog,
    http::{
        agent::Agent,
        forwarding::shared_reads::SharedReads,
        response::{HttpError, Json},
        settings::Settings,
        sign_in_codes::SignInCodes,
        transport::RequestBody,
    },
};
use lictor_admission::host::SidecarKey;
use lictor_catalog::{
    Authorization, Caller, OwnedRight, Text, View,
    filter::{Filter, Shape},
    syntax::{
        decode::{Malformed, Object},
        parse_duration, parse_flag,
    },
};
use lictor_cluster::{Cluster, Consistency, auth::Providers};
use lictor_dns::HttpsQueries;
use lictor_local::Registrations;
use lictor_mesh::{Mesh, xds::Xds};
use lictor_rpc::{FailoverQuery, RequestId};

/// The state that all handlers share.
pub struct Api {
    pub cluster: Arc<Cluster>,
    pub registrations: Arc<Registrations>,
    pub agent: Arc<dyn Agent>,
    /// Answers DNS queries over HTTPS, and explains responses.
    pub dns: Arc<HttpsQueries>,
    pub settings: Arc<ArcSwap<Settings>>,
    /// Keys and limits for the identity providers with which clients log in.
    pub(crate) login_providers: Providers,
    /// What this agent knows about the service mesh.
    pub(crate) mesh: Arc<Mesh>,
    /// The streams of Envoy proxies.
    pub(crate) xds: Arc<Xds>,
    pub(crate) shared_reads: SharedReads,
    pub(crate) audit: Arc<AuditLog>,
    /// `None` unless this agent was invited.
    pub(crate) sidecar_key: Option<SidecarKey>,
    pub(crate) sign_in_codes: Mutex<SignInCodes>,
    /// When this is cancelled, blocking queries respond at once.
    pub stop: CancellationToken,
}

impl Api {
    pub fn new(
        cluster: Arc<Cluster>,
        registrations: Arc<Registrations>,
        agent: Arc<dyn Agent>,
        dns: Arc<HttpsQueries>,
        settings: Arc<ArcSwap<Settings>>,
        stop: CancellationToken,
    ) -> Api {
        let mesh = Arc::new(Mesh::open(&cluster, None, stop.clone()));
        let xds = Arc::new(Xds::new(cluster.clone(), registrations.clone(), mesh.clone(), stop.clone()));
        Api {
            cluster,
            registrations,
            agent,
            dns,
            settings,
            login_providers: Providers::default(),
            mesh,
            xds,
            shared_reads: SharedReads::default(),
            audit: Arc::default(),
            sidecar_key: None,
            sign_in_codes: Mutex::default(),
            stop,
        }
    }

    /// Replaces the state of the service mesh, which is otherwise only in memory.
    pub fn with_mesh(self, mesh: Arc<Mesh>, xds: Arc<Xds>) -> Api {
        Api { mesh, xds, ..self }
    }

    /// Replaces the audit log, which is otherwise off.
    pub fn with_audit(self, audit: Arc<AuditLog>) -> Api {
        Api { audit, ..self }
    }

    /// Accepts the tokens of the unit `lictor-sidecar@`.
    pub fn with_sidecar_key(self, sidecar_key: Option<SidecarKey>) -> Api {
        Api { sidecar_key, ..self }
    }

    /// Returns the name of the service if a token is that of its sidecar's unit, and the instance is registered.
    pub(crate) fn service_of_sidecar(&self, token: &str) -> Option<Text> {
        self.registrations.service_name(self.sidecar_key.as_ref()?.instance(token)?)
    }

    pub fn datacenter(&self) -> &Text {
        &self.cluster.identity().datacenter
    }
}

pub struct Call {
    pub api: Arc<Api>,
    pub method: Method,
    /// The decoded path after the route's prefix. Empty if the route matches only one path.
    pub rest: String,
    /// The path after the route's prefix as bytes, if it is not UTF-8. `rest` then contains U+FFFD.
    pub rest_bytes: Option<Vec<u8>>,
    pub query: Query,
    /// Whether a cached response is allowed (`?cached`). It comes from the catalog in memory, even if there is no
    /// leader.
    pub may_be_cached: bool,
    /// Whether the handler only waits for a change, and responds with an empty body. A client agent does this before it
    /// forwards a blocking query.
    pub only_waits: bool,
    /// Replaces the parameter `wait` if the request is handled again. With zero, the parameter `index` is ignored.
    pub wait_left: Option<Duration>,
    /// The sender of the request. Its address is the first one in `X-Forwarded-For`, or that of the
    /// connection.
    pub caller: Caller,
    /// What the caller may do. `None` if access control is disabled.
    pub authorization: Option<Authorization>,
    /// A right without which the request fails. It has been checked.
    pub required: Option<OwnedRight>,
    /// Whether the request comes from another datacenter.
    pub is_remote: bool,
    /// The datacenter of the client, if responses of other datacenters contain WAN addresses. Otherwise empty.
    pub wan_addresses_for: Text,
    /// A prepared query of another datacenter, to be run here.
    pub failover: Option<Box<FailoverQuery>>,
    /// Identifies the request in audit logs. `None` if no agent on its way has one.
    pub request_id: Option<RequestId>,
    /// The `Cache-Control` header. Empty if there is none.
    pub cache_control: String,
    /// Whether the `Accept` header requests metrics in Prometheus' text format.
    pub wants_openmetrics: bool,
    /// Whether the `Accept` header requests plain text.
    pub wants_text: bool,
    /// Whether the request has a `User-Agent` header. Other agents forward it only for snapshots.
    pub has_user_agent: bool,
    /// Always empty for a GET request.
    pub body: Bytes,
    /// The body, if the route reads it as a stream. `body` is then empty.
    pub stream: Option<Stream>,
}

/// A request body that is still being received. Only one task uses it. The mutex makes [`Call`] `Sync`.
pub struct Stream(Mutex<RequestBody>);

impl Stream {
    pub fn new(body: RequestBody) -> Stream {
        Stream(Mutex::new(body))
    }

    pub fn into_body(self) -> RequestBody {
        self.0.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the body to `pieces` until it ends or the receiver is dropped. Also stops if the next piece takes longer
    /// than `wait`.
    pub async fn send_to(self, pieces: mpsc::Sender<Bytes>, wait: Duration) {
        let mut body = self.into_body();
        while let Ok(Some(Ok(frame))) = timeout(wait, body.frame()).await {
            if let Ok(piece) = frame.into_data()
                && pieces.send(piece).await.is_err()
            {
                return;
            }
        }
    }
}

/// The consistency mode of a read, and the change that it waits for.
#[derive(Debug, PartialEq)]
pub struct Options {
    pub consistency: Consistency,
    /// Wait until the index is greater than this. 0 means that the request does not wait.
    pub index: u64,
    /// The longest wait, without the jitter.
    pub wait: Duration,
}

impl Call {
    /// Returns the current catalog as this caller may read it.
    pub fn catalog(&self) -> View {
        View::new(self.api.cluster.read_source().catalog(), self.authorization.clone())
    }

    pub fn is_get(&self) -> bool {
        self.method == Method::GET
    }

    pub fn body(&self) -> Result<Object, Malformed> {
        Object::parse(&self.body)
    }

    /// Parses an optional body. A missing one is an empty object.
    pub fn optional_body(&self) -> Result<Object, Malformed> {
        if self.body.is_empty() { Ok(Object::default()) } else { self.body() }
    }

    /// Returns the path after the route's prefix. If it is empty, the error has this text.
    pub fn name(&self, text: &str) -> Result<&str, HttpError> {
        if self.rest.is_empty() { Err(HttpError::bad(text)) } else { Ok(&self.rest) }
    }

    /// Parses and checks all parameters that control a read of the catalog.
    pub fn options(&self) -> Result<Options, HttpError> {
        let index = self.index()?;
        let wait = self.wait()?;
        self.cache_control()?;
        let consistency = self.consistency()?;
        Ok(Options { consistency, index, wait })
    }

    /// Returns the parameter `index`. 0 means that the request does not wait.
    pub fn index(&self) -> Result<u64, HttpError> {
        self.query.get("index").filter(|_| self.wait_left != Some(Duration::ZERO)).map_or(Ok(0), |index| {
            let digits = index.bytes().all(|byte| byte.is_ascii_digit());
            index.parse().ok().filter(|_| digits).ok_or_else(|| HttpError::bad("Invalid index"))
        })
    }

    pub fn wait(&self) -> Result<Duration, HttpError> {
        let settings = self.api.settings.load();
        self.wait_within(settings.query_wait, settings.query_wait_max)
    }

    pub fn wait_within(&self, default: Duration, max: Duration) -> Result<Duration, HttpError> {
        let nanos = match self.query.get("wait") {
            None => 0,
            Some(wait) => parse_duration(wait).map_err(|_| HttpError::bad("Invalid wait time"))?.nanos,
        };
        let requested = u64::try_from(nanos).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos);
        Ok(self.wait_left.or(requested).unwrap_or(default).min(max))
    }

    pub fn consistency(&self) -> Result<Consistency, HttpError> {
        let max_stale = self.query.get("max_stale").map_or(Ok(0), |text| {
            let duration = parse_duration(text);
            duration
                .map(|duration| duration.nanos)
                .map_err(|_| HttpError::bad(format!("Invalid max_stale value {text:?}")))
        })?;
        let stale = self.query.has("stale") || max_stale > 0;
        let conflict =
            |flag| HttpError::bad(format!("Cannot specify ?{flag} with ?consistent, conflicting semantics."));
        match (stale, self.query.has("consistent")) {
            (true, true) => Err(conflict("stale")),
            (false, true) if self.query.has("cached") => Err(conflict("cached")),
            (false, true) => Ok(Consistency::Consistent),
            (true, false) => {
                let max_age = u64::try_from(max_stale).ok().filter(|nanos| *nanos > 0);
                Ok(Consistency::Stale { max_age: max_age.map_or(Duration::MAX, Duration::from_nanos) })
            }
            (false, false) => Ok(Consistency::Leader),
        }
    }

    /// Returns how current the catalog must be for this read.
    pub fn read_consistency(&self) -> Result<Consistency, HttpError> {
        let requested = self.consistency()?;
        Ok(if self.may_be_cached { Consistency::STALE } else { requested })
    }

    /// Returns the current catalog for a read that does not wait.
    pub fn current_catalog(&self) -> Result<View, HttpError> {
        self.consistency()?;
        Ok(self.catalog())
    }

    /// Checks the syntax of the `Cache-Control` header. Its values have no effect, because responses are never older
    /// than the catalog.
    fn cache_control(&self) -> Result<(), HttpError> {
        let is_number = |text: &str| text.trim().parse::<u64>().is_ok();
        let is_valid = self.cache_control.split(',').all(|directive| match directive.split_once('=') {
            Some((name, value))
                if ["max-age", "stale-if-error"].contains(&&*name.trim().to_ascii_lowercase()) =>
            {
                is_number(value)
            }
            _ => true,
        });
        if is_valid { Ok(()) } else { Err(HttpError::bad("Invalid Cache-Control header.")) }
    }

    /// Returns an empty JSON document for records of the catalog.
    pub fn json(&self) -> Json {
        Json::with_wan_addresses(self.has_wan_addresses())
    }

    fn has_wan_addresses(&self) -> bool {
        !self.wan_addresses_for.is_empty() && self.wan_addresses_for != *self.api.datacenter()
    }

    /// Parses the parameter `filter` for lists of this kind of record.
    pub fn filter<S: Shape>(&self) -> Result<Filter<S>, HttpError> {
        let Some(text) = self.query.get("filter") else { return Ok(Filter::everything()) };
        let filter = match self.authorization.as_ref().is_some_and(Authorization::reads_no_records) {
            true => Filter::parse_deferred(text),
            false => Filter::parse(text),
        };
        filter.map_err(|invalid| HttpError::failed(invalid.to_string()))
    }

    /// Returns a boolean parameter. It is true if it has no value.
    pub fn flag(&self, name: &str) -> Result<bool, HttpError> {
        match self.query.all(name).next() {
            None => Ok(false),
            Some("") => Ok(true),
            Some(text) => {
                parse_flag(text).ok_or_else(|| HttpError::bad(format!("Invalid value for ?{name}")))
            }
        }
    }

    /// Returns the node by whose distance the results are sorted. `_agent` means the node of the agent, and `_ip` the
    /// node at the client's address.
    fn near(&self, view: &View) -> Option<String> {
        let node = match self.query.get("near")? {
            "_agent" => return Some(self.caller.node.to_string()),
            "_ip" => view.unfiltered().node_at(self.caller.address?)?,
            node => node,
        };
        view.may_measure_from(node).then(|| node.into())
    }

    /// Sorts items by distance if the parameter `near` is present.
    pub fn sorted_by_distance<T>(
        &self,
        view: &View,
        items: impl Iterator<Item = T>,
        node_of: impl Fn(&T) -> &str,
    ) -> Vec<T> {
        let mut items = items.collect();
        if let Some(near) = self.near(view) {
            view.unfiltered().sort_by_distance(&near, &mut items, node_of);
        }
        items
    }

    /// Whether the response contains instances as they are and in their usual order, so that cached lists can be used.
    pub fn may_use_cached_lists(&self) -> bool {
        !self.query.has("near")
            && !self.query.has(crate::http::response::central_config::PARAMETER)
            && !self.has_wan_addresses()
    }

    pub fn by_node_meta(&self) -> bool {
        self.query.get("node-meta").is_some()
    }
}
