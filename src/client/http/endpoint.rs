//! Parses the address of an agent.

use std::{fmt::Display, path::PathBuf};

use url::Url;

#[derive(Debug, PartialEq)]
pub enum Endpoint {
    /// A host, which may be an IPv6 address in brackets, and a port.
    Tcp(String, u16),
    /// Like `Tcp`, with TLS.
    Tls(String, u16),
    Unix(PathBuf),
}

/// Parses the address of an agent. Returns the endpoint, the value of the Host header and the prefix of all
/// paths.
pub fn parse_address(address: &str) -> Result<(Endpoint, String, String), String> {
    if let Some(path) = address.strip_prefix("unix://") {
        return Ok((Endpoint::Unix(path.into()), "localhost".into(), String::new()));
    }
    let whole = if address.contains("://") { address.to_string() } else { format!("http://{address}") };
    let invalid = |reason: &dyn Display| {
        format!(
            "address {address:?}: {reason}; expected HOST:PORT, http://HOST:PORT, https://HOST:PORT or unix:///PATH"
        )
    };
    let url = Url::parse(&whole).map_err(|error| invalid(&error))?;
    let (endpoint, default_port): (fn(String, u16) -> Endpoint, u16) = match url.scheme() {
        "http" => (Endpoint::Tcp, 80),
        "https" => (Endpoint::Tls, 443),
        other => return Err(format!("Unknown protocol scheme: {other}")),
    };
    let host = url.host_str().ok_or_else(|| invalid(&"no host"))?;
    let port = url.port().unwrap_or(default_port);
    let host_header = if url.port().is_some() { format!("{host}:{port}") } else { host.to_string() };
    Ok((endpoint(host.into(), port), host_header, url.path().trim_end_matches('/').into()))
}

/// Returns a host name or an IP address, without the brackets that an IPv6 address has in a URL.
pub fn without_brackets(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_may_omit_scheme_and_port() {
        let tcp = |host: &str, port| Endpoint::Tcp(host.into(), port);
        for (address, endpoint, host, prefix) in [
            ("127.0.0.1:8500", tcp("127.0.0.1", 8500), "127.0.0.1:8500", ""),
            ("http://a:1/x/", tcp("a", 1), "a:1", "/x"),
            ("[::1]:8500", tcp("[::1]", 8500), "[::1]:8500", ""),
            ("localhost", tcp("localhost", 80), "localhost", ""),
            ("https://a:8501", Endpoint::Tls("a".into(), 8501), "a:8501", ""),
            ("https://a", Endpoint::Tls("a".into(), 443), "a", ""),
            ("unix:///run/l.sock", Endpoint::Unix("/run/l.sock".into()), "localhost", ""),
        ] {
            assert_eq!(parse_address(address).unwrap(), (endpoint, host.into(), prefix.into()), "{address}");
        }
        assert_eq!(parse_address("tcp://a").unwrap_err(), "Unknown protocol scheme: tcp");
        assert!(parse_address("a:b").unwrap_err().starts_with("address \"a:b\": "));
    }
}
