//! Reads `watches`: programs to run, or URLs to call, when a part of the catalog or of the key-value store changes.

use std::{fmt, time::Duration};

use url::Url;

use super::input::reader::{Fields, hide_urls};
use lictor_catalog::{
    Secret,
    syntax::{Kind, decode::Pairs},
};

/// One of the `watches`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    pub target: WatchTarget,
    pub handler: Handler,
    /// Datacenter to watch. `None` means that of the agent.
    pub datacenter: Option<String>,
    /// Access token. `None` means the default token of the agent, or the token of its host.
    pub token: Option<Secret>,
}

/// What happens on each change. The new value is the input of the program or the body of the request.
#[derive(Clone, PartialEq, Eq)]
pub enum Handler {
    /// A program with its arguments, run without a shell.
    Program(Vec<String>),
    Http {
        url: String,
        method: String,
        header: Vec<(String, Vec<String>)>,
        timeout: Duration,
        skip_verify: bool,
    },
}

/// The part of the catalog or of the key-value store that is watched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchTarget {
    Key(String),
    Prefix(String),
    /// A list or map of the API: its path and query parameters.
    Path(String, Vec<(&'static str, String)>),
    /// User events with this name, or all if it is empty.
    Events(String),
    /// The definition of the service with this ID on the agent.
    AgentService(String),
    /// The result of `lictor status`. Servers run this watch, and client agents only with `is_on_client`.
    Status {
        is_on_client: bool,
    },
}

/// Parameters that select a target. Empty texts count as unset.
#[derive(Debug, Default)]
pub struct WatchParameters {
    pub kind: Option<String>,
    pub key: Option<String>,
    pub prefix: Option<String>,
    pub service: Option<String>,
    pub tags: Vec<String>,
    pub passing_only: Option<bool>,
    pub state: Option<String>,
    pub name: Option<String>,
    pub filter: Option<String>,
    pub service_id: Option<String>,
}

/// Types that belong to the service mesh. Earlier versions ignored them, so their errors must not stop an agent.
const MESH_TYPES: [&str; 3] = ["agent_service", "connect_leaf", "connect_roots"];
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);
/// The key with which a client agent runs a status watch.
const ON_CLIENT: &str = "on_client";

/// Names the program, or the scheme, host and port of the URL. The rest may be a secret.
impl fmt::Display for Handler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Handler::Program(arguments) => f.write_str(arguments.first().map_or("", String::as_str)),
            Handler::Http { url, .. } => match Url::parse(url) {
                Ok(url) => f.write_str(&url.origin().ascii_serialization()),
                Err(_) => f.write_str("an invalid URL"),
            },
        }
    }
}

/// Hides the secret parts of the URL, and the values of the headers.
impl fmt::Debug for Handler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Handler::Program(arguments) => f.debug_tuple("Program").field(arguments).finish(),
            Handler::Http { method, header, timeout, skip_verify, .. } => f
                .debug_struct("Http")
                .field("url", &format!("{self}/<hidden>"))
                .field("method", method)
                .field("header", &Vec::from_iter(header.iter().map(|(name, _)| name)))
                .field("timeout", timeout)
                .field("skip_verify", skip_verify)
                .finish(),
        }
    }
}

impl fmt::Display for WatchTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WatchTarget::Key(key) => write!(f, "key {key}"),
            WatchTarget::Prefix(prefix) => write!(f, "keys with the prefix {prefix}"),
            WatchTarget::Path(path, _) => f.write_str(path.trim_start_matches("/v1/")),
            WatchTarget::Status { .. } => f.write_str("agent/status"),
            WatchTarget::Events(name) => write!(f, "events {name}"),
            WatchTarget::AgentService(id) => write!(f, "agent/service/{id}"),
        }
    }
}

