//! Config entries: the settings of the service mesh, and the discovery chain that follows from them.
//!
//! ```text
//! HCL, JSON ─decode─> ConfigEntry ─normalize─> EntryWrite ─apply─> tables ─┬─> Catalog::chain
//!                                 (one entry)              (all chains     └─> Catalog::merge_central_config
//!                                                           that change)
//! ```
//!
//! An entry is identified by its kind and its name. Names ignore case, like those of services.

mod chain;
mod codec;
mod cost;
mod defaults;
mod dns_policy;
mod dns_rules;
mod dns_steps;
mod fields;
mod filter_fields;
mod intentions;
mod may_be_empty;
mod merge;
mod mesh;
mod near_misses;
mod resolver;
mod router;
mod splitter;
mod tables;
#[cfg(test)]
mod tests;
mod unfollowed;
mod write;

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use super::{Catalog, RecordKey, Table, Text, Topic, check_meta, fold};
use crate::acl::{Operation, Resource, Right};

pub(crate) use chain::READ_BYTES_MAX;
pub use chain::{Chain, ChainError, ChainOptions, Next, Resolution, Share, Target};
pub use codec::to_json;
pub use cost::{ChainBudget, EntryBudget, FREE_BYTES};
pub use defaults::{MeshGateway, ProxyDefaults, ServiceDefaults};
pub use dns_policy::DnsPolicy;
pub use dns_rules::{DnsRoute, DnsSplit, DnsTarget, describe};
pub use fields::{HeaderChanges, Span, is_header_name};
pub(crate) use intentions::ServiceIntentions;
pub use intentions::{
    Action, Intention, IntentionList, IntentionSource, IntentionWrite, Permission, RequestMatch,
    SourceChange, WILDCARD, check_intention_name,
};
pub use may_be_empty::EmptyName;
pub use mesh::Mesh;
pub(crate) use resolver::Resolver;
pub use resolver::{HashPolicy, LoadBalancer};
pub(crate) use router::Router;
pub use router::{HeaderCondition, HttpMatch, Route, RouteDestination};
pub(crate) use splitter::Splitter;
pub(crate) use tables::IntentionsEntry;
pub use write::{EntryChange, EntryWrite};

/// The settings of one kind for one service, or for all services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ConfigEntry {
    pub name: Text,
    #[serde(default)]
    pub meta: BTreeMap<Text, Text>,
    pub body: EntryBody,
    #[serde(default)]
    pub(crate) created: u64,
    #[serde(default)]
    pub(crate) modified: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum EntryBody {
    Mesh(Mesh),
    ProxyDefaults(ProxyDefaults),
    ServiceDefaults(ServiceDefaults),
    Intentions(ServiceIntentions),
    Resolver(Resolver),
    Router(Router),
    Splitter(Splitter),
}

/// The kinds of entries, in the order of their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EntryKind {
    Mesh,
    ProxyDefaults,
    ServiceDefaults,
    Intentions,
    Resolver,
    Router,
    Splitter,
}

/// Reason why a text is not the name of an [`EntryKind`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KindError {
    #[error("invalid config entry kind: {0}")]
    Unknown(String),
    /// Consul has this kind.
    #[error("config entries of the kind {kind} are not supported, because lictor has no {feature}")]
    Unsupported { kind: &'static str, feature: &'static str },
}

/// Name of the only entry of the kind `proxy-defaults`.
pub const GLOBAL: &str = "global";
/// Key in `Meta` with which a service lets its resolver and its splitter decide about DNS responses.
const DNS_RULES_KEY: &str = "lictor-dns";
/// Key in `Meta` with which SRV responses have the instances of all splits, and their shares as weights.
const DNS_WEIGHTS_KEY: &str = "lictor-dns-weights";
/// The kinds of entries that can have [`DNS_RULES_KEY`] and [`DNS_WEIGHTS_KEY`].
const DNS_KINDS: [EntryKind; 3] = [EntryKind::ServiceDefaults, EntryKind::Resolver, EntryKind::Splitter];

/// Consul's other kinds, each with the feature that it configures.
const UNSUPPORTED_KINDS: [(&str, &str); 11] = [
    ("api-gateway", "gateways"),
    ("bound-api-gateway", "gateways"),
    ("control-plane-request-limit", "request limits for each address"),
    ("exported-services", "peering"),
    ("http-route", "gateways"),
    ("ingress-gateway", "gateways"),
    ("inline-certificate", "gateways"),
    ("jwt-provider", "checks of JWTs in proxies"),
    ("sameness-group", "peering"),
    ("tcp-route", "gateways"),
    ("terminating-gateway", "gateways"),
];

impl EntryKind {
    pub const ALL: [EntryKind; 7] = {
        use EntryKind::*;
        [Mesh, ProxyDefaults, ServiceDefaults, Intentions, Resolver, Router, Splitter]
    };

