//! Translates the intentions of a service into the rules of Envoy's filters for access control.
//!
//! The rules always list what is allowed, so Envoy denies everything that they do not mention.

use envoy_types::pb::{
    envoy::config::rbac::v3::{Permission as Condition, Policy},
    google::protobuf::Any,
};
use prost::Message;

use super::{
    conditions::{self, all_of, any_of, not},
    identities::Services,
    input::Input,
    output::Output,
    proto::{extension, field, map_entry},
};
use lictor_catalog::config_entry::{Action, Intention, IntentionList, Permission, WILDCARD};
use lictor_io::message;

pub(super) const NETWORK_FILTER: &str = "envoy.filters.network.rbac";
pub(super) const HTTP_FILTER: &str = "envoy.filters.http.rbac";

/// Numbers of fields in Envoy's messages.
const FILTER_RULES: u32 = 1;
const FILTER_STAT_PREFIX: u32 = 3;
const ROUTE_FILTER: u32 = 2;
const RULES_POLICIES: u32 = 2;

/// Returns the services whose connections are allowed, whatever they send. An intention with permissions is not enough.
pub(super) fn allowed_services(list: &IntentionList) -> Services<'_> {
    let named = |is_allowed| {
        let found = list.deciding().filter(|it| (it.action == Action::Allow) == is_allowed);
        found.map(|it| &*it.source_name).collect()
    };
    if list.decide(WILDCARD).is_allowed {
        Services::Except(named(false))
    } else {
        Services::Only(named(true))
    }
}

/// Returns the configuration of the filter for TCP connections.
pub(super) fn for_connections(input: &Input) -> Any {
    let filter =
        [field(FILTER_RULES, &connection_policy(input)), field(FILTER_STAT_PREFIX, b"connect_authz")];
    extension("filters.network.rbac.v3.RBAC", filter.concat())
}

/// Returns the configuration of the HTTP filter, which denies all requests. The routes replace it with [`for_requests`].
pub(super) fn deny_requests() -> Any {
    extension("filters.http.rbac.v3.RBAC", field(FILTER_RULES, &[]))
}

/// Returns the rules for the routes of the public listener. There, a change also applies to open connections.
pub(super) fn for_requests(input: &Input, output: &mut Output) -> Any {
    let list = input.intentions;
    let named = list.deciding().map(|it| (it, Services::Only(vec![&*it.source_name])));
    let others = Services::Except(list.deciding().map(|it| &*it.source_name).collect());
    let all = named.chain(list.decide(WILDCARD).intention.map(|it| (it, others)));
    let mut rules = connection_policy(input);
    for (at, (intention, services)) in all.filter(|(it, _)| !it.permissions.is_empty()).enumerate() {
        let allowed = allowed_requests(intention, list.allows_by_default(), output);
        rules.extend(policy(&format!("consul-intentions-layer7-{at}"), &services, allowed, input));
    }
    extension("filters.http.rbac.v3.RBACPerRoute", field(ROUTE_FILTER, &field(FILTER_RULES, &rules)))
}

fn connection_policy(input: &Input) -> Vec<u8> {
    policy("consul-intentions-layer4", &allowed_services(input.intentions), all_of(Vec::new()), input)
}

fn policy(name: &str, services: &Services, allowed: Condition, input: &Input) -> Vec<u8> {
    let principals = vec![services.principal(&input.roots.trust_domain)];
    let policy = message!(Policy { permissions: vec![allowed], principals });
    map_entry(RULES_POLICIES, name, &policy.encode_to_vec())
}

/// Returns the condition that the first matching permission allows a request. A permission that Envoy cannot check
/// allows nothing, or denies everything. If all permissions deny, the default policy decides about the other requests.
fn allowed_requests(intention: &Intention, allows_by_default: bool, output: &mut Output) -> Condition {
    let translate = |(at, permission): (usize, &Permission)| {
        let denies = permission.action != Action::Allow;
        let http = permission.http.as_ref().ok_or_else(|| "it has no conditions".to_string());
        let condition = http.and_then(|http| conditions::request(http, denies)).unwrap_or_else(|reason| {
            let (source, effect) = (&intention.source_name, if denies { "denies all" } else { "allows no" });
            output.warn(format!(
                "Permissions[{at}] of the intention for {source:?} {effect} requests: {reason}"
            ));
            if denies { all_of(Vec::new()) } else { any_of(Vec::new()) }
        });
        (denies, condition)
    };
    let mut permissions: Vec<_> = intention.permissions.iter().enumerate().map(translate).collect();
    if allows_by_default && permissions.iter().all(|(denies, _)| *denies) {
        permissions.push((false, all_of(Vec::new())));
    }
    first_match(&permissions).unwrap_or_else(|| any_of(Vec::new()))
}

/// Returns the condition that the first match in a list does not deny. `None` if all items deny.
///
/// Halving the list keeps the depth of the message logarithmic, because Envoy rejects deep ones.
fn first_match(list: &[(bool, Condition)]) -> Option<Condition> {
    let of_kind = |list: &[(bool, Condition)], denies: bool| {
        let found: Vec<_> = list.iter().filter(|item| item.0 == denies).map(|item| item.1.clone()).collect();
        (!found.is_empty()).then(|| any_of(found))
    };
    let list = &list[..=list.iter().rposition(|(denies, _)| !denies)?];
    if list.iter().all(|(denies, _)| !denies) {
        return of_kind(list, false);
    }
    let (earlier, later) = list.split_at(list.len() / 2);
    let later = all_of(of_kind(earlier, true).map(not).into_iter().chain([first_match(later)?]).collect());
    Some(any_of(first_match(earlier).into_iter().chain([later]).collect()))
}

#[cfg(test)]
mod tests {
    use envoy_types::pb::envoy::config::rbac::v3::permission::Rule;

    use super::*;

    /// Evaluates a condition in which `DestinationPort(n)` is true if bit `n` of `matching` is set.
    fn holds(condition: &Condition, matching: u32) -> bool {
        match condition.rule.as_ref().unwrap() {
            Rule::AndRules(set) => set.rules.iter().all(|rule| holds(rule, matching)),
            Rule::OrRules(set) => set.rules.iter().any(|rule| holds(rule, matching)),
            Rule::NotRule(rule) => !holds(rule, matching),
            Rule::DestinationPort(bit) => matching >> bit & 1 == 1,
            other => panic!("unexpected rule {other:?}"),
        }
    }

    #[test]
    fn first_matching_permission_decides_in_all_lists_of_seven() {
        for denying in 0..128_u32 {
            let item =
                |at| (denying >> at & 1 == 1, message!(Condition { rule: Some(Rule::DestinationPort(at)) }));
            let condition = first_match(&(0..7).map(item).collect::<Vec<_>>());
            for matching in 0..128_u32 {
                let expected = matching != 0 && denying >> matching.trailing_zeros() & 1 == 0;
                let found = condition.as_ref().is_some_and(|condition| holds(condition, matching));
                assert_eq!(found, expected, "denying {denying:07b}, matching {matching:07b}");
            }
        }
    }
}