impl WatchTarget {
    /// Checks the parameters together.
    ///
    /// # Errors
    /// Returns which parameter is missing, unknown, or not possible with this type.
    pub fn new(parameters: WatchParameters) -> Result<WatchTarget, String> {
        let is_set = |text: &String| !text.is_empty();
        let WatchParameters {
            kind,
            key,
            prefix,
            service,
            tags,
            passing_only,
            state,
            name,
            filter,
            service_id,
        } = parameters;
        let [kind, key, prefix, service, state, name, filter, service_id] =
            [kind, key, prefix, service, state, name, filter, service_id].map(|text| text.filter(is_set));
        let kind = kind.ok_or("Watch type must be specified")?;
        let given = [
            ("filter", filter.is_some()),
            ("key", key.is_some()),
            ("name", name.is_some()),
            ("passingonly", passing_only.is_some()),
            ("prefix", prefix.is_some()),
            ("service", service.is_some()),
            ("service_id", service_id.is_some()),
            ("state", state.is_some()),
            ("tag", tags.iter().any(is_set)),
        ];
        let required =
            |text: Option<String>, name| text.ok_or(format!("Must specify a single {name} to watch"));
        let list = |path: String, query| WatchTarget::Path(path, query);
        let (mut target, known): (WatchTarget, &[&str]) = match kind.as_str() {
            "key" => (WatchTarget::Key(required(key, "key")?), &["key"]),
            "keyprefix" => (WatchTarget::Prefix(required(prefix, "prefix")?), &["prefix"]),
            "services" => (list("/v1/catalog/services".into(), Vec::new()), &["filter"]),
            "nodes" => (list("/v1/catalog/nodes".into(), Vec::new()), &["filter"]),
            "service" => {
                let passing = passing_only.filter(|only| *only).map(|_| ("passing", "1".to_string()));
                let query = tags.into_iter().map(|tag| ("tag", tag)).chain(passing).collect();
                let path = format!("/v1/health/service/{}", required(service, "service")?);
                (list(path, query), &["filter", "passingonly", "service", "tag"])
            }
            "checks" => {
                let path = match (service, state) {
                    (Some(_), Some(_)) => return Err("Cannot specify service and state".into()),
                    (Some(service), None) => format!("/v1/health/checks/{service}"),
                    (None, state) => format!("/v1/health/state/{}", state.unwrap_or_else(|| "any".into())),
                };
                (list(path, Vec::new()), &["filter", "service", "state"])
            }
            "status" => (WatchTarget::Status { is_on_client: false }, &[]),
            "event" => (WatchTarget::Events(name.unwrap_or_default()), &["name"]),
            "connect_roots" => (list("/v1/agent/connect/ca/roots".into(), Vec::new()), &[]),
            "connect_leaf" => {
                let path = format!("/v1/agent/connect/ca/leaf/{}", required(service, "service")?);
                (list(path, Vec::new()), &["service"])
            }
            "agent_service" => {
                (WatchTarget::AgentService(required(service_id, "service_id")?), &["service_id"])
            }
            other => return Err(format!("Unsupported watch type: {other}")),
        };
        let invalid = given.iter().filter(|(name, is_given)| *is_given && !known.contains(name));
        let invalid: Vec<&str> = invalid.map(|(name, _)| *name).collect();
        if !invalid.is_empty() {
            return Err(format!("Invalid parameters: [{}]", invalid.join(" ")));
        }
        if let WatchTarget::Path(_, query) = &mut target {
            query.extend(filter.map(|filter| ("filter", filter)));
        }
        Ok(target)
    }

    /// Returns whether the type is `status`.
    pub fn is_status(&self) -> bool {
        matches!(self, WatchTarget::Status { .. })
    }

    fn is_of_mesh(&self) -> bool {
        matches!(self, WatchTarget::AgentService(_))
            || matches!(self, WatchTarget::Path(path, _) if path.starts_with("/v1/agent/connect/"))
    }
}

pub fn read(top: &mut Fields) -> Vec<Watch> {
    let errors_before = top.diagnostics.error_count();
    let watches = top.blocks("watches").into_iter().filter_map(read_any_watch).collect();
    for error in top.diagnostics.errors.borrow_mut().iter_mut().skip(errors_before) {
        error.text = hide_urls(&error.text);
    }
    watches
}

/// Reports an error if there are watches but no listener for the HTTP API, with which the agent reads the values.
pub fn check_listener(watches: &[Watch], has_listener: bool, top: &Fields) {
    if watches.is_empty() || has_listener {
        return;
    }
    let text = "watches need the HTTP API of this agent; set ports.http or ports.https";
    match watches.iter().all(|watch| watch.target.is_of_mesh()) {
        true => top.warn("watches", text),
        false => top.error("watches", text),
    }
}

/// Reads a watch. If it has one of the [`MESH_TYPES`], its errors become warnings.
fn read_any_watch(mut fields: Fields) -> Option<Watch> {
    let (diagnostics, errors_before) = (fields.diagnostics, fields.diagnostics.error_count());
    let kind = fields.text("type");
    let is_of_mesh = kind.as_deref().is_some_and(|kind| MESH_TYPES.contains(&kind));
    let watch = read_watch(fields, kind, errors_before);
    if is_of_mesh {
        for error in diagnostics.errors.borrow_mut().drain(errors_before..) {
            diagnostics.warn(error.location, format!("{}; this watch is ignored", hide_urls(&error.text)));
        }
    }
    watch
}

