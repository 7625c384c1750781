//! Reads the network interfaces of this host, for address templates and for the default of `advertise_addr`.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
};

use ipnet::IpNet;
use nix::{
    ifaddrs::{InterfaceAddress, getifaddrs},
    net::if_::{InterfaceFlags, if_nametoindex},
    sys::socket::SockaddrStorage,
};

use super::template::Interface;
use lictor_dns::covers;
use lictor_io::{host, net::DUMMY_ADDRESS};

const FLAGS: [(InterfaceFlags, &str); 5] = [
    (InterfaceFlags::IFF_UP, "up"),
    (InterfaceFlags::IFF_BROADCAST, "broadcast"),
    (InterfaceFlags::IFF_LOOPBACK, "loopback"),
    (InterfaceFlags::IFF_POINTOPOINT, "point-to-point"),
    (InterfaceFlags::IFF_MULTICAST, "multicast"),
];

/// Returns all IP addresses of this host in the order of `ip address`, except [`DUMMY_ADDRESS`].
pub(super) fn read() -> Result<Vec<Interface>, String> {
    let entries = getifaddrs().map_err(|error| format!("cannot list the addresses of this host: {error}"))?;
    let [v4, v6] =
        ["/proc/net/route", "/proc/net/ipv6_route"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let default = default_interface(&v4, &v6);
    let interfaces = entries.filter_map(|entry| {
        let (ip, prefix) = network_of(&entry).map(|network| (network.addr(), network.prefix_len().into()))?;
        // An address with a label has a name such as `eth0:1`.
        let name = entry.interface_name.split(':').next()?;
        let flags =
            FLAGS.iter().filter(|(flag, _)| entry.flags.contains(*flag)).map(|(_, name)| *name).collect();
        Some(Interface { name: name.into(), ip, prefix, flags, has_default_route: default == Some(name) })
    });
    let mut interfaces: Vec<Interface> =
        interfaces.filter(|interface| interface.ip != DUMMY_ADDRESS).collect();
    interfaces.sort_by_cached_key(|interface| if_nametoindex(&*interface.name).ok());
    Ok(interfaces)
}

/// Returns the interface of the default route with the lowest metric. The arguments are Linux's routing tables. IPv6
/// counts only if IPv4 has no default route.
fn default_interface<'a>(v4: &'a str, v6: &'a str) -> Option<&'a str> {
    let best = |table: &'a str, [name, mask, metric]: [usize; 3], radix: u32| {
        let routes = table.lines().filter_map(|line| {
            let columns: Vec<&str> = line.split_whitespace().collect();
            let (name, mask) = (*columns.get(name)?, columns.get(mask)?);
            // Routes that reject packets have no real interface.
            let is_default = mask.bytes().all(|digit| digit == b'0') && !["lo", "*"].contains(&name);
            is_default.then_some((u32::from_str_radix(columns.get(metric)?, radix).ok()?, name))
        });
        routes.min_by_key(|(metric, _)| *metric).map(|(_, name)| name)
    };
    best(v4, [0, 7, 6], 10).or_else(|| best(v6, [9, 1, 5], 16))
}

/// Returns the address of an interface, with the length of its prefix.
pub fn network_of(interface: &InterfaceAddress) -> Option<IpNet> {
    IpNet::with_netmask(ip_of(interface.address?)?, ip_of(interface.netmask?)?).ok()
}

/// Returns the IP address in a socket address.
pub fn ip_of(address: SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|address| address.ip().into());
    v4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
}

/// Returns whether a query to `addr` would arrive at this listener of the agent.
pub fn is_this_agent(listener: &SocketAddr, addr: &SocketAddr) -> bool {
    let is_local = |ip: IpAddr| {
        let mut interfaces = host::interfaces().into_iter();
        ip.is_loopback() || interfaces.any(|interface| interface.address.and_then(ip_of) == Some(ip))
    };
    listener == addr || covers(listener, addr) && is_local(addr.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_route_with_the_lowest_metric_counts() {
        let v4 = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n\
            wlan0 00000000 0100A8C0 0003 0 0 600 00000000 0 0 0\n\
            docker0 000011AC 00000000 0001 0 0 0 0000FFFF 0 0 0\n\
            eth0 00000000 0102010A 0003 0 0 100 00000000 0 0 0\n";
        let v6 = "0 00 0 00 0 00000000 1 0 00200200 lo\n0 00 0 00 fe80 00000400 1 0 00000003 eth1\n";
        assert_eq!(default_interface(v4, v6), Some("eth0"));
        assert_eq!(default_interface("", v6), Some("eth1"));
        assert_eq!(default_interface("", ""), None);
    }
}
