//! Reads where an invited agent gets its address. Unless a key has it, the agent chooses one while it runs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{
    addresses,
    input::{flags::Flags, reader::Fields},
};
use lictor_catalog::syntax::SourceLocation;

/// Where an agent gets the address at which others reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressSource {
    /// The configuration decides at the start, as in Consul.
    Configured,
    /// An invited agent has this address in `bind_addr`. It joins its datacenter once the host has it.
    Awaited(IpAddr, SourceLocation),
    /// An invited agent chooses an address of the host, and passes it in [`Flags::own_address`].
    Chosen,
}

/// The addresses of an agent in its datacenter.
pub struct OwnAddresses {
    pub source: AddressSource,
    /// Where it listens for its own datacenter.
    pub bind: IpAddr,
    /// Where it listens on the ports that other datacenters need, too.
    pub bind_wan: IpAddr,
    pub advertise: IpAddr,
}

pub fn is_invited(top: &mut Fields) -> bool {
    top.block("lictor").and_then(|mut block| block.bool("invited")) == Some(true)
}

pub fn read(top: &mut Fields, flags: &Flags) -> OwnAddresses {
    let addresses = read_keys(top, flags);
    if !flags.lacks_address {
        return addresses;
    }
    // No packet leaves the host from loopback. This avoids 127.0.0.1, where other programs may use the same ports.
    let loopback = match addresses.bind {
        IpAddr::V4(missing) => Ipv4Addr::from_bits(127 << 24 | missing.to_bits() & 0xff_ffff).into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    OwnAddresses { bind: loopback, bind_wan: loopback, ..addresses }
}

fn read_keys(top: &mut Fields, flags: &Flags) -> OwnAddresses {
    let is_invited = is_invited(top) || flags.own_address.is_some();
    let configured = top.text("bind_addr").and_then(|text| addresses::parse_one(top, "bind_addr", &text));
    let advertised = addresses::read_advertised(top, "advertise_addr");
    if is_invited && configured.is_none() && top.peek("advertise_addr").is_none() {
        // Commands that only read the configuration need no real address.
        let own = flags.own_address.unwrap_or(Ipv4Addr::LOCALHOST.into());
        // Other datacenters may arrive at another interface.
        let bind_wan = match top.peek("advertise_addr_wan") {
            None => own,
            Some(_) if own.is_ipv4() => Ipv4Addr::UNSPECIFIED.into(),
            Some(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        return OwnAddresses { source: AddressSource::Chosen, bind: own, bind_wan, advertise: own };
    }

    let default = if flags.dev { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
    let bind = configured.unwrap_or(default.into());
    let source = match is_invited && !bind.is_unspecified() {
        true => AddressSource::Awaited(bind, top.location_of("bind_addr")),
        false => AddressSource::Configured,
    };
    OwnAddresses { source, bind, bind_wan: bind, advertise: advertised.unwrap_or(bind) }
}
