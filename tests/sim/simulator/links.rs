//! The links between addresses: which are cut, and how many packets the others lose and delay.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU16, Ordering::Relaxed},
    },
};

use super::program::OPERATOR;

pub struct Links {
    /// Packets from the first address to the second one are dropped.
    pub cuts: BTreeSet<(IpAddr, IpAddr)>,
    /// Addresses that no host has any more.
    pub absent: BTreeSet<IpAddr>,
    /// UDP packets to these addresses and ports are dropped.
    pub closed_for_udp: BTreeSet<SocketAddr>,
    /// Packets between one of these hosts and another one are dropped, if either end has that port.
    pub blocked_ports: BTreeSet<(IpAddr, u16)>,
    /// Packets between two hosts are dropped in both directions, if either end has that port.
    pub blocked_pairs: BTreeSet<(IpAddr, IpAddr, u16)>,
    /// These hosts cannot open new connections to that port of others. Their existing ones work.
    pub without_new_connections: BTreeSet<(IpAddr, u16)>,
    /// Packets above [`SMALL_BYTES_MAX`] from and to these addresses are dropped.
    pub narrow: BTreeSet<IpAddr>,
    /// The addresses whose packets have this quality. Other links are perfect.
    pub poor: Vec<(IpAddr, Quality)>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Quality {
    pub loss_percent: u8,
    /// Each packet takes a random time up to this, so UDP packets change their order.
    pub delay_millis_max: u64,
}

pub const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const SMALL_BYTES_MAX: usize = 1200;

fn is_local(from: IpAddr, to: IpAddr) -> bool {
    from == to || [from, to].iter().any(|ip| [OPERATOR, LOOPBACK].contains(ip))
}

pub fn links() -> MutexGuard<'static, Links> {
    static LINKS: Mutex<Links> = Mutex::new(Links {
        cuts: BTreeSet::new(),
        absent: BTreeSet::new(),
        closed_for_udp: BTreeSet::new(),
        blocked_ports: BTreeSet::new(),
        blocked_pairs: BTreeSet::new(),
        without_new_connections: BTreeSet::new(),
        narrow: BTreeSet::new(),
        poor: Vec::new(),
    });
    LINKS.lock().unwrap()
}

/// Returns a port for a socket that asks for none.
pub(super) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    32_768 + NEXT.fetch_add(1, Relaxed) % 32_768
}

impl Links {
    /// Drops all packets from each address in `from` to each other one in `to`.
    pub fn cut(&mut self, from: &[Ipv4Addr], to: &[Ipv4Addr]) {
        let pairs = from.iter().flat_map(|from| to.iter().map(move |to| ((*from).into(), (*to).into())));
        self.cuts.extend(pairs.filter(|(from, to)| from != to));
    }

    /// Drops all packets between an address and the others.
    pub fn cut_off(&mut self, address: Ipv4Addr, others: &[Ipv4Addr]) {
        self.cut(&[address], others);
        self.cut(others, &[address]);
    }

    /// Ends all cuts, and opens all blocked ports.
    pub fn heal(&mut self) {
        (self.cuts, self.blocked_ports) = Default::default();
    }

    pub(super) fn is_cut(&self, from: IpAddr, to: IpAddr) -> bool {
        self.cuts.contains(&(from, to)) || self.absent.contains(&from) || self.absent.contains(&to)
    }

    /// Returns whether small packets pass in both directions between these ports of two hosts.
    pub fn is_open(&self, a: IpAddr, b: IpAddr, port: u16) -> bool {
        !self.is_cut(a, b) && !self.is_cut(b, a) && !self.filters((a, port).into(), (b, port).into(), 0)
    }

    /// Returns whether a packet is dropped for its ports or its size.
    pub(super) fn filters(&self, from: SocketAddr, to: SocketAddr, bytes: usize) -> bool {
        let drops = |host: IpAddr, other: IpAddr| {
            let is_blocked = |port| {
                self.blocked_ports.contains(&(host, port))
                    || self.blocked_pairs.contains(&(host, other, port))
            };
            is_blocked(from.port())
                || is_blocked(to.port())
                || bytes > SMALL_BYTES_MAX && self.narrow.contains(&host)
        };
        !is_local(from.ip(), to.ip()) && (drops(from.ip(), to.ip()) || drops(to.ip(), from.ip()))
    }

    /// Returns the milliseconds that the next packet takes, or `None` if it is lost.
    pub(super) fn send(&self, from: IpAddr, to: IpAddr) -> Option<u64> {
        let is_local = is_local(from, to);
        match self.poor.iter().find(|(address, _)| !is_local && [from, to].contains(address)) {
            _ if self.is_cut(from, to) => None,
            Some((_, quality)) if fastrand::u8(..100) < quality.loss_percent => None,
            Some((_, quality)) => Some(fastrand::u64(..=quality.delay_millis_max)),
            None => Some(0),
        }
    }
}
