//! Compiles the discovery chain of a service: where its traffic goes according to all config entries.
//!
//! ```text
//! routes (optional) ─> splitter (optional) ─> resolution ─> target, then the targets of its failover
//! ```
//!
//! Nested splitters become one, and redirects are replaced by their targets. Routes with the same destination share
//! what follows them. Agents and Envoy receive a copy for each route, so the size of a chain counts these copies.

use std::{collections::BTreeSet, sync::Arc};

use ahash::AHashMap;
use serde::{Deserialize, Serialize};

use super::{
    EntryKind, GLOBAL, Resolver, Splitter,
    fields::{HeaderChanges, Span},
    is_http,
    resolver::{LoadBalancer, Reference, Subset},
    router::Route,
    splitter::{Split, Weight},
};
use crate::{
    Catalog, HealthService, Key, Text, Topic,
    filter::{Filter, Invalid},
    fold_key,
    msgpack::count_bytes,
};

/// The datacenter of a client, and the settings of its upstream. Empty values have no effect.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChainOptions {
    pub datacenter: Text,
    /// Replaces the protocol of the chain. If it has no requests, routers and splitters do not apply.
    pub protocol: Text,
    pub connect_timeout: Span,
    pub mesh_gateway: Text,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Chain {
    pub service: Text,
    pub protocol: Text,
    /// Whether an option other than the datacenter has changed the chain.
    pub is_customized: bool,
    /// The routes of the router, and then one that matches all requests. Empty if the service has no router.
    pub routes: Vec<(Arc<Route>, Next)>,
    /// Where traffic goes that no route with a condition selects.
    pub next: Next,
    /// The services whose entries were read. Empty in a chain that a server has sent.
    #[serde(skip)]
    services: BTreeSet<Key>,
    /// About the size of the encoded chain. 0 in a chain that a server has sent.
    #[serde(skip)]
    pub(super) bytes: usize,
}

/// The step that follows a route.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Next {
    /// The splitter of a service.
    Split(Text, Arc<[Share]>),
    Resolve(Arc<Resolution>),
}

/// One part of the traffic of a splitter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Share {
    /// The innermost split, with the header changes of the outer ones.
    pub definition: Split,
    /// The product of the weights of all these splits.
    pub weight: Weight,
    pub resolution: Resolution,
}

/// What the resolver of a service says about one target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Resolution {
    pub target: Target,
    /// The targets to use in this order while the earlier ones have no healthy instance.
    pub failover: Vec<Target>,
    /// Whether the service has no resolver, or one without settings.
    pub is_default: bool,
    pub request_timeout: Span,
    pub load_balancer: Option<Arc<LoadBalancer>>,
}

/// The instances of a service, or of one of its subsets, in one datacenter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Target {
    pub service: Text,
    /// Name of the subset. Empty for all instances.
    pub subset_name: Text,
    pub datacenter: Text,
    pub subset: Subset,
    pub connect_timeout: Span,
    pub mesh_gateway: Text,
    /// If it is not empty, the service is outside of the mesh and has this name in TLS.
    pub external_sni: Text,
    /// The protocol of the service, or the one of the options. Behind a router, it may differ from that of the chain.
    pub protocol: Text,
}

/// Reason why entries contradict each other. Most texts equal Consul's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error(
        "discovery chain {chain:?} uses a protocol {protocol:?} that does not permit advanced routing or splitting behavior"
    )]
    NotHttp { chain: Text, protocol: Text },
    #[error(
        "discovery chain {chain:?} uses inconsistent protocols; service {service:?} has {found:?} which is not {expected:?}"
    )]
    Protocols { chain: Text, service: Text, found: Text, expected: Text },
    #[error("service {service:?} does not have a subset named {subset:?}")]
    NoSubset { service: Text, subset: Text },
    #[error("detected circular resolver redirect: [{0}]")]
    RedirectCycle(String),
    #[error("detected circular reference of splitters: [{0}]")]
    SplitterCycle(String),
    #[error(
        "service {0:?} has an external SNI set; its resolver cannot have subsets, a redirect or a failover"
    )]
    External(Text),
    #[error("discovery chain {0:?} has more than {DEPTH_MAX} redirects or splitters in a row")]
    TooDeep(Text),
    #[error("discovery chain {0:?} has more than {STEPS_MAX} splits, redirects and targets")]
    TooLarge(Text),
    #[error(
        "discovery chain {0:?} has more than {1} bytes, because each route counts with the headers and targets that it leads to; use fewer or smaller ones"
    )]
    TooManyBytes(Text, usize),
}

