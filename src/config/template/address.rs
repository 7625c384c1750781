//! An address of a network interface, with the attributes that templates can read.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::{Arc, LazyLock},
};

use lictor_catalog::Network;

/// One address of an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub name: Arc<str>,
    pub ip: IpAddr,
    /// Length of the network's prefix in bits.
    pub prefix: u32,
    /// Those of `up`, `broadcast`, `loopback`, `point-to-point` and `multicast` that the interface has.
    pub flags: Vec<&'static str>,
    pub has_default_route: bool,
}

/// Networks with a special purpose (RFC 6890) that routers do not forward.
const NOT_FORWARDABLE: &str = "0.0.0.0/8 127.0.0.0/8 169.254.0.0/16 192.0.0.0/24 192.0.2.0/24 198.51.100.0/24 \
    203.0.113.0/24 240.0.0.0/4 ::/127 2001:10::/28 2001:db8::/32 fe80::/10";
/// The other networks of RFC 6890.
const PRIVATE: &str = "10.0.0.0/8 100.64.0.0/10 172.16.0.0/12 192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 \
    64:ff9b::/96 100::/64 2001::/23 2002::/16 fc00::/7";
/// The networks that other RFCs define.
const RFCS: [(&str, &str); 15] = [
    ("919", "255.255.255.255"),
    ("1112", "240.0.0.0/4"),
    ("1122", "0.0.0.0/8 127.0.0.0/8"),
    ("1918", "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16"),
    ("2544", "198.18.0.0/15"),
    ("3056", "2002::/16"),
    ("3068", "192.88.99.0/24"),
    ("3171", "224.0.0.0/4"),
    ("3849", "2001:db8::/32"),
    ("3927", "169.254.0.0/16"),
    ("4193", "fc00::/7"),
    ("4291", "::/127 fe80::/10 fec0::/10 ff00::/8"),
    ("4380", "2001::/32"),
    ("5737", "192.0.2.0/24 198.51.100.0/24 203.0.113.0/24"),
    ("6598", "100.64.0.0/10"),
];

/// Returns the networks that an RFC defines.
pub fn networks_of_rfc(number: &str) -> Result<Vec<Network>, String> {
    if number == "6890" {
        return Ok([networks(NOT_FORWARDABLE), networks(PRIVATE)].concat());
    }
    RFCS.iter().find(|(known, _)| *known == number).map(|(_, list)| networks(list)).ok_or_else(|| {
        format!("unknown RFC {number:?}; expected one of {}, 6890", RFCS.map(|(known, _)| known).join(", "))
    })
}

fn networks(list: &str) -> Vec<Network> {
    list.split_whitespace().map(|text| text.parse().expect("the tables contain only networks")).collect()
}

impl Interface {
    pub fn is_in(&self, networks: &[Network]) -> bool {
        networks.iter().any(|network| network.contains(self.ip))
    }

    pub fn is_forwardable(&self) -> bool {
        static NETWORKS: LazyLock<Vec<Network>> = LazyLock::new(|| networks(NOT_FORWARDABLE));
        !self.is_in(&NETWORKS)
    }

    /// Returns whether the address is forwardable, but not on the internet.
    pub fn is_private(&self) -> bool {
        static NETWORKS: LazyLock<Vec<Network>> = LazyLock::new(|| networks(PRIVATE));
        self.is_forwardable() && self.is_in(&NETWORKS)
    }

    pub fn is_public(&self) -> bool {
        self.is_forwardable() && !self.is_private()
    }

    pub fn is_up(&self) -> bool {
        self.flags.contains(&"up")
    }

