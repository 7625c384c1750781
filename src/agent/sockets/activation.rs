//! Takes the sockets that the parent process has bound for this agent, as systemd does for a `.socket` unit,
//! and assigns them to DNS, HTTP or HTTPS.
//!
//! A socket is used if its type and address match a configured listener. A socket with the name `dns`, `http` or
//! `https` (`FileDescriptorName=`) adds a listener. Other sockets are not used and are reported.

use std::{
    io,
    net::{SocketAddr, TcpListener, UdpSocket},
};

use listenfd::ListenFd;
use socket2::SockRef;

use lictor_dns as dns;

/// Inherited sockets by their use.
#[derive(Default)]
pub struct Activation {
    pub dns: dns::InheritedSockets,
    pub http: Vec<TcpListener>,
    pub https: Vec<TcpListener>,
    /// The sockets that an earlier process has left with systemd, or that this one leaves there. They have no use yet.
    pub kept: dns::InheritedSockets,
    /// Reasons why some sockets are not used.
    pub unused: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Dns,
    Http,
    Https,
}

/// The configured addresses of the listeners.
pub struct Configured<'a> {
    pub dns: &'a [SocketAddr],
    pub http: &'a [SocketAddr],
    pub https: &'a [SocketAddr],
    /// Whether the agent has a certificate for HTTPS.
    pub has_certificate: bool,
}

/// Inherited socket with its address.
enum Socket {
    Udp(UdpSocket, SocketAddr),
    Tcp(TcpListener, SocketAddr),
}

impl Activation {
    /// The name under which systemd holds the kept sockets. `lictor.service` has it, too.
    pub const KEPT: &str = "kept";

    /// Takes the sockets that the environment variables describe. Call this once, before the process has
    /// other threads.
    pub fn take(configured: &Configured) -> Activation {
        let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
        let names: Vec<&str> = names.split(':').collect();
        let mut inherited = ListenFd::from_env();
        let mut activation = Activation::default();
        for at in 0..inherited.len() {
            let name = names.get(at).copied().unwrap_or_default();
            let unused = |fault: &dyn std::fmt::Display| {
                format!("inherited socket {at} ({name:?}) is not used: {fault}")
            };
            match socket(&mut inherited, at) {
                Ok(Socket::Udp(socket, _)) if name == Activation::KEPT => activation.kept.udp.push(socket),
                Ok(Socket::Tcp(socket, _)) if name == Activation::KEPT => activation.kept.tcp.push(socket),
                Ok(socket) => match usage(&socket, name, configured) {
                    Ok(usage) => activation.add(socket, usage),
                    Err(fault) => activation.unused.push(unused(&fault)),
                },
                Err(error) => activation.unused.push(unused(&error)),
            }
        }
        activation
    }

    /// Returns copies of the sockets, so that the process can start another agent after this one.
    pub fn try_clone(&self) -> io::Result<Activation> {
        let copy = |all: &[TcpListener]| all.iter().map(TcpListener::try_clone).collect::<io::Result<_>>();
        let udp = self.dns.udp.iter().map(UdpSocket::try_clone).collect::<io::Result<_>>()?;
        Ok(Activation {
            dns: dns::InheritedSockets { udp, tcp: copy(&self.dns.tcp)? },
            http: copy(&self.http)?,
            https: copy(&self.https)?,
            kept: dns::InheritedSockets::default(),
            unused: self.unused.clone(),
        })
    }

    /// Returns the addresses of all DNS listeners: those in `given`, and those of inherited sockets.
    pub fn dns_addrs(&self, given: &[SocketAddr]) -> Vec<SocketAddr> {
        let udp = self.dns.udp.iter().filter_map(|socket| socket.local_addr().ok());
        let tcp = self.dns.tcp.iter().filter_map(|socket| socket.local_addr().ok());
        merge(given, tcp.chain(udp))
    }

    /// Returns the addresses of all HTTP listeners: those in `given`, and those of inherited sockets.
    pub fn http_addrs(&self, given: &[SocketAddr]) -> Vec<SocketAddr> {
        merge(given, self.http.iter().filter_map(|socket| socket.local_addr().ok()))
    }

