//! The kind `service-resolver`: the subsets of a service, and where its traffic goes instead or after a failure.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    defaults::FailoverPolicy,
    fields::{DefaultOnly, Nanos, Span, check_name, fields},
};
use crate::{Text, filter::Filter, model::filter_fields::SubsetMember, syntax::decode::Unsupported};

fields! {
    pub struct Resolver {
        default_subset: Text,
        subsets: BTreeMap<Text, Subset>,
        redirect: Option<Reference>,
        /// The key is the name of a subset, or `*` for all others.
        failover: BTreeMap<Text, Failover>,
        connect_timeout: Span,
        request_timeout: Span,
        load_balancer: Option<Arc<LoadBalancer>>,
        _prioritize_by_locality: Unsupported = "PrioritizeByLocality",
    }

    pub struct Subset {
        /// An expression for `/v1/health/service`. If it is empty, the subset has all instances.
        filter: Text,
        /// Whether instances with a warning are left out, too.
        only_passing: bool,
    }

    /// The target of a redirect or a failover. An empty field keeps its value.
    pub struct Reference {
        service: Text,
        service_subset: Text,
        datacenter: Text,
        _namespace: DefaultOnly = "Namespace",
        _partition: DefaultOnly = "Partition",
        _peer: Unsupported = "Peer",
        _sameness_group: Unsupported = "SamenessGroup",
    }

    pub struct Failover {
        service: Text,
        service_subset: Text,
        datacenters: Vec<Text>,
        targets: Vec<Reference>,
        policy: Option<FailoverPolicy>,
        _namespace: DefaultOnly = "Namespace",
        _sameness_group: Unsupported = "SamenessGroup",
    }

    pub struct LoadBalancer {
        policy: Text,
        ring_hash_config: Option<RingHashConfig>,
        least_request_config: Option<LeastRequestConfig>,
        hash_policies: Vec<HashPolicy>,
    }

    pub struct RingHashConfig { minimum_ring_size: u64, maximum_ring_size: u64 }

    pub struct LeastRequestConfig { choice_count: u32 }

    pub struct HashPolicy {
        field: Text,
        field_value: Text,
        cookie_config: Option<CookieConfig>,
        source_ip: bool = "SourceIP",
        terminal: bool,
    }

    pub struct CookieConfig { session: bool, ttl: Nanos = "TTL", path: Text }
}

/// Maximum number of subsets of a service, because the filter of each one is compiled. More are rejected.
const SUBSETS_MAX: usize = 128;

impl Resolver {
    pub(super) fn check(&self) -> Result<(), String> {
        if self.subsets.len() > SUBSETS_MAX {
            return Err(format!("found {} subsets; at most {SUBSETS_MAX} are allowed", self.subsets.len()));
        }
        self.subsets.iter().try_for_each(|(name, subset)| subset.check(name))?;
        if !self.default_subset.is_empty() && !self.subsets.contains_key(&self.default_subset) {
            return Err(format!("DefaultSubset {:?} is not a valid subset", self.default_subset));
        }
        if let Some(redirect) = &self.redirect {
            if !self.failover.is_empty() {
                return Err("Redirect and Failover cannot both be set".into());
            }
            if *redirect == Reference::default() {
                return Err("Redirect is empty".into());
            }
            if redirect.service.is_empty() && !redirect.service_subset.is_empty() {
                return Err("Redirect.ServiceSubset defined without Redirect.Service".into());
            }
            check_name("Redirect.Datacenter", &redirect.datacenter)?;
        }
        for (subset, failover) in &self.failover {
            self.check_failover(subset, failover)
                .map_err(|fault| format!("Bad Failover[{subset:?}]: {fault}"))?;
        }
        self.connect_timeout.check("ConnectTimeout")?;
        self.request_timeout.check("RequestTimeout")?;
        self.load_balancer.iter().try_for_each(|balancer| balancer.check())
    }

