//! Translates the discovery chain of an upstream into routes for HTTP requests.

use std::{sync::Arc, time::Duration};

use envoy_types::pb::envoy::{
    config::{
        core::v3::{HeaderValue, HeaderValueOption, header_value_option::HeaderAppendAction},
        route::v3::{
            HeaderMatcher, QueryParameterMatcher, RetryPolicy, Route, RouteAction, RouteMatch, VirtualHost,
            WeightedCluster,
            query_parameter_matcher::QueryParameterMatchSpecifier,
            retry_policy::{RetryHostPredicate, retry_host_predicate},
            route::Action,
            route_action::{
                ClusterSpecifier, HashPolicy, HostRewriteSpecifier,
                hash_policy::{ConnectionProperties, Cookie, Header, PolicySpecifier, QueryParameter},
            },
            route_match::PathSpecifier,
            weighted_cluster::{ClusterWeight, cluster_weight},
        },
    },
    r#type::matcher::v3::string_matcher::MatchPattern,
};

use super::{
    clusters::Clusters,
    config::Protocol,
    expression::for_re2,
    output::Output,
    proto::{
        check_header_text, count, duration, extension, header_matcher, header_name, positive, regex,
        text_matcher,
    },
};
use lictor_catalog::config_entry::{
    self, Chain, HeaderChanges, HttpMatch, Next, RouteDestination, Share, Span,
};
use lictor_io::message;

/// The changes to the headers of requests or responses, in Envoy's form.
#[derive(Default)]
struct Changes {
    add: Vec<HeaderValueOption>,
    remove: Vec<String>,
    /// The new value of `Host`, for which Envoy has a setting of its own.
    host: Option<String>,
}

/// Maximum length of the name of a query parameter that Envoy accepts.
const PARAMETER_BYTES_MAX: usize = 1024;
/// The variables that Envoy replaces in the values of headers. Every other `%` is text.
const VARIABLES: [&str; 7] = [
    "%DOWNSTREAM_LOCAL_ADDRESS%",
    "%DOWNSTREAM_REMOTE_ADDRESS%",
    "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
    "%HOSTNAME%",
    "%PROTOCOL%",
    "%START_TIME%",
    "%UPSTREAM_REMOTE_ADDRESS%",
];

/// Returns the routes of a chain, and adds their clusters. A route that Envoy would reject is left out.
pub(super) fn of_chain(chain: &Chain, clusters: &Clusters, output: &mut Output) -> VirtualHost {
    let everything = [(Arc::default(), chain.next.clone())];
    let (mut routes, all) =
        (Vec::new(), if chain.routes.is_empty() { &everything[..] } else { &chain.routes });
    for (at, (definition, next)) in all.iter().enumerate() {
        match route(definition, next, clusters, output) {
            Ok(route) => routes.push(route),
            Err(reason) => {
                output.warn(format!("the route {at} of {:?} is left out: {reason}", chain.service))
            }
        }
    }
    message!(VirtualHost { routes })
}

