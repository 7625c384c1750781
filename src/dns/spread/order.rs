//! Predicts how glibc sorts the addresses of one family (RFC 3484 §6, rules 8 and 9).

use std::net::IpAddr;

/// Addresses with a higher rank come first. Those with the same rank keep their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_local: bool,
    /// The length of the prefix that the address has in common with the source address.
    common_bits: u32,
}

/// Returns whether a host with the addresses `own` may move `later` before `first`.
pub fn may_overtake(later: IpAddr, first: IpAddr, own: &[(IpAddr, u8)]) -> bool {
    ranks(later, own).max() > ranks(first, own).min()
}

/// Returns whether one of several addresses comes first, whatever their order is.
pub fn has_favorite(addresses: &[IpAddr], own: &[(IpAddr, u8)]) -> bool {
    let Some(&best) = addresses.iter().max_by_key(|ip| ranks(**ip, own).min()) else { return false };
    let loses = |other: &IpAddr| *other == best || ranks(*other, own).max() < ranks(best, own).min();
    addresses.len() > 1 && addresses.iter().all(loses)
}

/// Returns the rank of an address for each source address that the kernel may choose.
fn ranks(ip: IpAddr, own: &[(IpAddr, u8)]) -> impl Iterator<Item = Rank> {
    let is_local = match ip {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local(),
    };
    let in_subnets = own.iter().filter_map(move |(source, prefix)| {
        common_bits(ip, *source).filter(|bits| *bits >= u32::from(*prefix))
    });
    // Outside the subnets of the host, only IPv6 addresses are compared.
    let outside = in_subnets.clone().next().is_none().then(|| match ip {
        IpAddr::V4(_) => 0,
        IpAddr::V6(_) => own.iter().filter_map(|(source, _)| common_bits(ip, *source)).max().unwrap_or(0),
    });
    in_subnets.chain(outside).map(move |common_bits| Rank { is_local, common_bits })
}

fn common_bits(one: IpAddr, other: IpAddr) -> Option<u32> {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => Some((one.to_bits() ^ other.to_bits()).leading_zeros()),
        (IpAddr::V6(one), IpAddr::V6(other)) => Some((one.to_bits() ^ other.to_bits()).leading_zeros()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nearer_addresses_overtake() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let own = [(ip("10.7.0.20"), 24), (ip("fd00::20"), 64)];
        for (later, first, expected) in [
            ("10.7.0.16", "10.7.0.14", true),
            ("10.7.0.14", "10.7.0.16", false),
            ("10.7.0.15", "10.7.0.14", false),
            ("10.7.0.20", "10.7.0.21", true),
            ("10.7.0.200", "10.7.1.20", true),
            ("10.7.1.20", "192.0.2.1", false),
            ("127.0.0.1", "10.7.0.20", true),
            ("fd00::21", "fd00::1", true),
            ("fd00:1::1", "fd01::1", true),
            ("fd00::2", "fd00::1", false),
        ] {
            assert_eq!(may_overtake(ip(later), ip(first), &own), expected, "{later} {first}");
        }
        assert!(has_favorite(&["10.7.0.14", "10.7.0.16", "10.7.0.15"].map(ip), &own));
        assert!(!has_favorite(&["10.7.0.14", "10.7.0.15"].map(ip), &own));
    }
}
