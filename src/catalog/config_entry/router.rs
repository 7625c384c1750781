//! The kind `service-router`: selects a service for each HTTP request by its path, method, headers and parameters.

use std::sync::Arc;

use super::fields::{DefaultOnly, HeaderChanges, Span, fields};
use crate::{Text, pattern::Budget};

fields! {
    /// The first route that matches is used. A request without one goes to the service itself.
    pub struct Router { routes: Vec<Arc<Route>> }

    pub struct Route { condition: Option<RouteMatch> = "Match", destination: Option<RouteDestination> }

    pub struct RouteMatch { http: Option<HttpMatch> = "HTTP" }

    pub struct HttpMatch {
        path_exact: Text,
        path_prefix: Text,
        path_regex: Text,
        header: Vec<HeaderCondition>,
        query_param: Vec<ParameterMatch>,
        methods: Vec<Text>,
    }

    /// A condition for one header of a request, in a route or in an intention.
    pub struct HeaderCondition {
        name: Text,
        present: bool,
        exact: Text,
        prefix: Text,
        suffix: Text,
        regex: Text,
        invert: bool,
    }

    pub struct ParameterMatch { name: Text, present: bool, exact: Text, regex: Text }

    pub struct RouteDestination {
        /// Empty for the service of the router.
        service: Text,
        service_subset: Text,
        prefix_rewrite: Text,
        request_timeout: Span,
        idle_timeout: Span,
        num_retries: u32,
        retry_on_connect_failure: bool,
        retry_on: Vec<Text>,
        retry_on_status_codes: Vec<u32>,
        request_headers: Option<Arc<HeaderChanges>>,
        response_headers: Option<Arc<HeaderChanges>>,
        _namespace: DefaultOnly = "Namespace",
        _partition: DefaultOnly = "Partition",
    }
}

pub(super) const METHODS: [&str; 9] =
    ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE"];
const RETRY_CONDITIONS: [&str; 12] = [
    "5xx",
    "gateway-error",
    "reset",
    "connect-failure",
    "envoy-ratelimited",
    "retriable-4xx",
    "refused-stream",
    "cancelled",
    "deadline-exceeded",
    "internal",
    "resource-exhausted",
    "unavailable",
];

impl Router {
    pub(super) fn normalize(&mut self) -> Result<(), String> {
        for (at, route) in self.routes.iter_mut().enumerate() {
            let Route { condition, destination } = Arc::make_mut(route);
            let mut http = condition.as_mut().and_then(|condition| condition.http.as_mut());
            let place = format!("Route[{at}]");
            if let Some(http) = &mut http {
                http.normalize().map_err(|fault| format!("{place} {fault}"))?;
            }
            let Some(destination) = destination else { continue };
            let has_prefix =
                http.is_some_and(|http| !http.path_exact.is_empty() || !http.path_prefix.is_empty());
            destination.check(has_prefix).map_err(|fault| format!("{place} {fault}"))?;
            HeaderChanges::check(&place, [&destination.request_headers, &destination.response_headers])?;
        }
        Ok(())
    }

    pub(super) fn services(&self) -> Vec<&Text> {
        self.routes.iter().filter_map(|route| Some(&route.destination.as_ref()?.service)).collect()
    }
}

impl Route {
    /// Returns the route that every router has after its own.
    pub(super) fn last(service: Text) -> Route {
        let http = HttpMatch { path_prefix: "/".into(), ..HttpMatch::default() };
        let destination = RouteDestination { service, ..RouteDestination::default() };
        Route { condition: Some(RouteMatch { http: Some(http) }), destination: Some(destination) }
    }

    /// Returns whether every request matches.
    pub(crate) fn matches_all(&self) -> bool {
        let http = self.condition.as_ref().and_then(|condition| condition.http.as_ref());
        http.is_none_or(|http| {
            matches!(&*http.path_prefix, "" | "/")
                && *http == HttpMatch { path_prefix: http.path_prefix.clone(), ..HttpMatch::default() }
        })
    }
}

impl HttpMatch {
    fn normalize(&mut self) -> Result<(), String> {
        for (field, path) in [("PathExact", &self.path_exact), ("PathPrefix", &self.path_prefix)] {
            if !path.is_empty() && !path.starts_with('/') {
                return Err(format!("{field} doesn't start with '/': {path:?}"));
            }
        }
        if count_set(false, &[&self.path_exact, &self.path_prefix, &self.path_regex]) > 1 {
            return Err("should only contain at most one of PathExact, PathPrefix, or PathRegex".into());
        }
        check_regex("PathRegex", &self.path_regex)?;
        for (at, HeaderCondition { name, present, exact, prefix, suffix, regex, .. }) in
            self.header.iter().enumerate()
        {
            if name.is_empty() || count_set(*present, &[exact, prefix, suffix, regex]) != 1 {
                return Err(format!(
                    "Header[{at}] needs a Name and exactly one of Present, Exact, Prefix, Suffix, or Regex"
                ));
            }
            check_regex(&format!("Header[{at}].Regex"), regex)?;
        }
        for (at, ParameterMatch { name, present, exact, regex }) in self.query_param.iter().enumerate() {
            if name.is_empty() || count_set(*present, &[exact, regex]) != 1 {
                return Err(format!(
                    "QueryParam[{at}] needs a Name and exactly one of Present, Exact, or Regex"
                ));
            }
            check_regex(&format!("QueryParam[{at}].Regex"), regex)?;
        }
        for at in 0..self.methods.len() {
            let method = Text::from(self.methods[at].to_uppercase());
            if !METHODS.contains(&&*method) {
                return Err(format!("Methods contains an invalid method {method:?}"));
            }
            if self.methods[..at].contains(&method) {
                return Err(format!("Methods contains {method:?} more than once"));
            }
            self.methods[at] = method;
        }
        Ok(())
    }
}

impl RouteDestination {
    fn check(&self, has_prefix: bool) -> Result<(), String> {
        if !self.prefix_rewrite.is_empty() && !has_prefix {
            return Err(
                "cannot make use of PrefixRewrite without configuring either PathExact or PathPrefix".into(),
            );
        }
        if let Some(condition) =
            self.retry_on.iter().find(|condition| !RETRY_CONDITIONS.contains(&&***condition))
        {
            let expected = RETRY_CONDITIONS.join(", ");
            return Err(format!(
                "contains an invalid retry condition: {condition:?}; expected one of {expected}"
            ));
        }
        self.request_timeout.check("RequestTimeout")?;
        self.idle_timeout.check("IdleTimeout")
    }
}

/// Returns how many of a flag and some texts are set.
pub(super) fn count_set(flag: bool, texts: &[&Text]) -> usize {
    usize::from(flag) + texts.iter().filter(|text| !text.is_empty()).count()
}

/// Checks the syntax of a regular expression, because a proxy rejects all routes if one is invalid.
fn check_regex(field: &str, regex: &str) -> Result<(), String> {
    let checked = if regex.is_empty() { Ok(()) } else { Budget::default().spend(regex) };
    checked.map_err(|error| format!("{field} is not a valid regular expression: {error}"))
}
