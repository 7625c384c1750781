//! The routes under `/v1/`. Each file contains one API group with its table of paths.

mod acl;
mod agent;
mod agent_events;
mod agent_health;
mod catalog;
mod check_copies;
mod confirm_failed;
mod coordinate;
mod definition;
mod event;
mod explain;
mod failover;
#[cfg(test)]
mod fuzz;
mod health;
mod keyring;
mod kv;
mod member;
mod operator;
mod overview;
mod problems;
mod query;
mod register;
mod rights;
mod session;
mod snapshot;
mod status;
mod telemetry;
mod txn;
mod txn_results;
mod unsupported;

use super::route::Route;

pub use acl::LoginKeys;
pub use query::QUERY;
pub use rights::{Requirement, requirement};
pub use session::SESSION_CREATE;
pub use txn::TXN;

/// Routes that the agent which received the request always answers itself.
pub static AGENT_ROUTES: &[&[Route]] = &[
    unsupported::ROUTES,
    acl::AGENT_ROUTES,
    agent::ROUTES,
    agent_events::ROUTES,
    agent_health::ROUTES,
    event::LIST_ROUTES,
    member::ROUTES,
    problems::AGENT_ROUTES,
    telemetry::ROUTES,
];

/// Routes that only servers answer. Client agents forward them.
pub static DATACENTER_ROUTES: &[&[Route]] = &[
    acl::ROUTES,
    catalog::ROUTES,
    coordinate::ROUTES,
    event::FIRE_ROUTES,
    explain::ROUTES,
    health::ROUTES,
    keyring::ROUTES,
    kv::ROUTES,
    operator::ROUTES,
    overview::ROUTES,
    problems::ROUTES,
    query::ROUTES,
    session::ROUTES,
    snapshot::ROUTES,
    status::ROUTES,
    txn::ROUTES,
    confirm_failed::ROUTES,
    unsupported::CONFIG_ROUTES,
];

/// Whether client agents forward requests for this route. It must be an element of [`routes`].
pub fn is_of_datacenter(route: &Route) -> bool {
    DATACENTER_ROUTES.iter().copied().flatten().any(|other| std::ptr::eq(other, route))
}

pub fn routes() -> impl Iterator<Item = &'static Route> {
    AGENT_ROUTES.iter().chain(DATACENTER_ROUTES).copied().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::route::{DatacenterIn, Found, find};

    #[test]
    fn each_route_belongs_to_the_agent_or_to_the_datacenter() {
        assert!(AGENT_ROUTES.iter().copied().flatten().all(|route| !is_of_datacenter(route)));
        assert!(DATACENTER_ROUTES.iter().copied().flatten().all(is_of_datacenter));
    }

    /// The table contains a request for each route and method. Another test sends them.
    #[test]
    fn table_of_requests_for_other_datacenters_is_complete() {
        let table = include_str!("../../../tests/http/datacenters.txt");
        let requests = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let tested: Vec<_> = requests
            .map(|line| {
                let [place, method, path] = line.splitn(4, ' ').take(3).collect::<Vec<_>>()[..] else {
                    panic!("cannot parse the line {line:?}");
                };
                let Found::Route(route, _) = find(path.split('?').next().unwrap_or_default()) else {
                    panic!("no route has the path {path}");
                };
                let expected = match route.datacenter_in {
                    DatacenterIn::Nothing => "nowhere",
                    DatacenterIn::Parameter => "parameter",
                    DatacenterIn::Body => "body",
                    DatacenterIn::ParameterOrBody => "either",
                    DatacenterIn::Primary | DatacenterIn::Tokens if method != "GET" => "nowhere",
                    DatacenterIn::Primary | DatacenterIn::Tokens => "parameter",
                    DatacenterIn::ParameterOrToken => "parameter",
                };
                assert_eq!(place, expected, "{line}");
                (route.path, method)
            })
            .collect();
        for route in DATACENTER_ROUTES.iter().copied().flatten() {
            for method in route.methods {
                assert!(tested.contains(&(route.path, method)), "{method} {} is missing", route.path);
            }
        }
    }
}
