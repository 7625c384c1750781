//! The rights that each route needs while access control is enabled.

use std::{collections::HashMap, sync::LazyLock};

use hyper::Method;

use crate::acl::{
    Operation::{self, Read, Write},
    Resource::{self, Acl, Agent, Event, Keyring, Mesh, Node, Operator, Peering, Service},
};

/// What a request needs before its handler is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Nothing. Even an unknown token is accepted.
    Nothing,
    /// A valid token, or none. The rights depend on the requested objects: the handler checks them or leaves objects
    /// out.
    Objects,
    /// A right to a resource without names.
    Right(Resource, Operation),
    /// A right to the node of this agent.
    OwnNode(Resource, Operation),
    /// A right to the object whose name is the rest of the path.
    Rest(Resource, Operation),
}

use Requirement::{Nothing, Objects, OwnNode, Rest, Right};

/// The requirements of each route for GET requests, and for all others.
#[rustfmt::skip]
const REQUIREMENTS: &[(&str, Requirement, Requirement)] = &[
    ("/v1/acl/auth-method",                  Nothing,                 Right(Acl, Write)),
    ("/v1/acl/auth-method/",                 Right(Acl, Read),        Right(Acl, Write)),
    ("/v1/acl/auth-methods",                 Right(Acl, Read),        Nothing),
    ("/v1/acl/binding-rule",                 Nothing,                 Right(Acl, Write)),
    ("/v1/acl/binding-rule/",                Right(Acl, Read),        Right(Acl, Write)),
    ("/v1/acl/binding-rules",                Right(Acl, Read),        Nothing),
    ("/v1/acl/bootstrap",                    Nothing,                 Nothing),
    ("/v1/acl/login",                        Nothing,                 Nothing),
    ("/v1/acl/logout",                       Nothing,                 Objects),
    ("/v1/acl/policies",                     Right(Acl, Read),        Nothing),
    ("/v1/acl/policy",                       Nothing,                 Right(Acl, Write)),
    ("/v1/acl/policy/",                      Right(Acl, Read),        Right(Acl, Write)),
    ("/v1/acl/policy/name/",                 Right(Acl, Read),        Nothing),
    ("/v1/acl/replication",                  Nothing,                 Nothing),
    ("/v1/acl/role",                         Nothing,                 Right(Acl, Write)),
    ("/v1/acl/role/",                        Right(Acl, Read),        Right(Acl, Write)),
    ("/v1/acl/role/name/",                   Right(Acl, Read),        Nothing),
    ("/v1/acl/roles",                        Right(Acl, Read),        Nothing),
    ("/v1/acl/token",                        Nothing,                 Right(Acl, Write)),
    ("/v1/acl/token/",                       Right(Acl, Read),        Right(Acl, Write)),
    ("/v1/acl/token/self",                   Nothing,                 Nothing),
    ("/v1/acl/tokens",                       Right(Acl, Read),        Nothing),
    ("/v1/agent/check/deregister/",          Nothing,                 Objects),
    ("/v1/agent/check/fail/",                Nothing,                 Objects),
    ("/v1/agent/check/pass/",                Nothing,                 Objects),
    ("/v1/agent/check/register",             Nothing,                 Objects),
    ("/v1/agent/check/update/",              Nothing,                 Objects),
    ("/v1/agent/check/warn/",                Nothing,                 Objects),
    ("/v1/agent/checks",                     Objects,                 Nothing),
    ("/v1/agent/connect/authorize",          Nothing,                 Objects),
    ("/v1/agent/connect/ca/leaf/",           Rest(Service, Write),    Nothing),
    ("/v1/agent/connect/ca/roots",           Nothing,                 Nothing),
    ("/v1/agent/events",                     OwnNode(Agent, Read),    Nothing),
    ("/v1/agent/explain",                    Objects,                 Nothing),
    ("/v1/agent/force-leave/",               Nothing,                 Right(Operator, Write)),
    ("/v1/agent/health/service/id/",         Objects,                 Nothing),
    ("/v1/agent/health/service/name/",       Rest(Service, Read),     Nothing),
    ("/v1/agent/host",                       Right(Operator, Read),   Nothing),
    ("/v1/agent/join/",                      Nothing,                 OwnNode(Agent, Write)),
    ("/v1/agent/leave",                      Nothing,                 OwnNode(Agent, Write)),
    ("/v1/agent/maintenance",                Nothing,                 OwnNode(Node, Write)),
    ("/v1/agent/members",                    Objects,                 Nothing),
    ("/v1/agent/metrics",                    OwnNode(Agent, Read),    Nothing),
    ("/v1/agent/metrics/stream",             OwnNode(Agent, Read),    Nothing),
    ("/v1/agent/monitor",                    OwnNode(Agent, Read),    Nothing),
    ("/v1/agent/problems",                   Objects,                 Nothing),
    ("/v1/agent/reload",                     Nothing,                 OwnNode(Agent, Write)),
    ("/v1/agent/self",                       OwnNode(Agent, Read),    Nothing),
    ("/v1/agent/service/",                   Objects,                 Nothing),
    ("/v1/agent/service/deregister/",        Nothing,                 Objects),
    ("/v1/agent/service/maintenance/",       Nothing,                 Objects),
    ("/v1/agent/service/register",           Nothing,                 Objects),
    ("/v1/agent/services",                   Objects,                 Nothing),
    ("/v1/agent/token/",                     Nothing,                 OwnNode(Agent, Write)),
    ("/v1/agent/version",                    Nothing,                 Nothing),
    ("/v1/catalog/connect/",                 Objects,                 Nothing),
    ("/v1/catalog/datacenters",              Nothing,                 Nothing),
    ("/v1/catalog/deregister",               Nothing,                 Objects),
    ("/v1/catalog/gateway-services/",        Rest(Service, Read),     Nothing),
    ("/v1/catalog/node-services/",           Objects,                 Nothing),
    ("/v1/catalog/node/",                    Objects,                 Nothing),
    ("/v1/catalog/nodes",                    Objects,                 Nothing),
    ("/v1/catalog/overview",                 Objects,                 Nothing),
    ("/v1/catalog/register",                 Nothing,                 Objects),
    ("/v1/catalog/service/",                 Objects,                 Nothing),
    ("/v1/catalog/services",                 Objects,                 Nothing),
    // There are no config entries, so these return and delete nothing.
    ("/v1/config",                           Nothing,                 Right(Mesh, Write)),
    ("/v1/config/",                          Objects,                 Right(Mesh, Write)),
    ("/v1/connect/ca/configuration",         Right(Operator, Write),  Right(Operator, Write)),
    ("/v1/connect/ca/roots",                 Nothing,                 Nothing),
    ("/v1/connect/intentions",               Objects,                 Objects),
    ("/v1/connect/intentions/",              Objects,                 Objects),
    ("/v1/connect/intentions/check",         Objects,                 Nothing),
    ("/v1/connect/intentions/exact",         Objects,                 Objects),
    ("/v1/connect/intentions/match",         Objects,                 Nothing),
    ("/v1/coordinate/datacenters",           Nothing,                 Nothing),
    ("/v1/coordinate/node/",                 Rest(Node, Read),        Nothing),
    ("/v1/coordinate/nodes",                 Objects,                 Nothing),
    ("/v1/coordinate/update",                Nothing,                 Objects),
    ("/v1/discovery-chain/",                 Rest(Service, Read),     Rest(Service, Read)),
    ("/v1/event/fire/",                      Nothing,                 Rest(Event, Write)),
    ("/v1/event/list",                       Objects,                 Nothing),
    ("/v1/health/checks/",                   Objects,                 Nothing),
    ("/v1/health/connect/",                  Rest(Service, Read),     Nothing),
    ("/v1/health/ingress/",                  Rest(Service, Read),     Nothing),
    ("/v1/health/node/",                     Objects,                 Nothing),
    ("/v1/health/service/",                  Objects,                 Nothing),
    ("/v1/health/state/",                    Objects,                 Nothing),
    ("/v1/internal/acl/authorize",           Nothing,                 Objects),
    ("/v1/internal/acl/export",              Right(Acl, Read),        Nothing),
    ("/v1/kv/",                              Objects,                 Objects),
    ("/v1/operator/autopilot/configuration", Right(Operator, Read),   Right(Operator, Write)),
    ("/v1/operator/autopilot/health",        Right(Operator, Read),   Nothing),
    ("/v1/operator/autopilot/state",         Right(Operator, Read),   Nothing),
    ("/v1/operator/confirm-failed",          Right(Operator, Read),   Right(Operator, Write)),
    ("/v1/operator/confirm-failed/",         Nothing,                 Right(Operator, Write)),
    ("/v1/operator/keyring",                 Right(Keyring, Read),    Right(Keyring, Write)),
    ("/v1/operator/problems",                Objects,                 Nothing),
    ("/v1/operator/raft/configuration",      Right(Operator, Read),   Nothing),
    ("/v1/operator/raft/peer",               Nothing,                 Right(Operator, Write)),
    ("/v1/operator/raft/transfer-leader",    Nothing,                 Right(Operator, Write)),
    ("/v1/operator/usage",                   Right(Operator, Read),   Nothing),
    ("/v1/peering/",                         Right(Peering, Read),    Right(Peering, Write)),
    ("/v1/peering/establish",                Nothing,                 Right(Peering, Write)),
    ("/v1/peering/token",                    Nothing,                 Right(Peering, Write)),
    ("/v1/peerings",                         Right(Peering, Read),    Nothing),
    ("/v1/query",                            Objects,                 Objects),
    ("/v1/query/",                           Objects,                 Objects),
    ("/v1/session/create",                   Nothing,                 Objects),
    ("/v1/session/destroy/",                 Nothing,                 Objects),
    ("/v1/session/info/",                    Objects,                 Nothing),
    ("/v1/session/list",                     Objects,                 Nothing),
    ("/v1/session/node/",                    Objects,                 Nothing),
    ("/v1/session/renew/",                   Nothing,                 Objects),
    // An archive contains all secrets.
    ("/v1/snapshot",                         Right(Acl, Write),       Right(Acl, Write)),
    ("/v1/status/leader",                    Nothing,                 Nothing),
    ("/v1/status/peers",                     Nothing,                 Nothing),
    ("/v1/txn",                              Nothing,                 Objects),
];