const CONNECT_TIMEOUT: Span = Span(5_000_000_000);
/// Maximum number of redirects or splitters that follow each other. Entries with more are rejected.
const DEPTH_MAX: usize = 16;
/// Maximum number of times that a chain visits a service. It limits the work of each write.
const STEPS_MAX: usize = 8192;
/// Maximum size of a chain that is read. Only a build before 0.1.0 can have stored a larger one, and reading it fails.
pub(crate) const READ_BYTES_MAX: usize = 16 << 20;
/// Size with which each visit of a service counts, so that redirects are not free.
const STEP_BYTES: usize = 32;

struct Compiler<'a> {
    catalog: &'a Catalog,
    options: &'a ChainOptions,
    service: Text,
    /// The protocol of `service`, which all other services must have.
    protocol: &'a str,
    has_router: bool,
    uses_splitters: bool,
    /// Whether missing entries are no error. DNS uses the catalog that its token may read.
    is_for_dns: bool,
    is_customized: bool,
    services: BTreeSet<Key>,
    steps: usize,
    bytes: usize,
    /// `None` if only the targets are needed. Headers are then left out, because their size has no limit.
    bytes_max: Option<usize>,
    /// What follows each service and subset, with its steps and bytes.
    compiled: AHashMap<(Text, Text), (Next, usize, usize)>,
}

impl Catalog {
    /// Compiles the chain of a service.
    ///
    /// # Errors
    /// If entries contradict each other. Writes prevent that, so it needs a catalog that lacks some entries: a replica
    /// with limited rights, or a datacenter that is still copying them. Also if the chain is too large.
    pub fn chain(&self, service: &str, options: &ChainOptions) -> Result<Chain, ChainError> {
        self.chain_within(service, options, READ_BYTES_MAX)
    }

    /// Works like [`Catalog::chain`], but gives up as soon as the chain has more than `bytes_max`.
    pub fn chain_within(
        &self,
        service: &str,
        options: &ChainOptions,
        bytes_max: usize,
    ) -> Result<Chain, ChainError> {
        self.compile_chain(service, options, Some(bytes_max))
    }

    /// Checks that the entries of a chain fit together, whatever its size is.
    pub(super) fn check_chain(&self, service: &str, options: &ChainOptions) -> Result<(), ChainError> {
        self.compile_chain(service, options, None).map(drop)
    }

    fn compile_chain(
        &self,
        service: &str,
        options: &ChainOptions,
        bytes_max: Option<usize>,
    ) -> Result<Chain, ChainError> {
        let (service, own_protocol) = (Text::from(service), self.protocol(service));
        let protocol = if options.protocol.is_empty() { own_protocol } else { &options.protocol };
        let routes_requests = options.protocol.is_empty() || is_http(protocol);
        let router = self.service_router(&service).filter(|_| routes_requests);
        let has_splitter = self.service_splitter(&service).is_some();
        // A split for DNS selects a target for each connection, so it works with every protocol.
        let splits_connections = has_splitter && self.has_dns_rules(&service);
        if !is_http(protocol) && (router.is_some() || has_splitter && routes_requests && !splits_connections)
        {
            return Err(ChainError::NotHttp { chain: service, protocol: protocol.into() });
        }
        let mut compiler = Compiler {
            catalog: self,
            options,
            service: service.clone(),
            protocol: own_protocol,
            has_router: router.is_some(),
            uses_splitters: routes_requests || splits_connections,
            is_for_dns: false,
            is_customized: protocol != own_protocol,
            services: BTreeSet::new(),
            steps: 0,
            bytes: 0,
            bytes_max,
            compiled: AHashMap::new(),
        };
        compiler.visit(&service)?;
        let mut routes = Vec::new();
        if let Some(router) = router {
            for route in router.routes.iter().cloned().chain([Route::last(service.clone()).into()]) {
                let destination = route.destination.as_ref();
                let name = destination.map(|it| &it.service).filter(|name| !name.is_empty());
                let subset = destination.map(|it| it.service_subset.clone()).unwrap_or_default();
                let next = compiler.shared_next(name.unwrap_or(&service), subset)?;
                compiler.count(&route)?;
                routes.push((route, next));
            }
        }
        let next = match routes.iter().find(|(route, _)| route.matches_all()) {
            Some((_, next)) => compiler.count(next).map(|()| next.clone())?,
            None => compiler.next(&service, Text::default())?,
        };
        let Compiler { is_customized, services, bytes, .. } = compiler;
        Ok(Chain { service, protocol: protocol.into(), is_customized, routes, next, services, bytes })
    }

