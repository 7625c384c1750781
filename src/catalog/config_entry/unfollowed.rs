//! Finds traffic rules that have no effect, because neither a proxy nor DNS follows them.

use std::{cell::LazyCell, collections::BTreeSet};

use super::{DNS_RULES_KEY, DNS_WEIGHTS_KEY, EntryKind};
use crate::{Catalog, Key, fold};

/// Maximum number of services that are searched for a follower of one service's rules. Beyond it, one is assumed.
const REFERRERS_MAX: usize = 64;

impl Catalog {
    /// Returns a note for each of these services, named in lower case, with rules that nothing in this datacenter follows.
    pub fn unfollowed_rules(&self, services: BTreeSet<Key>) -> impl Iterator<Item = String> {
        let upstreams = LazyCell::new(|| self.upstream_names());
        services.into_iter().filter_map(move |service| {
            let has = |kind: &EntryKind| self.config_entry(*kind, &service).is_some();
            let entrances = self.services_leading_to(&service)?;
            let is_in_dns = entrances.iter().any(|name| self.opts_in(name, DNS_RULES_KEY));
            let has_proxy = |name: &&Key| self.mesh_services.contains_key(*name) || upstreams.contains(&***name);

            let for_dns = [EntryKind::Splitter, EntryKind::Resolver].into_iter().filter(|_| !is_in_dns);
            let kind = for_dns.chain([EntryKind::Router]).find(has);
            let Some(kind) = kind.filter(|_| !entrances.iter().any(has_proxy)) else {
                let lacks_rules = self.opts_in(&service, DNS_WEIGHTS_KEY) && !self.opts_in(&service, DNS_RULES_KEY);
                return lacks_rules.then(|| format!("{DNS_WEIGHTS_KEY} has no effect for {service} without {DNS_RULES_KEY}"));
            };
            let reason = match kind {
                EntryKind::Router => "DNS ignores routers".into(),
                EntryKind::Splitter => format!(
                    "DNS needs {DNS_RULES_KEY} = \"true\" in its Meta; for HAProxy or nginx, also set {DNS_WEIGHTS_KEY}"
                ),
                _ => format!("DNS needs {DNS_RULES_KEY} = \"true\" in its Meta"),
            };
            Some(format!("nothing follows the {kind} of {service}: no mesh proxy in this datacenter uses it, and {reason}"))
        })
    }

    /// Returns a service, and those whose rules can lead to it. `None` if there are too many.
    fn services_leading_to<'a>(&'a self, service: &'a Key) -> Option<BTreeSet<&'a Key>> {
        let mut found = BTreeSet::from([service]);
        let mut pending = vec![service];
        while let Some(next) = pending.pop() {
            pending.extend(self.config_entries.lookups.of(next).filter(|referrer| found.insert(*referrer)));
            if found.len() > REFERRERS_MAX {
                return None;
            }
        }
        Some(found)
    }

    /// Returns the upstreams of all proxies, in lower case. Searching their canonical JSON avoids decoding all of it.
    fn upstream_names(&self) -> BTreeSet<String> {
        let instances = self.mesh_services.values().flat_map(|service| service.instances());
        let proxies = instances.filter_map(|instance| instance.service.proxy.as_deref());
        let values = proxies.flat_map(|proxy| proxy.json.split(r#""DestinationName":""#).skip(1));
        values.filter_map(|rest| Some(fold(rest.split_once('"')?.0).into_owned())).collect()
    }
}
