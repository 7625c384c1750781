//! Reads IP addresses, Unix sockets and networks, and finds the address that other agents can reach.

use std::{net::IpAddr, path::PathBuf};

use super::{input::reader::Fields, template::Interface};
use lictor_catalog::Network;

/// Start of the URL of a Unix socket.
const UNIX: &str = "unix://";

/// Parses a list of IP addresses, separated by spaces. IPv6 addresses may be in brackets. Unix sockets are errors.
pub fn parse_list(fields: &Fields, key: &str, text: &str) -> Option<Vec<IpAddr>> {
    let path = fields.path(key);
    let addresses = text.split_whitespace().map(|word| {
        let bare = word.strip_prefix('[').and_then(|word| word.strip_suffix(']'));
        bare.unwrap_or(word).parse().ok().or_else(|| {
            let text = match word.starts_with("unix:") {
                true => {
                    format!("{path}: only addresses.http and addresses.grpc can be a Unix socket; expected an IP address, found {word:?}")
                }
                false => format!("{path}: invalid ip address: {word}; expected an IP address"),
            };
            fields.invalid(key, text)
        })
    });
    addresses.collect::<Vec<_>>().into_iter().collect()
}

/// Parses a list of IP addresses and Unix sockets, such as `unix:///run/lictor.sock`.
pub fn parse_mixed(fields: &Fields, key: &str, text: &str) -> Option<(Vec<IpAddr>, Vec<PathBuf>)> {
    let (sockets, addresses): (Vec<&str>, Vec<&str>) =
        text.split_whitespace().partition(|word| word.starts_with(UNIX));
    let sockets = sockets.into_iter().map(|word| match word.strip_prefix(UNIX) {
        Some(file) if file.starts_with('/') => Some(PathBuf::from(file)),
        _ => {
            let expected = "expected an absolute path, such as unix:///run/lictor.sock";
            fields.invalid(key, format!("{}: {expected}, found {word:?}", fields.path(key)))
        }
    });
    let sockets = sockets.collect::<Vec<_>>().into_iter().collect::<Option<_>>();
    parse_list(fields, key, &addresses.join(" ")).zip(sockets)
}

/// Parses exactly one IP address.
pub fn parse_one(fields: &Fields, key: &str, text: &str) -> Option<IpAddr> {
    let path = fields.path(key);
    match parse_list(fields, key, text)?.as_slice() {
        [address] => Some(*address),
        [] => fields.invalid(key, format!("{path} cannot be empty; expected an IP address")),
        _ => {
            let expected = "expected one IP address";
            fields
                .invalid(key, format!("{path} cannot contain multiple addresses; {expected}, found {text:?}"))
        }
    }
}

/// Reads a list of networks in CIDR notation.
pub fn read_networks(fields: &mut Fields, key: &str) -> Vec<Network> {
    let texts = fields.located_texts(key).unwrap_or_default().into_iter();
    let networks = texts.filter_map(|(text, location)| {
        let path = fields.path(key);
        let report =
            |error| fields.diagnostics.error(location, format!("{path}: invalid cidr: {text}; {error}"));
        text.parse().map_err(report).ok()
    });
    networks.collect()
}

/// Reads an address at which others reach this agent.
pub fn read_advertised(top: &mut Fields, key: &str) -> Option<IpAddr> {
    let text = top.non_empty_text(key)?;
    let address = parse_one(top, key, &text)?;
    if address.is_unspecified() {
        let text = "Advertise address cannot be 0.0.0.0, :: or [::]; expected an address at which others reach this agent";
        return top.invalid(key, format!("{key}: {text}"));
    }
    Some(address)
}

/// Reads the addresses of the node for each IP family, by their tags in the catalog.
pub fn read_tagged(top: &mut Fields) -> Vec<(&'static str, IpAddr)> {
    let keys = [
        ("advertise_addr_ipv4", "lan_ipv4"),
        ("advertise_addr_ipv6", "lan_ipv6"),
        ("advertise_addr_wan_ipv4", "wan_ipv4"),
        ("advertise_addr_wan_ipv6", "wan_ipv6"),
    ];
    let read = |top: &mut Fields, key: &str| {
        let (address, is_ipv4) = (read_advertised(top, key)?, key.ends_with('4'));
        if address.is_ipv4() == is_ipv4 {
            return Some(address);
        }
        top.invalid(
            key,
            format!("{key}: found {address}; expected an IPv{} address", if is_ipv4 { 4 } else { 6 }),
        )
    };
    let tagged = keys.map(|(key, tag)| Some((tag, top.tolerantly("it is ignored", |top| read(top, key))?)));
    tagged.into_iter().flatten().collect()
}

/// Returns the address that other agents use if this agent listens on all addresses (`bind`): the only private IPv4
/// address of the host, or else one of `tagged`, or else the only IPv6 address that routers forward.
///
/// # Errors
/// Returns a message if there are none or several. It says which key to set.
pub fn default_advertised(
    bind: IpAddr,
    tagged: &[(&str, IpAddr)],
    interfaces: &[Interface],
) -> Result<IpAddr, String> {
    let select = |is_selected: fn(&Interface) -> bool| {
        let selected = interfaces.iter().filter(|it| is_selected(it)).map(|it| it.ip);
        Vec::from_iter(selected.collect::<std::collections::BTreeSet<_>>())
    };
    let private = select(|it| matches!(it.ip, IpAddr::V4(ip) if ip.is_private()));
    let v6 = if bind.is_ipv6() { select(|it| it.ip.is_ipv6() && it.is_forwardable()) } else { Vec::new() };
    let mut tagged =
        tagged.iter().filter(|(tag, ip)| tag.starts_with("lan") && (ip.is_ipv4() || bind.is_ipv6()));
    let advice = "Please configure one with 'bind' and/or 'advertise'.";
    match (&private[..], tagged.next(), &v6[..]) {
        ([one], ..) | (_, Some((_, one)), _) | (.., [one]) => Ok(*one),
        ([], _, []) => {
            let ipv6 = if bind.is_ipv6() { " and no IPv6 address" } else { "" };
            Err(format!("No private IPv4 address{ipv6} found; set bind_addr or advertise_addr"))
        }
        ([], _, several) => Err(format!("Multiple IPv6 addresses found ({several:?}). {advice}")),
        (several, ..) => Err(format!("Multiple private IPv4 addresses found ({several:?}). {advice}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::template::examples;

    #[test]
    fn host_without_one_private_ipv4_address_advertises_another_one() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let (all, any_v4, any_v6) = (examples(), ip("0.0.0.0"), ip("::"));
        let only_v6: Vec<Interface> = all.iter().filter(|it| it.ip.is_ipv6()).cloned().collect();
        assert_eq!(default_advertised(any_v6, &[], &all[..5]), Ok(ip("10.1.2.3")));
        assert_eq!(default_advertised(any_v6, &[], &only_v6), Ok(ip("fd00::3")));
        assert_eq!(default_advertised(any_v4, &[("lan_ipv4", ip("8.8.4.4"))], &all), Ok(ip("8.8.4.4")));
        assert!(default_advertised(any_v4, &[], &only_v6).unwrap_err().starts_with("No private IPv4"));
        assert!(default_advertised(any_v4, &[], &all).unwrap_err().starts_with("Multiple private IPv4"));
    }
}
