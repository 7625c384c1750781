//! Finds out why instances of this agent would be critical, because DNS may return failing ones, but none in maintenance.

use std::{collections::BTreeMap, sync::Arc};

use lictor_catalog::{
    Catalog, Check, HOST_SHUTDOWN, Health, Instance, Key, NODE_MAINTENANCE, NodeEntry, ReportedCause,
    SERVICE_MAINTENANCE, fold, fold_key,
};

/// Returns the causes for the instances of `stored` whose service may be returned although it fails. `own` has the
/// registered instances, and `checks` returns the checks of this agent.
pub fn find(
    (catalog, stored): (&Catalog, &NodeEntry),
    own: &BTreeMap<Key, Health>,
    checks: impl FnOnce() -> Vec<Arc<Check>>,
) -> BTreeMap<Key, ReportedCause> {
    // The traffic rules of a service may lead to the instances of others.
    let allowing = || catalog.dns_policies().filter(|(_, policy)| policy.allows_failing);
    let has_rules = allowing().any(|(service, _)| catalog.has_dns_rules(service));
    let allows_failing =
        |name: &str| catalog.dns_policy(fold(name).as_bytes()).is_some_and(|it| it.allows_failing);
    let is_affected = |instance: &&Arc<Instance>| has_rules || allows_failing(&instance.service.name);
    let affected = Vec::from_iter(stored.instances().filter(is_affected));
    let checks = if affected.is_empty() { Vec::new() } else { checks() };
    let is_in_maintenance = |id: &str| {
        let is_own = |check: &Check| {
            check.id.strip_prefix(SERVICE_MAINTENANCE).is_some_and(|it| it.eq_ignore_ascii_case(id))
        };
        checks.iter().any(|check| [NODE_MAINTENANCE, HOST_SHUTDOWN].contains(&&*check.id) || is_own(check))
    };
    let causes = affected.into_iter().filter(|instance| !instance.is_in_maintenance()).map(|instance| {
        let id = fold_key(&instance.service.id);
        let is_withdrawn = !own.contains_key(&id) || is_in_maintenance(&id);
        (id, if is_withdrawn { ReportedCause::Withdrawal } else { ReportedCause::Check })
    });
    causes.collect()
}