    /// Returns the addresses of all HTTPS listeners: those in `given`, and those of inherited sockets.
    pub fn https_addrs(&self, given: &[SocketAddr]) -> Vec<SocketAddr> {
        merge(given, self.https.iter().filter_map(|socket| socket.local_addr().ok()))
    }

    fn add(&mut self, socket: Socket, usage: Use) {
        match (socket, usage) {
            (Socket::Udp(socket, _), _) => self.dns.udp.push(socket),
            (Socket::Tcp(socket, _), Use::Dns) => self.dns.tcp.push(socket),
            (Socket::Tcp(socket, _), Use::Http) => self.http.push(socket),
            (Socket::Tcp(socket, _), Use::Https) => self.https.push(socket),
        }
    }
}

fn merge(given: &[SocketAddr], more: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut addrs = given.to_vec();
    for addr in more {
        if !addrs.contains(&addr) {
            addrs.push(addr);
        }
    }
    addrs
}

fn socket(inherited: &mut ListenFd, at: usize) -> io::Result<Socket> {
    let already_taken = || io::Error::other("it was already taken");
    if let Ok(udp) = inherited.take_udp_socket(at) {
        let udp = udp.ok_or_else(already_taken)?;
        let addr = udp.local_addr()?;
        return Ok(Socket::Udp(udp, addr));
    }
    let wrong_type = |_| io::Error::other("it is neither a UDP nor a TCP socket");
    let tcp = inherited.take_tcp_listener(at).map_err(wrong_type)?.ok_or_else(already_taken)?;
    let addr = tcp.local_addr()?;
    if !SockRef::from(&tcp).is_listener()? {
        return Err(io::Error::other("it is a connection, not a listener; expected Accept=no"));
    }
    Ok(Socket::Tcp(tcp, addr))
}

fn usage(socket: &Socket, name: &str, configured: &Configured) -> Result<Use, String> {
    let (kind, addr) = match socket {
        Socket::Udp(_, addr) => ("UDP", addr),
        Socket::Tcp(_, addr) => ("TCP", addr),
    };
    let expected = "expected the address of a listener, or the name \"dns\", \"http\" or \"https\" (FileDescriptorName=)";
    match name {
        "dns" => Ok(Use::Dns),
        _ if configured.dns.contains(addr) => Ok(Use::Dns),
        "http" if kind == "TCP" => Ok(Use::Http),
        "https" if kind == "TCP" && configured.has_certificate => Ok(Use::Https),
        "https" if kind == "TCP" => {
            Err("HTTPS needs a certificate: set tls.https.cert_file and tls.https.key_file".into())
        }
        _ if kind == "TCP" && configured.http.contains(addr) => Ok(Use::Http),
        _ if kind == "TCP" && configured.https.contains(addr) => Ok(Use::Https),
        _ => Err(format!("{kind} {addr} is not a listener of this agent; {expected}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_assigned_by_address_or_name() {
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let (udp_addr, tcp_addr) = (udp.local_addr().unwrap(), tcp.local_addr().unwrap());
        let (udp, tcp) = (Socket::Udp(udp, udp_addr), Socket::Tcp(tcp, tcp_addr));
        for (socket, name, dns, http, expected) in [
            (&udp, "x", &[udp_addr][..], &[][..], Some(Use::Dns)),
            (&udp, "dns", &[], &[], Some(Use::Dns)),
            (&udp, "http", &[], &[udp_addr], None),
            (&tcp, "", &[tcp_addr], &[], Some(Use::Dns)),
            (&tcp, "", &[], &[tcp_addr], Some(Use::Http)),
            (&tcp, "http", &[], &[], Some(Use::Http)),
            (&tcp, "https", &[], &[], Some(Use::Https)),
            (&tcp, "lictor.socket", &[], &[], None),
        ] {
            let configured = Configured { dns, http, https: &[], has_certificate: true };
            assert_eq!(usage(socket, name, &configured).ok(), expected, "{name}");
        }
        let https = Configured { dns: &[], http: &[], https: &[tcp_addr], has_certificate: true };
        assert_eq!(usage(&tcp, "", &https), Ok(Use::Https));
        assert!(usage(&tcp, "https", &Configured { has_certificate: false, ..https }).is_err());
        assert_eq!(merge(&[udp_addr], [tcp_addr, udp_addr].into_iter()), [udp_addr, tcp_addr]);
    }
}
