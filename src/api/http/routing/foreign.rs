//! Recognizes the requests that a web page of another site may have sent through the user's browser. They need a valid
//! token. This module does no I/O.
//!
//! A cross-site request has the page in `Origin`. After DNS rebinding, the browser takes the agent for the page's own
//! site, and only `Host` has the name of that site.

use std::net::IpAddr;

use hyper::{
    HeaderMap,
    header::{ACCESS_CONTROL_ALLOW_ORIGIN, HOST, ORIGIN},
};

use crate::http::{request::header::header_text, settings::Settings};
use lictor_dns::is_private;

/// The header that names another site, with its value.
#[derive(Debug, thiserror::Error)]
pub enum Foreign {
    #[error("Permission denied: a request from the web page {0:?} needs a valid token. {REMEDY}")]
    Origin(String),
    #[error(
        "Permission denied: a request for the host {0:?} needs a valid token, because a web page may have sent it. {REMEDY}"
    )]
    Host(String),
}

const REMEDY: &str = "If this is your own page or reverse proxy, name its URL in the agent's configuration: http_config { response_headers { Access-Control-Allow-Origin = \"URL\" } }";

/// Top-level domains that do not exist in the public DNS, so that no public site has a name in them.
const RESERVED_DOMAINS: [&str; 3] = ["localhost", "internal", "local"];

/// Returns the header of a request that names another site. `Host` counts only with `checks_host`.
pub fn find(headers: &HeaderMap, settings: &Settings, checks_host: bool) -> Option<Foreign> {
    let host = header_text(headers, HOST);
    let origin = header_text(headers, ORIGIN);
    if !origin.is_empty() && !is_own_origin(&origin, host_name(&host), settings) {
        return Some(Foreign::Origin(origin.into()));
    }
    if checks_host && !is_own_host(host_name(&host), settings) {
        return Some(Foreign::Host(host.into()));
    }
    None
}

fn is_own_origin(origin: &str, host: &str, settings: &Settings) -> bool {
    let name = host_name(origin);
    match name.parse::<IpAddr>() {
        // Every page can hide its origin, which is then `null`. A downloaded file has no site either.
        _ if name.is_empty() || !origin.contains("://") => is_allowed(name, settings),
        // A stranger can serve a page at a public address.
        Ok(address) => {
            address.is_loopback() || is_private(address) || name == host || is_allowed(name, settings)
        }
        Err(_) => is_own_name(name, settings),
    }
}

fn is_own_host(name: &str, settings: &Settings) -> bool {
    name.parse::<IpAddr>().is_ok() || is_own_name(name, settings)
}

fn is_own_name(name: &str, settings: &Settings) -> bool {
    if !name.contains('.') {
        return true;
    }
    let name = name.to_ascii_lowercase();
    let own = &settings.own_names;
    let is_below = |domain: &str| name.strip_suffix(domain).is_some_and(|labels| labels.ends_with('.'));
    RESERVED_DOMAINS.into_iter().any(is_below)
        || own.domains.iter().any(|domain| is_below(domain))
        || own.hosts.contains(&name)
        || is_allowed(&name, settings)
}

/// Returns whether the operator has allowed the pages of this site, or those of all sites.
fn is_allowed(name: &str, settings: &Settings) -> bool {
    let headers =
        settings.response_headers.iter().filter(|(header, _)| *header == ACCESS_CONTROL_ALLOW_ORIGIN);
    let mut origins =
        headers.filter_map(|(_, value)| value.to_str().ok()).flat_map(|value| value.split([',', ' ']));
    origins.any(|origin| origin == "*" || !origin.is_empty() && host_name(origin).eq_ignore_ascii_case(name))
}

/// Returns the name or address in an origin or in the value of `Host`, without a final dot.
fn host_name(text: &str) -> &str {
    let authority = text.split_once("://").map_or(text, |(_, rest)| rest);
    let name = match authority.strip_prefix('[') {
        Some(address) => address.split(']').next(),
        None => authority.split([':', '/']).next(),
    };
    name.unwrap_or_default().trim_end_matches('.')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::settings::{OwnNames, response_header};

    /// The headers `Host`, `Origin` and `Access-Control-Allow-Origin`, and the one that is foreign.
    const CASES: &str = "
        127.0.0.1:8500           -                             -                    -
        [::1]:8500               http://[::1]:3000             -                    -
        203.0.113.5:8500         http://203.0.113.5:8500       -                    -
        127.0.0.1:8500           http://203.0.113.5            -                    Origin
        127.0.0.1:8500           http://[2001:db8::1]          -                    Origin
        127.0.0.1:8500           http://10.0.0.5               -                    -
        127.0.0.1:8500           file://                       -                    Origin
        127.0.0.1:8500           null                          -                    Origin
        127.0.0.1:8500           https://evil.example          -                    Origin
        localhost:8500           http://wiki                   -                    -
        ui.localhost             https://a.b.internal          -                    -
        OAK.node.Consul.:8500    http://oak.local:8500         -                    -
        oak.corp.example:8500    http://oak.corp.example:8500  -                    -
        oak.evil.example:8500    -                             -                    Host
        evil.example.:8500       -                             -                    Host
        evil.notlocal            -                             -                    Host
        localhost.evil.example   -                             -                    Host
        127.0.0.1.evil.example   -                             -                    Host
        evil.example:8500        http://evil.example:8500      -                    Origin
        ui.example               https://ui.example            https://ui.example/  -
        a.ui.example             -                             https://ui.example   Host
        127.0.0.1:8500           https://evil.example          https://ui.example   Origin
        evil.example             null                          *                    -";

    #[test]
    fn names_of_other_sites_are_foreign() {
        for case in CASES.trim().lines() {
            let words = Vec::from_iter(case.split_whitespace());
            let header =
                |name, at: usize| (words[at] != "-").then(|| response_header(name, words[at]).unwrap());
            let headers = HeaderMap::from_iter(header("host", 0).into_iter().chain(header("origin", 1)));
            let settings = Settings {
                response_headers: Vec::from_iter(header("access-control-allow-origin", 2)),
                own_names: OwnNames {
                    hosts: vec!["oak.corp.example".into()],
                    domains: vec!["consul".into()],
                },
                ..Settings::default()
            };
            let found = |checks_host| match find(&headers, &settings, checks_host) {
                None => "-",
                Some(Foreign::Origin(_)) => "Origin",
                Some(Foreign::Host(_)) => "Host",
            };
            assert_eq!(found(true), words[3], "{case}");
            assert_eq!(found(false), words[3].replace("Host", "-"), "{case}");
        }
    }
}