/// Reads a watch of the type `kind`. Returns `None` if there are more errors than `errors_before`.
fn read_watch(mut fields: Fields, kind: Option<String>, errors_before: usize) -> Option<Watch> {
    let is_status = kind.as_deref() == Some("status");
    let tag = fields.peek("tag").map(|value| matches!(value.kind, Kind::List(_)));
    let parameters = WatchParameters {
        kind,
        key: fields.text("key"),
        prefix: fields.text("prefix"),
        service: fields.text("service"),
        tags: match tag {
            Some(true) => fields.texts("tag").unwrap_or_default(),
            _ => fields.text("tag").into_iter().collect(),
        },
        passing_only: fields.bool("passingonly"),
        state: fields.text("state"),
        name: fields.text("name"),
        filter: fields.text("filter"),
        service_id: fields.text("service_id"),
    };
    let (datacenter, token) = (fields.datacenter("datacenter"), fields.non_empty_text("token"));
    let is_on_client = fields.bool(ON_CLIENT).unwrap_or(false);
    if is_on_client && !is_status {
        fields.error(ON_CLIENT, format!("{}: only the type status has this key", fields.path(ON_CLIENT)));
    }
    if is_status && datacenter.is_some() {
        let path = fields.path("datacenter");
        fields.error("datacenter", format!("{path}: a status watch covers only the datacenter of its agent"));
    }
    let handler = read_handler(&mut fields);
    let (path, location, diagnostics) = (fields.path.clone(), fields.location.clone(), fields.diagnostics);
    fields.finish();
    if diagnostics.error_count() > errors_before {
        return None;
    }
    let mut target = WatchTarget::new(parameters);
    if let Ok(status @ WatchTarget::Status { .. }) = &mut target {
        *status = WatchTarget::Status { is_on_client };
    }
    let target = target
        .map_err(|error| diagnostics.error(location, format!("Failed to parse watch ({path}): {error}")));
    Some(Watch {
        target: target.ok()?,
        handler: handler?,
        datacenter,
        token: token.map(|token| Secret(token.into())),
    })
}

fn read_handler(fields: &mut Fields) -> Option<Handler> {
    let path = fields.path.clone();
    let error = |fields: &Fields, text: &str| {
        fields.diagnostics.error(fields.location.clone(), format!("{path}: {text}"));
    };
    let (args, command) = (fields.texts("args"), fields.non_empty_text("handler"));
    let http = fields.block("http_handler_config");
    let kind = fields.non_empty_text("handler_type");
    let found = usize::from(args.is_some()) + usize::from(command.is_some());
    if http.is_some() && found > 0 && kind.as_deref() != Some("http") {
        let text = format!(
            "{path}.http_handler_config is not used, because this watch runs a program; to send to the URL instead, set handler_type = \"http\" and delete the program"
        );
        fields.warn("http_handler_config", text);
    }
    match kind.as_deref() {
        Some("http") if found > 0 => error(fields, "Only one watch handler allowed"),
        Some("http") => match http {
            Some(http) => return read_http(http),
            None => error(fields, "handler_type = \"http\" needs the block http_handler_config"),
        },
        Some("script") | None => match (args, command) {
            (Some(_), Some(_)) => error(fields, "Only one watch handler allowed"),
            (Some(args), None) if !args.is_empty() => return Some(Handler::Program(args)),
            (None, Some(command)) => {
                fields
                    .warn("handler", format!("{path}.handler is deprecated; use args, which needs no shell"));
                return Some(Handler::Program(["/bin/sh".into(), "-c".into(), command].into()));
            }
            _ if http.is_some() => error(fields, "http_handler_config needs handler_type = \"http\""),
            _ => error(
                fields,
                "Must define a watch handler; to run a program, set args; to call a URL, set handler_type = \"http\" and http_handler_config.path",
            ),
        },
        Some(other) => {
            error(fields, &format!("unknown handler_type {other:?}; expected \"script\" or \"http\""))
        }
    }
    None
}

fn read_http(mut block: Fields) -> Option<Handler> {
    let url = block.text("path").unwrap_or_default();
    if !Url::parse(&url).is_ok_and(|url| ["http", "https"].contains(&url.scheme()) && url.has_host()) {
        let text = format!(
            "{}: expected a URL with the scheme http or https; the value is not shown, because it may be a secret",
            block.path("path")
        );
        block.diagnostics.error(block.location.clone(), text);
    }
    let handler = Handler::Http {
        url,
        method: block.non_empty_text("method").unwrap_or_else(|| "POST".into()),
        header: block.decode::<Pairs<_>>("header").unwrap_or_default().0,
        timeout: block.duration("timeout").filter(|timeout| !timeout.is_zero()).unwrap_or(HTTP_TIMEOUT),
        skip_verify: block.bool("tls_skip_verify").unwrap_or(false),
    };
    block.finish();
    Some(handler)
}