    /// Compiles the splitter and the resolvers for the DNS name of a service or of a subset. Routers do not apply. The
    /// datacenter of a target is empty unless an entry names it.
    pub(super) fn next_for_dns(
        &self,
        service: &Text,
        subset: Text,
        uses_splitters: bool,
    ) -> Result<Next, ChainError> {
        let mut compiler = Compiler {
            catalog: self,
            options: &ChainOptions::default(),
            service: service.clone(),
            protocol: "",
            has_router: false,
            uses_splitters,
            is_for_dns: true,
            is_customized: false,
            services: BTreeSet::new(),
            steps: 0,
            bytes: 0,
            bytes_max: None,
            compiled: AHashMap::new(),
        };
        compiler.next(service, subset)
    }
}

impl Chain {
    /// Returns the parts into which the traffic without a special route is divided.
    pub fn splits(&self) -> Vec<(Weight, &Resolution)> {
        self.next.splits()
    }

    /// Returns whether no router, splitter or resolver applies.
    pub fn is_default(&self) -> bool {
        let is_own =
            |resolution: &Resolution| resolution.is_default && resolution.target.service == self.service;
        self.routes.is_empty() && matches!(&self.next, Next::Resolve(resolution) if is_own(resolution))
    }

    /// Returns the topics of all entries on which this chain depends, whether they exist or not.
    pub fn topics(&self) -> Vec<Topic> {
        let kinds = [EntryKind::ServiceDefaults, EntryKind::Resolver, EntryKind::Splitter];
        let of_services = self.services.iter().flat_map(|service| kinds.map(|kind| kind.topic(service)));
        of_services
            .chain([EntryKind::Router.topic(&self.service), EntryKind::ProxyDefaults.topic(GLOBAL)])
            .collect()
    }
}

impl Next {
    pub fn splits(&self) -> Vec<(Weight, &Resolution)> {
        match self {
            Next::Split(_, shares) => shares.iter().map(|share| (share.weight, &share.resolution)).collect(),
            Next::Resolve(resolution) => vec![(Weight::ALL, &**resolution)],
        }
    }
}

impl Resolution {
    /// Returns the target, and then those of its failover.
    pub fn targets(&self) -> impl Iterator<Item = &Target> {
        [&self.target].into_iter().chain(&self.failover)
    }
}

impl Target {
    /// Returns the ID in Consul's form, such as `v1.web.default.default.dc1`.
    pub fn id(&self) -> String {
        format!("{}{}.default.default.{}", self.subset_label(), self.service, self.datacenter)
    }

    /// Returns the server name that a proxy sends in TLS.
    pub fn sni(&self, trust_domain: &str) -> String {
        match &*self.external_sni {
            "" => format!(
                "{}{}.default.{}.internal.{trust_domain}",
                self.subset_label(),
                self.service,
                self.datacenter
            ),
            external => external.into(),
        }
    }

    /// Returns the filter that selects the instances of the subset. It does not look at `subset.only_passing`.
    pub fn filter(&self) -> Result<Filter<HealthService>, Invalid> {
        if self.subset.filter.is_empty() {
            Ok(Filter::everything())
        } else {
            Filter::parse_stored(&self.subset.filter)
        }
    }

    fn subset_label(&self) -> String {
        if self.subset_name.is_empty() { String::new() } else { format!("{}.", self.subset_name) }
    }

    pub(super) fn is_same(&self, other: &Target) -> bool {
        self.service.eq_ignore_ascii_case(&other.service)
            && self.subset_name == other.subset_name
            && self.datacenter.eq_ignore_ascii_case(&other.datacenter)
    }

    /// Returns the names to which a redirect or a failover leads from here. Another service has other subsets.
    pub(super) fn follow(&self, Reference { service, service_subset, datacenter, .. }: &Reference) -> Target {
        let or = |new: &Text, old: &Text| if new.is_empty() { old.clone() } else { new.clone() };
        let is_other = !service.is_empty() && !service.eq_ignore_ascii_case(&self.service);
        Target {
            service: if is_other { service.clone() } else { self.service.clone() },
            subset_name: if is_other {
                service_subset.clone()
            } else {
                or(service_subset, &self.subset_name)
            },
            datacenter: or(datacenter, &self.datacenter),
            ..Target::default()
        }
    }
}

impl<'a> Compiler<'a> {
    fn spend(&mut self, steps: usize, bytes: usize) -> Result<(), ChainError> {
        (self.steps, self.bytes) = (self.steps + steps, self.bytes + bytes);
        match self.bytes_max {
            _ if self.steps > STEPS_MAX => Err(ChainError::TooLarge(self.service.clone())),
            Some(max) if self.bytes > max => Err(ChainError::TooManyBytes(self.service.clone(), max)),
            _ => Ok(()),
        }
    }