/// Returns one route for all requests.
pub(super) fn to_cluster(name: String, protocol: Protocol) -> VirtualHost {
    let action = message!(RouteAction {
        cluster_specifier: Some(ClusterSpecifier::Cluster(name)),
        timeout: default_timeout(protocol).map(duration),
    });
    let condition = message!(RouteMatch { path_specifier: Some(PathSpecifier::Prefix("/".into())) });
    let route = message!(Route { r#match: Some(condition), action: Some(Action::Route(action)) });
    message!(VirtualHost { routes: vec![route] })
}

fn route(
    definition: &config_entry::Route,
    next: &Next,
    clusters: &Clusters,
    output: &mut Output,
) -> Result<Route, String> {
    let http = definition.condition.as_ref().and_then(|condition| condition.http.as_ref());
    let condition = condition(http.unwrap_or(&HttpMatch::default()))?;
    let destination = definition.destination.clone().unwrap_or_default();
    let (request, response) =
        (changes(&destination.request_headers)?, changes(&destination.response_headers)?);
    check_header_text(&destination.prefix_rewrite)?;
    let resolutions = || next.splits().into_iter().map(|(_, resolution)| resolution);
    // Envoy has one timeout and one hash for all parts of a split.
    let timeout = positive(destination.request_timeout)
        .or_else(|| resolutions().filter_map(|it| positive(it.request_timeout)).max())
        .or_else(|| resolutions().find_map(|it| default_timeout(Protocol::parse(&it.target.protocol))));
    let balancer = resolutions().filter_map(|it| it.load_balancer.as_ref()).find(|it| it.uses_hash());
    let hash_policy =
        balancer.iter().flat_map(|it| &it.hash_policies).map(hash_policy).collect::<Result<_, _>>()?;
    let cluster_specifier = match next {
        Next::Resolve(resolution) => ClusterSpecifier::Cluster(clusters.add_resolution(resolution, output)),
        Next::Split(_, shares) => {
            let shares = shares.iter().filter(|share| share.weight.0 > 0);
            let clusters = shares.map(|it| share(it, clusters, output)).collect::<Result<_, _>>()?;
            ClusterSpecifier::WeightedClusters(message!(WeightedCluster { clusters }))
        }
    };
    let action = message!(RouteAction {
        cluster_specifier: Some(cluster_specifier),
        prefix_rewrite: destination.prefix_rewrite.to_string(),
        host_rewrite_specifier: request.host.map(HostRewriteSpecifier::HostRewriteLiteral),
        timeout: timeout.map(duration),
        idle_timeout: positive(destination.idle_timeout).map(duration),
        retry_policy: retry_policy(&destination),
        hash_policy,
    });
    Ok(message!(Route {
        r#match: Some(condition),
        action: Some(Action::Route(action)),
        request_headers_to_add: request.add,
        request_headers_to_remove: request.remove,
        response_headers_to_add: response.add,
        response_headers_to_remove: response.remove,
    }))
}

/// Turns off Envoy's timeout of 15 s for gRPC, which has streams and its own deadlines.
fn default_timeout(protocol: Protocol) -> Option<Duration> {
    (protocol == Protocol::Grpc).then_some(Duration::ZERO)
}

fn share(share: &Share, clusters: &Clusters, output: &mut Output) -> Result<ClusterWeight, String> {
    let (request, response) =
        (changes(&share.definition.request_headers)?, changes(&share.definition.response_headers)?);
    Ok(message!(ClusterWeight {
        name: clusters.add_resolution(&share.resolution, output),
        weight: Some(count(share.weight.0)),
        host_rewrite_specifier: request.host.map(cluster_weight::HostRewriteSpecifier::HostRewriteLiteral),
        request_headers_to_add: request.add,
        request_headers_to_remove: request.remove,
        response_headers_to_add: response.add,
        response_headers_to_remove: response.remove,
    }))
}

fn condition(http: &HttpMatch) -> Result<RouteMatch, String> {
    let path = match (&*http.path_exact, &*http.path_prefix, &*http.path_regex) {
        ("", "", "") => PathSpecifier::Prefix("/".into()),
        ("", "", pattern) => PathSpecifier::SafeRegex(regex(for_re2(pattern)?)),
        ("", prefix, _) => PathSpecifier::Prefix(prefix.into()),
        (exact, ..) => PathSpecifier::Path(exact.into()),
    };
    let mut condition = message!(RouteMatch { path_specifier: Some(path) });
    for header in &http.header {
        let matcher = header_matcher(
            &header.name,
            pattern(&header.exact, &header.prefix, &header.suffix, &header.regex)?,
        )?;
        condition.headers.push(message!(HeaderMatcher { invert_match: header.invert, ..matcher }));
    }
    if !http.methods.is_empty() {
        let methods = MatchPattern::SafeRegex(regex(http.methods.join("|")));
        condition.headers.push(header_matcher(":method", Some(methods))?);
    }
    for parameter in &http.query_param {
        if parameter.name.len() > PARAMETER_BYTES_MAX {
            return Err(format!("the name of a parameter has more than {PARAMETER_BYTES_MAX} bytes"));
        }
        let specifier = match pattern(&parameter.exact, "", "", &parameter.regex)? {
            Some(pattern) => QueryParameterMatchSpecifier::StringMatch(text_matcher(pattern)),
            None => QueryParameterMatchSpecifier::PresentMatch(true),
        };
        let name = parameter.name.to_string();
        condition
            .query_parameters
            .push(message!(QueryParameterMatcher { name, query_parameter_match_specifier: Some(specifier) }));
    }
    Ok(condition)
}

/// Returns the pattern for the one text that is not empty.
fn pattern(
    exact: &str,
    prefix: &str,
    suffix: &str,
    expression: &str,
) -> Result<Option<MatchPattern>, String> {
    Ok(Some(match (exact, prefix, suffix, expression) {
        ("", "", "", "") => return Ok(None),
        ("", "", "", _) => MatchPattern::SafeRegex(regex(for_re2(expression)?)),
        ("", "", ..) => MatchPattern::Suffix(suffix.into()),
        ("", ..) => MatchPattern::Prefix(prefix.into()),
        _ => MatchPattern::Exact(exact.into()),
    }))
}

/// Returns the rules for retries, which prefer another endpoint. `NumRetries` alone repeats what was not sent.
fn retry_policy(destination: &RouteDestination) -> Option<RetryPolicy> {
    let mut conditions: Vec<&str> = destination.retry_on.iter().map(|condition| &**condition).collect();
    if !destination.retry_on_status_codes.is_empty() {
        conditions.push("retriable-status-codes");
    }
    if destination.retry_on_connect_failure || conditions.is_empty() && destination.num_retries > 0 {
        conditions.push("connect-failure");
    }
    let config = extension("retry.host.previous_hosts.v3.PreviousHostsPredicate", Vec::new());
    let other_endpoint = message!(RetryHostPredicate {
        name: "envoy.retry_host_predicates.previous_hosts".into(),
        config_type: Some(retry_host_predicate::ConfigType::TypedConfig(config)),
    });
    (!conditions.is_empty()).then(|| {
        message!(RetryPolicy {
            retry_on: conditions.join(","),
            num_retries: Some(count(destination.num_retries.max(1))),
            retriable_status_codes: destination.retry_on_status_codes.clone(),
            retry_host_predicate: vec![other_endpoint],
            host_selection_retry_max_attempts: 3,
        })
    })
}

fn hash_policy(policy: &config_entry::HashPolicy) -> Result<HashPolicy, String> {
    let name = policy.field_value.to_string();
    let specifier = match &*policy.field {
        "header" => PolicySpecifier::Header(message!(Header {
            header_name: header_name(&name)?,
            regex_rewrite: None
        })),
        "query_parameter" => PolicySpecifier::QueryParameter(message!(QueryParameter { name })),
        "cookie" => {
            let cookie = policy.cookie_config.clone().unwrap_or_default();
            [&*name, &*cookie.path].into_iter().try_for_each(check_header_text)?;
            // With a TTL, Envoy creates a missing cookie. The TTL 0 makes that a session cookie.
            let ttl = positive(Span(cookie.ttl.0)).or(cookie.session.then_some(Duration::ZERO)).map(duration);
            PolicySpecifier::Cookie(message!(Cookie {
                name,
                ttl,
                path: cookie.path.to_string(),
                attributes: Vec::new(),
            }))
        }
        _ => PolicySpecifier::ConnectionProperties(message!(ConnectionProperties { source_ip: true })),
    };
    Ok(message!(HashPolicy { terminal: policy.terminal, policy_specifier: Some(specifier) }))
}

fn changes(definition: &Option<Arc<HeaderChanges>>) -> Result<Changes, String> {
    let mut changes = Changes::default();
    let Some(HeaderChanges { add, set, remove }) = definition.as_deref() else { return Ok(changes) };
    let is_host = |name: &str| name.eq_ignore_ascii_case("host");
    let added = add.iter().map(|header| (header, HeaderAppendAction::AppendIfExistsOrAdd));
    for ((name, value), action) in
        added.chain(set.iter().map(|it| (it, HeaderAppendAction::OverwriteIfExistsOrAdd)))
    {
        let header = message!(HeaderValue {
            key: name.to_string(),
            value: escape_percent(value),
            raw_value: Vec::new()
        });
        [&*header.key, &*header.value].into_iter().try_for_each(check_header_text)?;
        if is_host(name) {
            changes.host = Some(value.to_string());
        } else {
            changes
                .add
                .push(message!(HeaderValueOption { header: Some(header), append_action: action.into() }));
        }
    }
    changes.remove.extend(remove.iter().filter(|name| !is_host(name)).map(|name| name.to_string()));
    Ok(changes)
}

/// Doubles each `%` that does not belong to one of the [`VARIABLES`].
fn escape_percent(mut rest: &str) -> String {
    let mut escaped = String::new();
    while let Some(at) = rest.find('%') {
        let variable = VARIABLES.into_iter().find(|variable| rest[at..].starts_with(variable));
        escaped.extend([&rest[..at], variable.unwrap_or("%%")]);
        rest = &rest[at + variable.map_or(1, str::len)..];
    }
    escaped + rest
}
