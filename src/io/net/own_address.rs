//! The IP addresses of this host, and which of them it uses to reach another host.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use nix::net::if_::InterfaceFlags;

use super::unspecified_address;
use crate::host;

/// An address at which other hosts may reach this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnAddress {
    pub interface: String,
    pub ip: IpAddr,
}

/// Where a network interface leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InterfaceKind {
    /// A network card, or a bond, VLAN or bridge on one.
    Hardware,
    /// A bridge without a network card, as for containers and virtual machines.
    LocalBridge,
    /// A tunnel, or the interface of a container.
    #[default]
    Other,
}

impl InterfaceKind {
    /// Asks the kernel about an interface. It allows no loops among the layers of interfaces.
    pub fn of(interface: &str) -> InterfaceKind {
        if_simulated!(|_world| InterfaceKind::Hardware);
        let directory = format!("/sys/class/net/{interface}");
        let properties = host::system_file(&format!("{directory}/uevent"));
        let device_type = properties.lines().find_map(|line| line.strip_prefix("DEVTYPE="));
        let is_layer = matches!(device_type, None | Some("bond" | "bridge" | "vlan"));
        let is_hardware = |entry: &str| match entry.strip_prefix("lower_") {
            Some(lower) => is_layer && InterfaceKind::of(lower) == InterfaceKind::Hardware,
            None => entry == "device",
        };
        let mut entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        match device_type {
            _ if entries.any(|entry| is_hardware(&entry.file_name().to_string_lossy())) => {
                InterfaceKind::Hardware
            }
            Some("bridge") => InterfaceKind::LocalBridge,
            _ => InterfaceKind::Other,
        }
    }
}

/// The address that lictor uses where a link or a route only needs to have one (RFC 7600). No other host can reach it.
pub const DUMMY_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// The flags of an IPv6 address that is temporary, is a duplicate, or is still being checked for that.
const IPV6_UNUSABLE: u32 = 0x01 | 0x08 | 0x40;

/// Returns the addresses of this host in the order of `ip address`. Leaves out those of the loopback interface, link-local
/// ones, [`DUMMY_ADDRESS`], and temporary ones of IPv6.
pub fn own_addresses() -> Vec<OwnAddress> {
    if_simulated!(|world| Vec::from_iter(
        world.address().map(|ip| OwnAddress { interface: "eth0".into(), ip })
    ));
    let unusable = unusable_ipv6(&host::system_file("/proc/net/if_inet6"));
    let entries = host::interfaces().into_iter();
    let external = entries.filter(|entry| !entry.flags.contains(InterfaceFlags::IFF_LOOPBACK));
    let addresses = external.filter_map(|entry| {
        let address = entry.address?;
        let ip = match address.as_sockaddr_in() {
            Some(v4) => Some(v4.ip()).filter(|ip| !ip.is_link_local() && *ip != DUMMY_ADDRESS)?.into(),
            None => {
                let ip = address.as_sockaddr_in6()?.ip();
                (!ip.is_unicast_link_local() && !unusable.contains(&ip)).then_some(ip)?.into()
            }
        };
        // An address with a label has a name such as `eth0:1`.
        Some(OwnAddress { interface: entry.interface_name.split(':').next()?.into(), ip })
    });
    addresses.collect()
}

/// Returns whether an address is reserved for private networks (RFC 1918, RFC 4193), or is a shared one (RFC 6598), as in Tailscale.
pub fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private() || matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

pub fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Returns whether a socket can be bound to an address. That includes all loopback addresses.
pub fn has_address(ip: IpAddr) -> bool {
    if_simulated!(|world| world.address() == Some(ip));
    !UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

/// Returns the address from which this host would send to another one, or `None` without a route. Sends nothing.
pub fn source_for(to: IpAddr) -> Option<IpAddr> {
    if_simulated!(|world| world.address());
    let to = (to, 1).into();
    let socket = UdpSocket::bind(unspecified_address(to)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Reads Linux's table of IPv6 addresses.
fn unusable_ipv6(table: &str) -> Vec<Ipv6Addr> {
    let unusable = table.lines().filter_map(|line| {
        let mut columns = line.split_whitespace();
        let ip = u128::from_str_radix(columns.next()?, 16).ok()?;
        let flags = u32::from_str_radix(columns.nth(3)?, 16).ok()?;
        (flags & IPV6_UNUSABLE != 0).then(|| Ipv6Addr::from_bits(ip))
    });
    unusable.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_and_tentative_ipv6_addresses_are_unusable() {
        let table = "fd000000000000000000000000000001 02 40 00 80 eth0\n\
            fd000000000000000000000000000002 02 40 00 01 eth0\n\
            fd000000000000000000000000000003 02 40 00 c0 eth0\n";
        assert_eq!(format!("{:?}", unusable_ipv6(table)), "[fd00::2, fd00::3]");
    }
}
