//! Chooses the address at which the check of a new service connects to its program.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use lictor_io::net::{
    has_address,
    listeners::{Listeners, Protocol},
};

/// What listens on one port of this host.
pub struct Port {
    /// The address of the service in DNS.
    published: SocketAddr,
    /// Whether the host lacks that address, because a router forwards it.
    is_behind_nat: bool,
    /// The addresses among loopback and the published one at which a connection finds a listener.
    accepting: Vec<IpAddr>,
    tcp: Vec<SocketAddr>,
    has_udp: bool,
}

/// Why no other host could connect to a program.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Unreachable {
    #[error(
        "the program listens only on {0}, so no other host could connect to {1}; let it listen there or on 0.0.0.0"
    )]
    OnlyLoopback(SocketAddr, SocketAddr),
    #[error(
        "the program listens on {0}, but DNS would return {1}; let it listen there, or write a file that sets the address of the service"
    )]
    OtherAddress(SocketAddr, SocketAddr),
    #[error(
        "the program listens only with UDP, so its check would fail; write a file with a check of the type udp"
    )]
    OnlyUdp,
}

/// Loopback comes first, because MariaDB blocks any other address after 100 checks.
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

impl Port {
    pub fn read(published: SocketAddr) -> io::Result<Port> {
        let mut listeners = Listeners::default();
        let is_of_port = |listener: &SocketAddr| listener.port() == published.port();
        let candidates = [LOOPBACK[0], LOOPBACK[1], published.ip()];
        let accepts = listeners.accept(&candidates.map(|ip| SocketAddr::new(ip, published.port())))?;
        Ok(Port {
            published,
            is_behind_nat: !has_address(published.ip()),
            accepting: candidates
                .into_iter()
                .zip(accepts)
                .filter_map(|(ip, accepts)| accepts.then_some(ip))
                .collect(),
            tcp: listeners.list(Protocol::Tcp)?.into_iter().filter(is_of_port).collect(),
            has_udp: listeners.list(Protocol::Udp)?.iter().any(is_of_port),
        })
    }

    /// Returns the address for the check. `None` if nothing listens yet.
    pub fn check_address(&self) -> Result<Option<IpAddr>, Unreachable> {
        let published = self.published;
        if self.accepting.contains(&published.ip()) {
            return Ok(self.accepting.first().copied());
        }
        let Some(first) = self.tcp.first() else {
            return if self.has_udp { Err(Unreachable::OnlyUdp) } else { Ok(None) };
        };
        match self.tcp.iter().find(|listener| !listener.ip().to_canonical().is_loopback()) {
            None => Err(Unreachable::OnlyLoopback(*first, published)),
            Some(other) if other.is_ipv4() != published.is_ipv4() => {
                Err(Unreachable::OtherAddress(*other, published))
            }
            // The lookup of the kernel misses a listener that is bound to an interface.
            Some(other) if other.ip().is_unspecified() || *other == published => Ok(Some(published.ip())),
            Some(other) if self.is_behind_nat => Ok(Some(other.ip())),
            Some(other) => Err(Unreachable::OtherAddress(*other, published)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_prefers_loopback_and_unreachable_programs_are_refused() {
        // The listeners, the addresses that accept, further facts, and the start of the result. DNS returns 10.0.0.2.
        for (tcp, accepting, facts, expected) in [
            ("0.0.0.0:80", "127.0.0.1 10.0.0.2", "", "Ok(Some(127.0.0.1))"),
            ("[::]:80", "127.0.0.1 ::1 10.0.0.2", "udp", "Ok(Some(127.0.0.1))"),
            ("10.0.0.2:80", "10.0.0.2", "", "Ok(Some(10.0.0.2))"),
            ("0.0.0.0:80", "", "", "Ok(Some(10.0.0.2))"),
            ("127.0.0.1:80 [::1]:80", "127.0.0.1 ::1", "", "Err(OnlyLoopback(127.0.0.1:80"),
            ("[::ffff:127.0.0.1]:80", "127.0.0.1", "nat", "Err(OnlyLoopback("),
            ("[::]:80", "::1", "", "Err(OtherAddress([::]:80"),
            ("127.0.0.1:80 10.1.0.2:80", "127.0.0.1", "", "Err(OtherAddress(10.1.0.2:80"),
            ("10.1.0.2:80", "", "nat", "Ok(Some(10.1.0.2))"),
            ("", "", "udp", "Err(OnlyUdp)"),
            ("", "", "", "Ok(None)"),
        ] {
            let port = Port {
                published: "10.0.0.2:80".parse().unwrap(),
                is_behind_nat: facts == "nat",
                accepting: accepting.split_whitespace().map(|ip| ip.parse().unwrap()).collect(),
                tcp: tcp.split_whitespace().map(|address| address.parse().unwrap()).collect(),
                has_udp: facts == "udp",
            };
            let found = format!("{:?}", port.check_address());
            assert!(found.starts_with(expected), "{tcp} {facts}: {found}");
        }
    }
}
