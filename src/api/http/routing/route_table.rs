//! The table of all routes, and the lookup of a path in it.

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet},
    sync::LazyLock,
};

use super::{AnsweredBy, Route};
use crate::http::v1;

/// The result of looking up a path.
pub enum Found<'a> {
    /// A route, and the part of the path after its prefix.
    Route(&'static Route, &'a str),
    /// The path is a route if a slash is appended.
    WithSlash,
    Nothing,
}

/// All routes by their path.
static ROUTES: LazyLock<HashMap<&'static str, Route, ahash::RandomState>> = LazyLock::new(|| {
    let of_agent =
        v1::AGENT_ROUTES.iter().copied().flatten().map(|route| route.answered_by(AnsweredBy::ThisAgent));
    let of_datacenter = v1::DATACENTER_ROUTES.iter().copied().flatten().copied();
    of_agent.chain(of_datacenter).map(|route| (route.path, route)).collect()
});

/// The paths of the routes that end with a slash, without that slash.
static PREFIXES: LazyLock<HashSet<&'static str, ahash::RandomState>> =
    LazyLock::new(|| routes().filter_map(|route| route.path.strip_suffix('/')).collect());

pub fn routes() -> impl Iterator<Item = &'static Route> {
    ROUTES.values()
}

/// Finds the route with this path, or the one with the longest prefix of it. The number of lookups depends only on the
/// number of slashes in the path.
pub fn find(path: &str) -> Found<'_> {
    if let Some(route) = ROUTES.get(path).filter(|_| !path.ends_with('/')) {
        return Found::Route(route, "");
    }
    // This comes before the search for prefixes: `/v1/kv` must not match a route `/v1/`.
    if PREFIXES.contains(path) {
        return Found::WithSlash;
    }
    let mut prefixes = path.rmatch_indices('/').map(|(at, _)| &path[..=at]);
    match prefixes.find_map(|prefix| ROUTES.get(prefix)) {
        Some(route) => Found::Route(route, &path[route.path.len()..]),
        None => Found::Nothing,
    }
}

/// Removes empty segments, `.` and `..` from a path. A final slash remains.
pub fn clean(path: &str) -> Cow<'_, str> {
    if path.starts_with('/') && !path.contains("//") && !path.contains("/.") {
        return Cow::Borrowed(path);
    }
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    let end = if path.ends_with('/') && !segments.is_empty() { "/" } else { "" };
    Cow::Owned(format!("/{}{end}", segments.join("/")))
}

#[cfg(test)]
mod tests {
    use hyper::Method;

    use super::*;
    use crate::http::routing::DatacenterIn;

    #[test]
    fn paths_are_cleaned() {
        let table = [
            ("/", "/"),
            ("", "/"),
            ("/v1//kv/a", "/v1/kv/a"),
            ("/v1/./kv/../kv/", "/v1/kv/"),
            ("/..", "/"),
            ("//", "/"),
            ("/v1/kv/a", "/v1/kv/a"),
        ];
        for (path, wanted) in table {
            assert_eq!(clean(path), wanted, "{path}");
        }
    }

    #[test]
    fn route_with_the_longest_prefix_is_found() {
        let found = |path| match find(path) {
            Found::Route(route, rest) => format!("{} {rest}", route.path),
            Found::WithSlash => "slash".into(),
            Found::Nothing => "nothing".into(),
        };
        assert_eq!(found("/v1/agent/service/register"), "/v1/agent/service/register ");
        assert_eq!(found("/v1/agent/service/deregister/a/b"), "/v1/agent/service/deregister/ a/b");
        assert_eq!(found("/v1/agent/service/deregister"), "slash");
        assert_eq!(found("/v1/agent/service/web"), "/v1/agent/service/ web");
        assert_eq!(found("/v1/status/leader/"), "nothing");
    }

    #[test]
    fn each_path_has_only_one_route() {
        let declared = v1::AGENT_ROUTES.iter().chain(v1::DATACENTER_ROUTES).copied().flatten();
        assert_eq!(declared.count(), routes().count());
    }

    #[test]
    fn each_route_belongs_to_the_agent_or_to_the_datacenter() {
        let is_of_agent = |route: &Route| ROUTES[route.path].answered_by == AnsweredBy::ThisAgent;
        assert!(v1::AGENT_ROUTES.iter().copied().flatten().all(is_of_agent));
        assert!(!v1::DATACENTER_ROUTES.iter().copied().flatten().any(is_of_agent));
    }

    #[test]
    fn each_route_has_a_requirement() {
        for route in routes() {
            let (has_get, has_other) = (route.methods.contains(&"GET"), route.methods != ["GET"]);
            assert_eq!(route.rule(&Method::GET).is_some(), has_get, "GET {}", route.path);
            assert_eq!(route.rule(&Method::PUT).is_some(), has_other, "other methods of {}", route.path);
        }
    }

    /// The table contains a request for each route and method. Another test sends them.
    #[test]
    fn table_of_requests_and_their_rights_is_complete() {
        let table = include_str!("../../../../tests/http/rights.txt");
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
        for route in routes() {
            for method in route.methods {
                assert!(tested.contains(&(route.path, method)), "{method} {} is missing", route.path);
            }
        }
    }

    /// The table contains a request for each route and method. Another test sends them.
    #[test]
    fn table_of_requests_for_other_datacenters_is_complete() {
        let table = include_str!("../../../../tests/http/datacenters.txt");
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
                    DatacenterIn::Nothing | DatacenterIn::Host => "nowhere",
                    DatacenterIn::Parameter | DatacenterIn::ParameterAtServer => "parameter",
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
        for route in v1::DATACENTER_ROUTES.iter().copied().flatten() {
            for method in route.methods {
                assert!(tested.contains(&(route.path, method)), "{method} {} is missing", route.path);
            }
        }
    }
}
