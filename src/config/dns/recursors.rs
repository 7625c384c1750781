//! Reads the addresses of recursors. Each string may contain several IP addresses or host names, with or
//! without a port, and URLs such as `tls://192.0.2.1#dns.example`.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};

use rustls::pki_types::ServerName;

use crate::{
    input::reader::{Diagnostics, Fields, LocatedText},
    interfaces::is_this_agent,
};
use lictor_catalog::syntax::{Kind, SourceLocation};
use lictor_dns::{Recursor, RecursorProtocol};
use lictor_io::net;

/// A recursor whose host name was not resolved yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfiguredRecursor {
    pub location: SourceLocation,
    pub host: Host,
    pub protocol: RecursorProtocol,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    Addr(SocketAddr),
    /// An IPv6 address with the name or number of an interface, as in `[fe80::53%eth0]:53`.
    Scoped(SocketAddrV6, String),
    /// A host name and a port. It is resolved only if the rest of the configuration is valid.
    Name(String, u16),
}

const PORT: u16 = 53;
const TLS_PORT: u16 = 853;
const TLS_SCHEME: &str = "tls://";
const HTTPS_PORT: u16 = 443;
const HTTPS_SCHEME: &str = "https://";
/// Path of recursors whose URL has none.
const HTTPS_PATH: &str = "/dns-query";
const URL_EXPECTED: &str =
    "expected a URL such as tls://192.0.2.1#dns.example or https://192.0.2.1/dns-query#dns.example";
const EXPECTED: &str =
    "expected an IP address, one with a port such as 192.0.2.1:53 or [2001:db8::1]:53, or a host name";

/// Reads the key `recursors`.
pub fn read(top: &mut Fields) -> Vec<ConfiguredRecursor> {
    parse_all("recursors", top.located_texts("recursors").unwrap_or_default(), top.diagnostics)
}

/// Parses the texts of the key with this path, and reports those that are invalid.
pub fn parse_all(path: &str, texts: Vec<LocatedText>, diagnostics: &Diagnostics) -> Vec<ConfiguredRecursor> {
    let mut recursors = Vec::new();
    for (text, location) in texts {
        let error = |text: String| {
            let has_scheme = [TLS_SCHEME, HTTPS_SCHEME].iter().any(|scheme| text.contains(scheme));
            let expected = if has_scheme { URL_EXPECTED } else { EXPECTED };
            diagnostics.error(location.clone(), format!("{path}: {text}; {expected}"));
        };
        let words = text.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty());
        let parsed = words.filter_map(|word| parse(word).map_err(error).ok());
        recursors.extend(parsed.map(|(host, protocol)| ConfiguredRecursor {
            location: location.clone(),
            host,
            protocol,
        }));
    }
    recursors
}

/// Reads the DNS servers that resolve names in the catalog's domain which the catalog does not have: one address or a
/// list.
pub fn read_fallback(dns: &mut Fields) -> Vec<(SocketAddr, SourceLocation)> {
    let texts = match dns.peek("fallback").map(|value| &value.kind) {
        Some(Kind::Text(_)) => {
            let location = dns.location_of("fallback");
            dns.text("fallback").map(|text| vec![(text, location)])
        }
        _ => dns.located_texts("fallback"),
    };
    let mut servers = Vec::new();
    for (text, location) in texts.unwrap_or_default() {
        match text.parse::<SocketAddr>() {
            Ok(addr) if addr.port() > 0 && !addr.ip().is_unspecified() => servers.push((addr, location)),
            _ => {
                let expected =
                    "expected the IP address and DNS port of a Consul agent, such as 127.0.0.1:8600";
                dns.diagnostics
                    .error(location, format!("{}: found {text:?}; {expected}", dns.path("fallback")));
            }
        }
    }
    servers
}

/// Reports servers of the fallback that are this agent itself.
pub fn check_fallback(
    servers: &[(SocketAddr, SourceLocation)],
    listeners: &[SocketAddr],
    diagnostics: &Diagnostics,
) {
    for (addr, location) in servers {
        if let Some(own) = listeners.iter().find(|own| is_this_agent(own, addr)) {
            let text = format!(
                "lictor.dns.fallback: {addr} is this agent itself (it listens on {own}); expected the DNS address of a Consul agent"
            );
            diagnostics.error(location.clone(), text);
        }
    }
}

