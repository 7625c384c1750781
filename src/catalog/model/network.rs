//! IP networks in CIDR notation, used in access rules.

use std::{fmt, net::IpAddr, str::FromStr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// A network such as 192.0.2.0/24, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "(IpAddr, u8)", into = "(IpAddr, u8)")]
pub struct Network {
    ip: IpAddr,
    prefix: u8,
}

impl Network {
    /// Returns whether the network contains an address. An IPv4-mapped IPv6 address counts as the IPv4
    /// address.
    pub fn contains(&self, ip: IpAddr) -> bool {
        IpNet::new(self.ip, self.prefix).is_ok_and(|network| network.contains(&ip.to_canonical()))
    }
}

/// Error returned when a text or a received value is not a valid network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected an IP address or a network such as 192.0.2.0/24")]
pub struct ParseNetworkError;

impl TryFrom<(IpAddr, u8)> for Network {
    type Error = ParseNetworkError;

    fn try_from((ip, prefix): (IpAddr, u8)) -> Result<Self, ParseNetworkError> {
        const MAPPED_BITS: u8 = 96;
        // An IPv4-mapped IPv6 network becomes the IPv4 network.
        let (ip, prefix) = match ip.to_canonical() {
            v4 @ IpAddr::V4(_) if ip.is_ipv6() && prefix >= MAPPED_BITS => (v4, prefix - MAPPED_BITS),
            _ => (ip, prefix),
        };
        IpNet::new(ip, prefix).map(|_| Network { ip, prefix }).map_err(|_| ParseNetworkError)
    }
}

impl From<Network> for (IpAddr, u8) {
    fn from(Network { ip, prefix }: Network) -> Self {
        (ip, prefix)
    }
}

impl fmt::Display for Network {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let first = IpNet::new(self.ip, self.prefix).map_or(self.ip, |network| network.network());
        write!(formatter, "{first}/{}", self.prefix)
    }
}

impl FromStr for Network {
    type Err = ParseNetworkError;

    fn from_str(text: &str) -> Result<Self, ParseNetworkError> {
        let (ip, prefix) = text.split_once('/').map_or((text, None), |(ip, prefix)| (ip, Some(prefix)));
        let ip: IpAddr = ip.parse().map_err(|_| ParseNetworkError)?;
        let bits = if ip.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.map_or(Ok(bits), |prefix| prefix.parse().map_err(|_| ParseNetworkError))?;
        Network::try_from((ip, prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_are_parsed_in_cidr_notation() {
        for text in ["0.0.0.0/0", "::/0", "192.0.2.1", "192.0.2.1/32", "2001:db8::1/128"] {
            assert!(text.parse::<Network>().is_ok(), "{text}");
        }
        for text in ["", "192.0.2", "192.0.2.0/33", "2001:db8::/129", "192.0.2.0/", "192.0.2.0/-1", "a/8"] {
            assert_eq!(text.parse::<Network>(), Err(ParseNetworkError), "{text}");
        }
        let sent: Network = "192.0.2.0/24".parse().unwrap();
        let bytes = crate::msgpack::encode(&sent).unwrap();
        assert_eq!(crate::msgpack::decode::<Network>(&bytes).unwrap(), sent);
        let none = crate::msgpack::encode(&(IpAddr::from([192, 0, 2, 0]), 33_u8)).unwrap();
        assert!(
            crate::msgpack::decode::<Network>(&none).is_err(),
            "a received network with an invalid prefix is rejected"
        );
        let mapped: Network = "::ffff:10.0.0.0/104".parse().unwrap();
        assert!(mapped.contains("10.1.2.3".parse().unwrap()), "an IPv4-mapped network is an IPv4 network");
        assert!("0.0.0.0/0".parse::<Network>().unwrap().contains("8.8.8.8".parse().unwrap()));
    }
}