static BY_PATH: LazyLock<HashMap<&str, [Requirement; 2], ahash::RandomState>> =
    LazyLock::new(|| REQUIREMENTS.iter().map(|(path, get, other)| (*path, [*get, *other])).collect());

/// Returns the requirement of a route, or `None` if the table lacks the route.
pub fn requirement(route: &str, method: &Method) -> Option<Requirement> {
    let [get, other] = BY_PATH.get(route)?;
    Some(if *method == Method::GET { *get } else { *other })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::{
        route::{Found, find},
        v1,
    };

    #[test]
    fn each_route_has_a_requirement() {
        let mut routes: Vec<&str> = v1::routes().map(|route| route.path).collect();
        routes.sort_unstable();
        let paths: Vec<&str> = REQUIREMENTS.iter().map(|(path, ..)| *path).collect();
        assert_eq!(paths, routes, "the table contains all routes, sorted by path");
        for route in v1::routes() {
            let [get, other] = BY_PATH[route.path];
            let has_get = route.methods.contains(&"GET");
            assert!(has_get || get == Nothing, "{} has no GET", route.path);
            assert!(!has_get || route.methods.len() > 1 || other == Nothing, "{} has only GET", route.path);
        }
    }

    /// The table contains a request for each route and method. Another test sends them.
    #[test]
    fn table_of_requests_and_their_rights_is_complete() {
        let table = include_str!("../../../tests/http/rights.txt");
        let requests = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let tested: Vec<_> = requests
            .map(|line| {
                let [_, method, path] = line.split_whitespace().take(3).collect::<Vec<_>>()[..] else {
                    panic!("cannot parse the line {line:?}");
                };
                match find(path.split('?').next().unwrap_or_default()) {
                    Found::Route(route, _) => (route.path, method),
                    _ => panic!("no route has the path {path}"),
                }
            })
            .collect();
        for route in v1::routes() {
            for method in route.methods {
                assert!(tested.contains(&(route.path, method)), "{method} {} is missing", route.path);
            }
        }
    }
}