    pub fn is_link_local(&self) -> bool {
        match self.ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        }
    }

    /// Returns the address with the length of its prefix, unless its network has no other address.
    pub fn with_prefix(&self) -> String {
        if self.prefix >= self.width() { self.ip.to_string() } else { format!("{}/{}", self.ip, self.prefix) }
    }

    pub fn attribute(&self, name: &str) -> Result<String, String> {
        let (bits, hosts, width) = (self.bits(), self.host_mask(), self.width() as usize);
        let show = |bits| self.address_of(bits).to_string();
        // The first and the last address of an IPv4 network are reserved, unless it has no others.
        let reserved = u128::from(self.ip.is_ipv4() && hosts > 1);
        Ok(match name.to_ascii_lowercase().as_str() {
            "address" | "host" => self.ip.to_string(),
            "name" => self.name.to_string(),
            "flags" => self.flags.join("|"),
            "string" => self.with_prefix(),
            "type" => if self.ip.is_ipv4() { "IPv4" } else { "IPv6" }.into(),
            "network" => show(bits & !hosts),
            "netmask" => show(!hosts),
            "mask_bits" => self.prefix.to_string(),
            "broadcast" => show(bits | hosts),
            "first_usable" => show((bits & !hosts) + reserved),
            "last_usable" => show((bits | hosts) - reserved),
            "size" => hosts.saturating_add(1).to_string(),
            "port" => "0".into(),
            "binary" => format!("{bits:0width$b}"),
            "hex" => format!("{bits:00$x}", width / 4),
            "octets" => {
                let octets = bits.to_be_bytes().map(|octet| octet.to_string());
                octets[16 - width / 8..].join(" ")
            }
            "uint32" | "uint128" => bits.to_string(),
            _ => {
                return Err(format!(
                    "unknown attribute {name:?}; expected one such as address, name or network"
                ));
            }
        })
    }

    /// Returns this interface with another address, as the function `math` computes it.
    pub fn moved(&self, operation: &str, operand: &str) -> Result<Interface, String> {
        let number: i64 = operand.parse().map_err(|_| format!("found {operand:?}; expected a number"))?;
        // Negative numbers wrap, so that adding them subtracts.
        let (bits, hosts, offset) = (self.bits(), self.host_mask(), i128::from(number) as u128);
        let (bits, prefix) = match operation.to_ascii_lowercase().as_str() {
            "address" => (bits.wrapping_add(offset), self.prefix),
            "network" => ((bits & !hosts) | (offset & hosts), self.prefix),
            "mask" => {
                let prefix = u32::try_from(number).ok().filter(|prefix| *prefix <= self.width());
                let prefix =
                    prefix.ok_or_else(|| format!("found {number}; expected 0 to {}", self.width()))?;
                (bits & !Interface { prefix, ..self.clone() }.host_mask(), prefix.min(self.prefix))
            }
            _ => return Err(format!("found {operation:?}; expected address, network or mask")),
        };
        Ok(Interface { ip: self.address_of(bits), prefix, ..self.clone() })
    }

    fn width(&self) -> u32 {
        if self.ip.is_ipv4() { Ipv4Addr::BITS } else { Ipv6Addr::BITS }
    }

    fn bits(&self) -> u128 {
        match self.ip {
            IpAddr::V4(ip) => ip.to_bits().into(),
            IpAddr::V6(ip) => ip.to_bits(),
        }
    }

    /// Returns the bits that differ between the addresses of the network.
    fn host_mask(&self) -> u128 {
        u128::MAX.checked_shr(Ipv6Addr::BITS - self.width() + self.prefix).unwrap_or(0)
    }

    /// Returns an address of the same family. IPv4 uses the lowest bits.
    fn address_of(&self, bits: u128) -> IpAddr {
        match self.ip {
            IpAddr::V4(_) => Ipv4Addr::from_bits(bits as u32).into(),
            IpAddr::V6(_) => Ipv6Addr::from_bits(bits).into(),
        }
    }
}

/// Returns the interfaces of a host for tests. `eth0` has the default route, and `down0` is down.
#[cfg(any(test, debug_assertions))]
pub fn examples() -> Vec<Interface> {
    let addresses = [
        ("lo", "127.0.0.1", 8),
        ("lo", "::1", 128),
        ("eth0", "10.1.2.3", 24),
        ("eth0", "fd00::3", 64),
        ("eth0", "fe80::3", 64),
        ("eth1", "8.8.4.4", 24),
        ("eth1", "192.168.0.9", 16),
        ("docker0", "172.17.0.1", 16),
        ("down0", "10.9.9.9", 8),
    ];
    let interface = |(name, ip, prefix): (&str, &str, u32)| Interface {
        name: name.into(),
        ip: ip.parse().unwrap(),
        prefix,
        flags: match name {
            "lo" => vec!["up", "loopback"],
            "down0" => vec!["broadcast"],
            _ => vec!["up", "broadcast"],
        },
        has_default_route: name == "eth0",
    };
    addresses.map(interface).into()
}
