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
    /// An invited agent has this address in `bind_addr`. It waits until the host has it.
    Awaited(IpAddr, SourceLocation),
    /// An invited agent chooses an address of the host, and passes it in [`Flags::own_address`].
    Chosen,
}

/// The addresses of an agent in its datacenter.
pub struct OwnAddresses {
    pub source: AddressSource,
    pub bind: IpAddr,
    pub advertise: IpAddr,
}

/// Keys that can replace the choice of an address.
const ADVERTISED: [&str; 3] = ["advertise_addr", "advertise_addr_ipv4", "advertise_addr_ipv6"];

pub fn is_invited(top: &mut Fields) -> bool {
    top.block("lictor").and_then(|mut block| block.bool("invited")) == Some(true)
}

pub fn read(top: &mut Fields, flags: &Flags) -> OwnAddresses {
    let is_invited = is_invited(top) || flags.own_address.is_some();
    let configured = top.text("bind_addr").and_then(|text| addresses::parse_one(top, "bind_addr", &text));
    let advertised = addresses::read_advertised(top, "advertise_addr");
    if is_invited && configured.is_none() && ADVERTISED.iter().all(|key| top.peek(key).is_none()) {
        // Commands that only read the configuration need no real address.
        let advertise = flags.own_address.unwrap_or(Ipv4Addr::LOCALHOST.into());
        // Other datacenters may arrive at another interface.
        let bind = match top.peek("advertise_addr_wan") {
            None => advertise,
            Some(_) if advertise.is_ipv4() => Ipv4Addr::UNSPECIFIED.into(),
            Some(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        return OwnAddresses { source: AddressSource::Chosen, bind, advertise };
    }

    let default = if flags.dev { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
    let bind = configured.unwrap_or(default.into());
    let source = match is_invited && !bind.is_unspecified() {
        true => AddressSource::Awaited(bind, top.location_of("bind_addr")),
        false => AddressSource::Configured,
    };
    OwnAddresses { source, bind, advertise: advertised.unwrap_or(bind) }
}