    pub fn parse(text: &str) -> Result<EntryKind, KindError> {
        EntryKind::ALL.into_iter().find(|kind| kind.as_str() == text).ok_or_else(|| {
            match UNSUPPORTED_KINDS.into_iter().find(|(kind, _)| *kind == text) {
                Some((kind, feature)) => KindError::Unsupported { kind, feature },
                None => KindError::Unknown(text.into()),
            }
        })
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            EntryKind::Mesh => "mesh",
            EntryKind::ProxyDefaults => "proxy-defaults",
            EntryKind::ServiceDefaults => "service-defaults",
            EntryKind::Intentions => "service-intentions",
            EntryKind::Resolver => "service-resolver",
            EntryKind::Router => "service-router",
            EntryKind::Splitter => "service-splitter",
        }
    }

    pub fn table(self) -> Table {
        if self == EntryKind::Intentions { Table::Intentions } else { Table::ConfigEntries }
    }

    /// Returns the topic of the changes of the entry with this name.
    pub fn topic(self, name: &str) -> Topic {
        Topic::Record(self.key(name))
    }

    /// Returns the right to read, or to write and delete, the entry with this name. `None` if every client may.
    pub fn right(self, operation: Operation, name: &str) -> Option<Right<'_>> {
        match self {
            EntryKind::Mesh | EntryKind::ProxyDefaults if operation == Operation::Read => None,
            EntryKind::Mesh | EntryKind::ProxyDefaults => Some(Right::new(Resource::Mesh, operation, "")),
            EntryKind::Intentions => Some(Right::new(Resource::Intention, operation, name)),
            _ => Some(Right::new(Resource::Service, operation, name)),
        }
    }

    fn key(self, name: &str) -> RecordKey {
        match self {
            EntryKind::Intentions => RecordKey::Intentions(fold(name).into()),
            _ => RecordKey::ConfigEntries((self, fold(name).into())),
        }
    }
}

impl fmt::Display for EntryKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl ConfigEntry {
    pub(crate) fn new(name: Text, body: EntryBody) -> ConfigEntry {
        ConfigEntry { name, meta: BTreeMap::new(), body, created: 0, modified: 0 }
    }

    pub fn kind(&self) -> EntryKind {
        match self.body {
            EntryBody::Mesh(_) => EntryKind::Mesh,
            EntryBody::ProxyDefaults(_) => EntryKind::ProxyDefaults,
            EntryBody::ServiceDefaults(_) => EntryKind::ServiceDefaults,
            EntryBody::Intentions(_) => EntryKind::Intentions,
            EntryBody::Resolver(_) => EntryKind::Resolver,
            EntryBody::Router(_) => EntryKind::Router,
            EntryBody::Splitter(_) => EntryKind::Splitter,
        }
    }

    /// Gives the entry its stored form, and checks all rules that do not depend on other entries.
    ///
    /// # Errors
    /// With Consul's text, if Consul has the rule.
    pub fn normalize(&mut self) -> Result<(), String> {
        let (kind, name) = (self.kind(), &*self.name);
        if name.is_empty() {
            return Err("Name is required".into());
        }
        fields::check_name("Name", name)?;
        let only_name = match kind {
            EntryKind::Mesh => "mesh",
            EntryKind::ProxyDefaults => GLOBAL,
            EntryKind::Intentions => name,
            _ if name == "*" => {
                return Err(format!("{kind} name must be the name of a service, and not a wildcard"));
            }
            _ => name,
        };
        if name != only_name {
            return Err(format!("invalid name ({name:?}), only {only_name:?} is supported"));
        }
        self.check_meta()?;
        match &mut self.body {
            EntryBody::Mesh(mesh) => mesh.check(),
            EntryBody::ProxyDefaults(defaults) => defaults.normalize(),
            EntryBody::ServiceDefaults(defaults) => defaults.normalize(),
            EntryBody::Intentions(intentions) => intentions.normalize(name),
            EntryBody::Resolver(resolver) => resolver.check(),
            EntryBody::Router(router) => router.normalize(),
            EntryBody::Splitter(splitter) => splitter.check(name),
        }?;
        self.services().into_iter().try_for_each(|service| fields::check_name("Service", service))
    }

    fn check_meta(&self) -> Result<(), String> {
        // Consul's controllers for Kubernetes write keys such as `consul.hashicorp.com/source-datacenter`, so only the
        // sizes are limited.
        let pairs = self.meta.values().map(|value| ("value", &**value));
        if check_meta(pairs).is_err() || self.meta.keys().any(|key| key.len() > 128) {
            return Err("Meta may have at most 64 keys of 128 bytes, with values of 512 bytes".into());
        }
        self.check_may_be_empty()?;
        self.dns_policy()?;
        self.dns_spread()?;
        self.check_opt_in(DNS_RULES_KEY)?;
        self.check_opt_in(DNS_WEIGHTS_KEY)
    }