/// Returns all recursors with their addresses, without duplicates. An address of this agent itself is an error.
pub fn resolve(
    path: &str,
    recursors: Vec<ConfiguredRecursor>,
    listeners: &[SocketAddr],
    diagnostics: &Diagnostics,
) -> Vec<Recursor> {
    let mut resolved = Vec::new();
    for ConfiguredRecursor { location, host, protocol } in recursors {
        let addrs = match &host {
            Host::Addr(addr) => vec![*addr],
            Host::Scoped(addr, interface) => {
                let index = interface.parse().or_else(|_| nix::net::if_::if_nametoindex(interface.as_str()));
                // The interface may be one that is added later, such as that of a VPN.
                let Ok(index) = index else {
                    let text = format!(
                        "{path}: this host has no interface {interface:?}; the recursor {addr} is left out until a reload finds it"
                    );
                    diagnostics.warn(location.clone(), text);
                    continue;
                };
                vec![SocketAddrV6::new(*addr.ip(), addr.port(), 0, index).into()]
            }
            Host::Name(name, port) => match net::lookup_blocking(name, *port) {
                Ok(addrs) => addrs,
                Err(error) => {
                    let text = format!("{path}: {name:?} cannot be resolved: {error}; {EXPECTED}");
                    diagnostics.error(location.clone(), text);
                    continue;
                }
            },
        };
        for addr in addrs {
            let recursor = Recursor { addr, protocol: protocol.clone() };
            if let Some(own) = listeners.iter().find(|own| is_this_agent(own, &addr)) {
                let text = format!(
                    "{path}: {addr} is this agent itself (it listens on {own}), which would cause a forwarding loop; expected another server"
                );
                diagnostics.error(location.clone(), text);
            } else if !resolved.contains(&recursor) {
                resolved.push(recursor);
            }
        }
    }
    resolved
}

/// Parses a host or a URL. The certificate of an encrypted recursor must be valid for the name after `#`, or else for
/// the host.
fn parse(word: &str) -> Result<(Host, RecursorProtocol), String> {
    let (rest, default_port) = match (word.strip_prefix(TLS_SCHEME), word.strip_prefix(HTTPS_SCHEME)) {
        (Some(rest), _) => (rest, TLS_PORT),
        (_, Some(rest)) => (rest, HTTPS_PORT),
        _ => return Ok((parse_host(word, PORT)?, RecursorProtocol::Plain)),
    };
    let invalid = || format!("found {word:?}");
    let (rest, name) = rest.split_once('#').map_or((rest, None), |(rest, name)| (rest, Some(name)));
    let (address, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = parse_host(address, default_port).map_err(|_| invalid())?;
    let (host_name, port) = match &host {
        Host::Name(name, port) => (name.clone(), *port),
        Host::Addr(addr) => (addr.ip().to_string(), addr.port()),
        Host::Scoped(addr, _) => (addr.ip().to_string(), addr.port()),
    };
    let name = ServerName::try_from(name.map_or(host_name, String::from)).map_err(|_| invalid())?;
    let protocol = match (default_port, path) {
        (TLS_PORT, "") => RecursorProtocol::Tls(name),
        (TLS_PORT, _) => return Err(invalid()),
        _ => {
            let authority = match &name {
                ServerName::IpAddress(ip) => SocketAddr::new((*ip).into(), port).to_string(),
                name => format!("{}:{port}", name.to_str()),
            };
            let path = if path.is_empty() { HTTPS_PATH } else { path };
            let uri = format!("{HTTPS_SCHEME}{}{path}", authority.trim_end_matches(":443"));
            RecursorProtocol::Https(name, uri.parse().map_err(|_| invalid())?)
        }
    };
    Ok((host, protocol))
}

fn parse_host(word: &str, default_port: u16) -> Result<Host, String> {
    if word.starts_with("unix:") {
        return Err(format!("Unix sockets are not supported; found {word:?}"));
    }
    if word.contains('%') {
        return parse_scoped(word, default_port).ok_or_else(|| format!("found {word:?}"));
    }
    let bare = word.strip_prefix('[').and_then(|word| word.strip_suffix(']')).unwrap_or(word);
    let addr = match (word.parse::<SocketAddr>(), bare.parse::<IpAddr>()) {
        (Ok(addr), _) => addr,
        (_, Ok(ip)) => (ip, default_port).into(),
        _ => return parse_name(word, default_port),
    };
    if addr.ip().is_unspecified() || addr.port() == 0 {
        return Err(format!("{word:?} is not the address of a server"));
    }
    Ok(Host::Addr(addr))
}

/// Parses `fe80::53%eth0`, which may be in brackets and then have a port (RFC 4007 §11).
fn parse_scoped(word: &str, default_port: u16) -> Option<Host> {
    let (address, port) = match word.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, "")) => (address, default_port),
        Some((address, port)) => (address, port.strip_prefix(':')?.parse().ok()?),
        None => (word, default_port),
    };
    let (ip, interface) = address.split_once('%')?;
    let ip: Ipv6Addr = ip.parse().ok()?;
    let is_valid = !ip.is_unspecified() && port > 0 && !interface.is_empty() && !interface.contains(':');
    is_valid.then(|| Host::Scoped(SocketAddrV6::new(ip, port, 0, 0), interface.into()))
}

fn parse_name(word: &str, default_port: u16) -> Result<Host, String> {
    let (name, port) = match word.split_once(':') {
        Some((name, port)) => (name, port.parse().ok().filter(|port| *port > 0)),
        None => (word, Some(default_port)),
    };
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    match port {
        Some(port) if !name.is_empty() && name.bytes().all(is_name) => Ok(Host::Name(name.into(), port)),
        _ => Err(format!("found {word:?}")),
    }
}