    /// Adds the size of a part of the chain.
    fn count(&mut self, part: &impl Serialize) -> Result<(), ChainError> {
        let Some(bytes_max) = self.bytes_max else { return Ok(()) };
        self.spend(0, count_bytes(part, bytes_max - self.bytes))
    }

    /// Counts a step to a service, and checks its protocol. Behind a router, all protocols with requests may be mixed.
    fn visit(&mut self, service: &Text) -> Result<(), ChainError> {
        self.spend(1, STEP_BYTES)?;
        if !self.services.insert(fold_key(service)) || self.is_for_dns {
            return Ok(());
        }
        match self.catalog.protocol(service) {
            found if found == self.protocol || self.has_router && is_http(found) => Ok(()),
            found => Err(ChainError::Protocols {
                chain: self.service.clone(),
                service: service.clone(),
                found: found.into(),
                expected: self.protocol.into(),
            }),
        }
    }

    /// Returns the splitter of a service. Traffic for one subset is not split.
    fn splitter(&self, service: &str, subset: &str) -> Option<&'a Splitter> {
        self.catalog.service_splitter(service).filter(|_| self.uses_splitters && subset.is_empty())
    }

    /// Works like `next`, but compiles each destination once. Its steps count each time, as in earlier versions.
    fn shared_next(&mut self, service: &Text, subset: Text) -> Result<Next, ChainError> {
        let key = (service.clone(), subset.clone());
        if let Some((next, steps, bytes)) = self.compiled.get(&key).cloned() {
            return self.spend(steps, bytes).map(|()| next);
        }
        let (steps, bytes) = (self.steps, self.bytes);
        let next = self.next(service, subset)?;
        self.compiled.insert(key, (next.clone(), self.steps - steps, self.bytes - bytes));
        Ok(next)
    }

    fn next(&mut self, service: &Text, subset: Text) -> Result<Next, ChainError> {
        let Some(splitter) = self.splitter(service, &subset) else {
            return Ok(Next::Resolve(self.resolve(service, subset)?.into()));
        };
        let (mut shares, whole) = (Vec::new(), Split { weight: Weight::ALL, ..Split::default() });
        self.split(splitter, &whole, &mut vec![service.clone()], &mut shares)?;
        Ok(Next::Split(service.clone(), shares.into()))
    }

    /// Adds the shares of the splitter of the last service in `path`. `outer` has the weight and the header changes of
    /// the splits that lead to it.
    fn split(
        &mut self,
        splitter: &Splitter,
        outer: &Split,
        path: &mut Vec<Text>,
        shares: &mut Vec<Share>,
    ) -> Result<(), ChainError> {
        let own = path[path.len() - 1].clone();
        self.visit(&own)?;
        if path.len() > DEPTH_MAX {
            return Err(ChainError::TooDeep(self.service.clone()));
        }
        for split in &splitter.splits {
            let service = if split.service.is_empty() { &own } else { &split.service };
            let (weight, subset) = (split.weight.of(outer.weight), &split.service_subset);
            let headers = |inner, outer| self.bytes_max.and_then(|_| combine(inner, outer));
            let definition = Split {
                request_headers: headers(&split.request_headers, &outer.request_headers),
                response_headers: headers(&split.response_headers, &outer.response_headers),
                ..split.clone()
            };
            self.count(&definition)?;
            let Some(inner) = self.splitter(service, subset).filter(|_| !service.eq_ignore_ascii_case(&own))
            else {
                shares.push(Share { definition, weight, resolution: self.resolve(service, subset.clone())? });
                continue;
            };
            let is_cycle = path.iter().any(|earlier| earlier.eq_ignore_ascii_case(service));
            path.push(service.clone());
            if is_cycle {
                return Err(ChainError::SplitterCycle(path.join(" -> ")));
            }
            self.split(inner, &Split { weight, ..definition }, path, shares)?;
            path.pop();
        }
        Ok(())
    }

    fn resolve(&mut self, service: &Text, subset_name: Text) -> Result<Resolution, ChainError> {
        let datacenter = self.options.datacenter.clone();
        let target =
            self.target(Target { service: service.clone(), subset_name, datacenter, ..Target::default() })?;
        let resolver = self.catalog.service_resolver(&target.service);
        let rule =
            resolver.and_then(|it| it.failover.get(&target.subset_name).or_else(|| it.failover.get("*")));
        let (mut failover, mut ids) = (Vec::new(), BTreeSet::new());
        for reference in rule.into_iter().flat_map(|rule| rule.references()) {
            // The failover of that target does not apply, so two services may name each other.
            let other = self.target(target.follow(&reference))?;
            if !other.is_same(&target) && ids.insert(other.id()) {
                failover.push(other);
            }
        }
        let load_balancer = resolver.and_then(|resolver| resolver.load_balancer.clone());
        self.count(&load_balancer)?;
        Ok(Resolution {
            target,
            failover,
            is_default: resolver.is_none_or(|resolver| *resolver == Resolver::default()),
            request_timeout: resolver.map(|resolver| resolver.request_timeout).unwrap_or_default(),
            load_balancer,
        })
    }

    /// Follows the redirects from a target that has only its names, and adds the settings of the last service.
    fn target(&mut self, mut target: Target) -> Result<Target, ChainError> {
        let mut path: Vec<Target> = Vec::new();
        let (resolver, defaults) = loop {
            self.visit(&target.service)?;
            let resolver = self.catalog.service_resolver(&target.service);
            let defaults = self.catalog.service_defaults(&target.service);
            let has_rules =
                |it: &Resolver| it.redirect.is_some() || !it.subsets.is_empty() || !it.failover.is_empty();
            if defaults.is_some_and(|it| !it.external_sni.is_empty()) && resolver.is_some_and(has_rules) {
                return Err(ChainError::External(target.service));
            }
            let redirected =
                resolver.and_then(|it| it.redirect.as_ref()).map(|redirect| target.follow(redirect));
            let Some(next) = redirected.filter(|next| !next.is_same(&target)) else {
                break (resolver, defaults);
            };
            path.push(std::mem::replace(&mut target, next));
            if path.iter().any(|earlier| earlier.is_same(&target)) {
                let ids: Vec<String> = path.iter().chain([&target]).map(Target::id).collect();
                return Err(ChainError::RedirectCycle(ids.join(" -> ")));
            }
            if path.len() > DEPTH_MAX {
                return Err(ChainError::TooDeep(self.service.clone()));
            }
        };
        if let Some(resolver) = resolver.filter(|_| target.subset_name.is_empty()) {
            target.subset_name = resolver.default_subset.clone();
        }
        match resolver.and_then(|resolver| resolver.subsets.get(&target.subset_name)) {
            Some(subset) => target.subset = subset.clone(),
            None if target.subset_name.is_empty() || self.is_for_dns => {}
            None => return Err(ChainError::NoSubset { service: target.service, subset: target.subset_name }),
        }
        let timeout = resolver.map(|resolver| resolver.connect_timeout).filter(|timeout| timeout.0 > 0);
        target.connect_timeout =
            self.overridden(timeout.unwrap_or(CONNECT_TIMEOUT), &self.options.connect_timeout);
        let gateways =
            [defaults.map(|it| &it.mesh_gateway), self.catalog.proxy_defaults().map(|it| &it.mesh_gateway)];
        let gateway = gateways.into_iter().flatten().map(|it| &it.mode).find(|mode| !mode.is_empty());
        target.mesh_gateway =
            self.overridden(gateway.cloned().unwrap_or_default(), &self.options.mesh_gateway);
        target.external_sni = defaults.map(|defaults| defaults.external_sni.clone()).unwrap_or_default();
        target.protocol = match &*self.options.protocol {
            option if !option.is_empty() && option != self.protocol => option.into(),
            _ => self.catalog.protocol(&target.service).into(),
        };
        self.count(&target)?;
        Ok(target)
    }

    /// Returns the value of an option if it is set, and otherwise that of the entries.
    fn overridden<T: Clone + Default + PartialEq>(&mut self, value: T, option: &T) -> T {
        let applies = *option != T::default() && *option != value;
        self.is_customized |= applies;
        if applies { option.clone() } else { value }
    }
}

/// Combines the header changes of two nested splits. For the same header, the outer split decides.
fn combine(
    inner: &Option<Arc<HeaderChanges>>,
    outer: &Option<Arc<HeaderChanges>>,
) -> Option<Arc<HeaderChanges>> {
    let (Some(inner), Some(outer)) = (inner, outer) else { return inner.clone().or_else(|| outer.clone()) };
    let mut all = HeaderChanges::clone(inner);
    all.add.extend(outer.add.clone());
    all.set.extend(outer.set.clone());
    all.remove.extend(outer.remove.iter().filter(|name| !inner.remove.contains(name)).cloned());
    Some(all.into())
}