    fn check_failover(&self, subset: &str, failover: &Failover) -> Result<(), String> {
        let Failover { service, service_subset, datacenters, targets, policy, .. } = failover;
        if subset != "*" && !self.subsets.contains_key(subset) {
            return Err("not a valid subset subset".into());
        }
        let has_other_fields = !service.is_empty() || !service_subset.is_empty() || !datacenters.is_empty();
        match (targets.is_empty(), has_other_fields) {
            (true, false) => {
                let fields = "Service, ServiceSubset, Namespace, Targets, SamenessGroup, or Datacenters";
                return Err(format!("one of {fields} is required"));
            }
            (false, true) => {
                return Err("Targets cannot be set with Service, ServiceSubset or Datacenters".into());
            }
            _ if datacenters.iter().any(|name| name.is_empty()) => {
                return Err("found empty datacenter".into());
            }
            _ => policy.iter().try_for_each(FailoverPolicy::check)?,
        }
        for Reference { service, service_subset, datacenter, .. } in failover.references() {
            if service.is_empty() && !service_subset.is_empty() && !self.subsets.contains_key(&service_subset)
            {
                return Err(format!(
                    "ServiceSubset {service_subset:?} is not a valid subset of this service"
                ));
            }
            check_name("Datacenter", &datacenter)?;
        }
        Ok(())
    }

    pub(super) fn services(&self) -> Vec<&Text> {
        let references =
            self.redirect.iter().chain(self.failover.values().flat_map(|failover| &failover.targets));
        let of_failovers = self.failover.values().map(|failover| &failover.service);
        references.map(|reference| &reference.service).chain(of_failovers).collect()
    }
}

impl Subset {
    fn check(&self, name: &str) -> Result<(), String> {
        let has_valid_bytes = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        if !has_valid_bytes || !(1..=63).contains(&name.len()) || name.starts_with('-') || name.ends_with('-')
        {
            return Err(format!(
                "Subset {name:?} is invalid: must be 63 characters or fewer, begin or end with lower case alphanumeric \
                 characters, and contain lower case alphanumeric characters or '-' in between"
            ));
        }
        if self.filter.is_empty() {
            return Ok(());
        }
        let filter = Filter::<SubsetMember>::parse(&self.filter);
        filter
            .map(drop)
            .map_err(|error| format!("Filter for subset {name:?} is not a valid expression: {error}"))
    }
}

impl Failover {
    /// Returns the targets in their order.
    pub(super) fn references(&self) -> impl Iterator<Item = Reference> {
        let is_only_service = self.targets.is_empty() && self.datacenters.is_empty();
        let datacenters = self.datacenters.iter().cloned().chain(is_only_service.then(Text::default));
        let in_datacenter = |datacenter| Reference {
            service: self.service.clone(),
            service_subset: self.service_subset.clone(),
            datacenter,
            ..Reference::default()
        };
        self.targets.iter().cloned().chain(datacenters.map(in_datacenter))
    }
}

impl LoadBalancer {
    pub fn uses_hash(&self) -> bool {
        matches!(&*self.policy, "ring_hash" | "maglev")
    }

    fn check(&self) -> Result<(), String> {
        let policy = &*self.policy;
        if !self.uses_hash() && !matches!(policy, "" | "random" | "round_robin" | "least_request") {
            return Err(format!("Bad LoadBalancer policy: {policy:?} is not supported"));
        }
        let fields = [
            ("RingHashConfig", self.ring_hash_config.is_some() && policy != "ring_hash"),
            ("LeastRequestConfig", self.least_request_config.is_some() && policy != "least_request"),
            ("HashPolicies", !self.hash_policies.is_empty() && !self.uses_hash()),
        ];
        if let Some((field, _)) = fields.iter().find(|(_, is_wrong)| *is_wrong) {
            return Err(format!(
                "Bad LoadBalancer configuration: {field} does not apply to the policy {policy:?}"
            ));
        }
        for (at, hash) in self.hash_policies.iter().enumerate() {
            hash.check().map_err(|fault| format!("Bad LoadBalancer HashPolicy[{at}]: {fault}"))?;
        }
        Ok(())
    }
}

impl HashPolicy {
    fn check(&self) -> Result<(), &'static str> {
        match (&*self.field, &self.cookie_config) {
            (field, _) if !matches!(field, "" | "header" | "cookie" | "query_parameter") => {
                Err("Field must be \"header\", \"cookie\" or \"query_parameter\"")
            }
            (field, _) if field.is_empty() != self.source_ip => {
                Err("exactly one of Field and SourceIP is required")
            }
            (field, _) if field.is_empty() != self.field_value.is_empty() => {
                Err("Field and FieldValue must be set together")
            }
            ("cookie", Some(cookie)) if cookie.session && cookie.ttl.0 != 0 => {
                Err("a session cookie cannot have a TTL")
            }
            ("cookie", Some(cookie)) if cookie.ttl.0 < 0 => Err("the TTL of a cookie cannot be negative"),
            ("cookie", _) | (_, None) => Ok(()),
            (_, Some(_)) => Err("CookieConfig needs the Field \"cookie\""),
        }
    }
}
