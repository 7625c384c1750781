//! Finds out for `lictor init` how the agent can be connected to this host, before anything is changed.

use std::net::{Ipv4Addr, SocketAddr};

use super::{
    detect::detect,
    files::Files,
    link::LISTED_ADDRESS,
    plan,
    render::{Forwarding, Resolver},
    system::{Host, output},
};
use lictor_agent::{host::resolv_conf::PATH, sockets::port_conflict};
use lictor_dns::LINK_ADDRESS;
use lictor_io::net::{DUMMY_ADDRESS, name_servers, own_addresses, socket_table};

/// The port that `lictor init` reserves for a stub that serves no other host.
const STUB_PORT: u16 = 8653;

/// Returns the listener that the agent needs for the resolver of this host. `None` if that uses port 8600.
///
/// # Errors
/// Says why programs would not find services, and what to do.
pub fn listener() -> Result<Option<SocketAddr>, String> {
    let host = Host::new("/".into());
    let resolver = host.refine(detect(&host, true)?.resolver);
    let direct = SocketAddr::from((Ipv4Addr::LOCALHOST, 53));
    let listener = if resolver.is_direct() {
        let holders = port_conflict::holders("UDP", direct);
        let mut others = holders.iter().filter(|holder| {
            holder.process.as_ref().is_some_and(|(_, name)| !["lictor", "systemd"].contains(&name.as_str()))
        });
        if let Some(holder) = others.next() {
            return Err(format!(
                "{holder} uses {direct}, and lictor cannot configure it. Stop it, or let it forward the domain to port 8600"
            ));
        }
        Some(direct)
    } else {
        check_asked(&host, resolver)?;
        is_own_stub(resolver).then_some((Ipv4Addr::LOCALHOST, STUB_PORT).into())
    };
    plan::install(
        resolver,
        &Forwarding { domain: "consul".into(), server: direct, reverse: Vec::new() },
        &host,
    )?;
    Ok(listener)
}

/// Checks that the programs of this host ask a resolver that runs on it.
pub fn check_asked(host: &Host, resolver: Resolver) -> Result<(), String> {
    let is_local = |server: &SocketAddr| {
        server.ip().is_loopback() || own_addresses().iter().any(|own| own.ip == server.ip())
    };
    match name_servers(&host.read(PATH)?.unwrap_or_default()).first() {
        Some(first) if !is_local(first) => Err(format!(
            "{} runs on this host, but its programs ask {}. Make it the first name server in {PATH}, or stop it",
            resolver.name(),
            first.ip()
        )),
        _ => Ok(()),
    }
}

/// Returns whether a resolver serves only this host, and keeps the order of records. Unbound and BIND shuffle them.
pub fn is_own_stub(resolver: Resolver) -> bool {
    let mut listeners = socket_table::udp().map(|entry| entry.local).filter(|addr| addr.port() == 53);
    match resolver {
        Resolver::NetworkManager => true,
        Resolver::SystemdResolved | Resolver::ResolvedLink => {
            let settings =
                output(&["systemd-analyze", "cat-config", "systemd/resolved.conf"]).unwrap_or_default();
            !settings.lines().any(|line| line.trim_start().starts_with("DNSStubListenerExtra"))
        }
        Resolver::Dnsmasq => listeners.all(|addr| {
            addr.ip().is_loopback()
                || addr.ip() == LINK_ADDRESS
                || addr.ip() == LISTED_ADDRESS
                || addr.ip() == DUMMY_ADDRESS
        }),
        Resolver::Unbound | Resolver::Bind | Resolver::ResolvConf(_) => false,
    }
}
