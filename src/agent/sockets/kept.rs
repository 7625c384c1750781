//! The sockets for DNS and HTTP that outlive an invited agent. systemd holds them during a restart, so that requests
//! wait for the next process instead of failing.

use std::{
    io,
    net::{SocketAddr, TcpListener, UdpSocket},
    os::fd::{AsRawFd, RawFd},
};

use super::activation::Activation;
use lictor_api::http::bind_all;
use lictor_config::agent::Settings;
use lictor_dns as dns;

impl Activation {
    /// Makes the kept sockets match the settings. Those of a socket unit need not be kept.
    ///
    /// An address that cannot be bound is skipped, because the start of the agent explains that error.
    pub fn keep_open(&mut self, settings: &Settings) {
        let of_unit = [self.dns_addrs(&[]), self.http_addrs(&[]), self.https_addrs(&[])].concat();
        let select = |addrs: &[SocketAddr]| {
            Vec::from_iter(addrs.iter().copied().filter(|addr| addr.port() != 0 && !of_unit.contains(addr)))
        };
        let dns =
            select(&dns::Listeners::new(&self.dns_addrs(&settings.dns_addrs)).unwrap_or_default().addrs);
        let api = [select(&settings.http_addrs), select(&settings.https_addrs)];

        // The former addresses are closed first, because a new wildcard may include them.
        let kept = &mut self.kept;
        kept.udp.retain(|socket| socket.local_addr().is_ok_and(|addr| dns.contains(&addr)));
        kept.tcp.retain(|socket| has_address(socket, &dns) || has_address(socket, &api.concat()));
        kept.bind_missing(&dns, &dns::TransportSettings::new(&settings.reloadable.dns));
        for addrs in api {
            let present = kept.tcp.extract_if(.., |socket| has_address(socket, &addrs)).collect();
            let bound = bind_all(&addrs, present, "http").unwrap_or_default();
            kept.tcp.extend(bound.into_iter().filter_map(|(_, listener)| listener.into_system()));
        }
    }

    /// Returns copies of all sockets for an agent, with the kept ones assigned to their uses.
    pub fn for_agent(&self, settings: &Settings) -> io::Result<Activation> {
        let mut all = self.try_clone()?;
        for socket in &self.kept.udp {
            all.dns.udp.push(socket.try_clone()?);
        }
        for socket in &self.kept.tcp {
            let list = if has_address(socket, &settings.http_addrs) {
                &mut all.http
            } else if has_address(socket, &settings.https_addrs) {
                &mut all.https
            } else {
                &mut all.dns.tcp
            };
            list.push(socket.try_clone()?);
        }
        Ok(all)
    }

    pub fn kept_descriptors(&self) -> Vec<RawFd> {
        let udp = self.kept.udp.iter().map(UdpSocket::as_raw_fd);
        udp.chain(self.kept.tcp.iter().map(TcpListener::as_raw_fd)).collect()
    }

    /// Closes the kept sockets, so that clients do not wait for an agent that does not run.
    pub fn close_kept(&mut self) {
        self.kept = dns::InheritedSockets::default();
    }
}

fn has_address(socket: &TcpListener, addrs: &[SocketAddr]) -> bool {
    socket.local_addr().is_ok_and(|addr| addrs.contains(&addr))
}