    fn check_opt_in(&self, key: &str) -> Result<(), String> {
        let may_opt_in = DNS_KINDS.contains(&self.kind());
        match self.meta.get(key).map(|value| &**value) {
            None => Ok(()),
            Some(_) if !may_opt_in => Err(format!(
                "Meta[{key:?}] has no effect in a {}; set it in the service-defaults, service-resolver or service-splitter",
                self.kind()
            )),
            Some("true" | "false") => Ok(()),
            Some(other) => Err(format!("Meta[{key:?}] is {other:?}; expected \"true\" or \"false\"")),
        }
    }

    fn opts_in_to_dns(&self) -> bool {
        self.meta.get(DNS_RULES_KEY).is_some_and(|value| &**value == "true")
    }

    /// Returns the other services to which this entry sends traffic. A name may occur several times.
    pub fn services(&self) -> Vec<&Text> {
        let mut services = match &self.body {
            EntryBody::Resolver(resolver) => resolver.services(),
            EntryBody::Router(router) => router.services(),
            EntryBody::Splitter(splitter) => splitter.splits.iter().map(|split| &split.service).collect(),
            _ => Vec::new(),
        };
        services.retain(|service| !service.is_empty() && !service.eq_ignore_ascii_case(&self.name));
        services
    }
}

/// Returns the body of an entry, if it exists. The kind is the name of a variant of `EntryKind` and `EntryBody`.
macro_rules! body {
    ($catalog:expr, $kind:ident, $name:expr) => {
        match $catalog.config_entry(EntryKind::$kind, $name).map(|entry| &entry.body) {
            Some(EntryBody::$kind(body)) => Some(body),
            _ => None,
        }
    };
}

impl Catalog {
    pub fn config_entry(&self, kind: EntryKind, name: &str) -> Option<&ConfigEntry> {
        match kind {
            EntryKind::Intentions => self.intentions.get(&*fold(name)).map(|entry| &entry.0),
            _ => self.config_entries.get(&(kind, Text::from(fold(name)))).map(|entry| &**entry),
        }
    }

    /// Returns the entries of one kind, sorted by name.
    pub fn config_entries(&self, kind: EntryKind) -> Box<dyn Iterator<Item = &ConfigEntry> + '_> {
        if kind == EntryKind::Intentions {
            return Box::new(self.intentions.values().map(|entry| &entry.0));
        }
        let rest = self.config_entries.range((kind, Text::default())..);
        Box::new(rest.take_while(move |(key, _)| key.0 == kind).map(|(_, entry)| &**entry))
    }

    pub fn proxy_defaults(&self) -> Option<&ProxyDefaults> {
        body!(self, ProxyDefaults, GLOBAL)
    }

    pub fn service_defaults(&self, service: &str) -> Option<&ServiceDefaults> {
        body!(self, ServiceDefaults, service)
    }

    pub fn service_resolver(&self, service: &str) -> Option<&Resolver> {
        body!(self, Resolver, service)
    }

    fn service_splitter(&self, service: &str) -> Option<&Splitter> {
        body!(self, Splitter, service)
    }

    fn service_router(&self, service: &str) -> Option<&Router> {
        body!(self, Router, service)
    }

    /// Returns the intentions whose destination has exactly this name, which may be `*`.
    pub(crate) fn service_intentions(&self, destination: &str) -> Option<&ServiceIntentions> {
        body!(self, Intentions, destination)
    }

    /// Returns the protocol of a service: that of its `service-defaults`, else that of the `proxy-defaults`, else `tcp`.
    pub(crate) fn protocol(&self, service: &str) -> &str {
        self.configured_protocol(service).unwrap_or("tcp")
    }

    fn configured_protocol(&self, service: &str) -> Option<&str> {
        let own = self.service_defaults(service).map(|defaults| &*defaults.protocol);
        own.filter(|protocol| !protocol.is_empty()).or_else(|| self.proxy_defaults()?.protocol())
    }

    /// Returns whether a service has opted in to DNS responses that obey its resolver and its splitter.
    pub fn has_dns_rules(&self, service: &str) -> bool {
        let kinds = [EntryKind::ServiceDefaults, EntryKind::Resolver, EntryKind::Splitter];
        let mut entries = kinds.into_iter().filter_map(|kind| self.config_entry(kind, service));
        entries.any(ConfigEntry::opts_in_to_dns)
    }
}

/// Returns whether a protocol has requests that a proxy can route.
pub(crate) fn is_http(protocol: &str) -> bool {
    matches!(protocol, "http" | "http2" | "grpc")
}
