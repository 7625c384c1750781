//! Decides which address of its host an invited agent uses, unless its configuration has one.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use serde::{Deserialize, Serialize};

use lictor_io::net::{InterfaceKind, OwnAddress, is_private};

/// The address that an agent uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    pub ip: IpAddr,
    /// The interface of its first address. The agent returns to it, for example when a tunnel is up again.
    pub interface: String,
    /// The other addresses of that interface. They may be floating ones, so the agent takes one only after a long wait.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub beside: Vec<IpAddr>,
    /// The addresses that the agent has lost, the oldest first. It returns to one that is back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<IpAddr>,
}

/// The addresses and the routes of a host.
#[derive(Default)]
pub struct Network {
    pub own: Vec<OwnAddress>,
    /// The source addresses of the routes to the servers. `None` if no server is known.
    pub to_servers: Option<Vec<IpAddr>>,
    /// The source addresses of the default routes.
    pub to_internet: Vec<IpAddr>,
    /// The kind of each interface, by its name.
    pub kinds: BTreeMap<String, InterfaceKind>,
}

/// Time for which an agent waits for an address of its interface. After that, it takes one of another interface.
const INTERFACE_WAIT: Duration = Duration::from_secs(60);
/// Time for which an agent waits before it takes an address that its interface has had beside its own.
const SECOND_ADDRESS_WAIT: Duration = Duration::from_secs(300);
/// Number of lost addresses that an agent remembers.
const FORMER_MAX: usize = 4;
const LOOPBACK: &str = "lo";

impl Choice {
    pub fn new(ip: IpAddr, interface: &str) -> Choice {
        Choice { ip, interface: interface.into(), beside: Vec::new(), former: Vec::new() }
    }

    /// Returns the address to use now: a former one that is back, this one, or a new one of its interface. `None` if there
    /// is none of them.
    pub fn renewed(&self, own: &[OwnAddress]) -> Option<Choice> {
        if self.interface == LOOPBACK {
            return Some(self.clone());
        }
        let is_home = |address: &&OwnAddress| {
            address.interface == self.interface && address.ip.is_ipv4() == self.ip.is_ipv4()
        };
        let home = Vec::from_iter(own.iter().filter(is_home).map(|address| address.ip));
        let returned = self.former.iter().find(|ip| home.contains(ip));
        let mut others = [&self.ip].into_iter().chain(&home).filter(|ip| self.may_move_to(**ip));
        let Some(&ip) = returned.or_else(|| others.find(|ip| home.contains(ip) && !self.beside.contains(ip)))
        else {
            return own.iter().any(|address| address.ip == self.ip).then(|| self.clone());
        };
        Some(Choice {
            beside: home.iter().copied().filter(|other| *other != ip).collect(),
            ..self.moved_to(ip)
        })
    }

    /// Returns the address that reaches the servers, if [`Choice::renewed`] has found none for long enough.
    pub fn substitute(&self, network: &Network, lost_for: Duration) -> Option<Choice> {
        let ip = network.choose()?.ip;
        let wait = if self.beside.contains(&ip) { SECOND_ADDRESS_WAIT } else { INTERFACE_WAIT };
        (lost_for >= wait && self.may_move_to(ip)).then(|| self.moved_to(ip))
    }

    /// Returns whether the agent may move to an address by itself. A move from a private to a public one would expose its ports.
    fn may_move_to(&self, ip: IpAddr) -> bool {
        is_private(ip) || !is_private(self.ip)
    }

    fn moved_to(&self, ip: IpAddr) -> Choice {
        let lost = Some(self.ip).filter(|lost| !self.beside.contains(lost));
        let mut former =
            Vec::from_iter(self.former.iter().copied().chain(lost).take_while(|other| *other != ip));
        former.drain(..former.len().saturating_sub(FORMER_MAX));
        Choice { ip, former, ..self.clone() }
    }
}

impl Network {
    /// Returns the address that reaches the servers. The first server takes that of the default route. If that is
    /// public, it prefers the private one of a network card. `None` if no address fits, or several do.
    pub fn choose(&self) -> Option<Choice> {
        if let Some(sources) = &self.to_servers {
            return sources.iter().find_map(|source| self.stable(*source));
        }
        let is_private = |ip: IpAddr| ip.is_ipv4() && is_private(ip);
        let routed = self.to_internet.iter().find_map(|source| self.stable(*source));
        let kind = |address: &OwnAddress| self.kinds.get(&address.interface).copied().unwrap_or_default();
        let external = self.own.iter().filter(|address| kind(address) != InterfaceKind::LocalBridge);
        let mut private = external.clone().filter(|address| is_private(address.ip));
        let on_hardware = only(private.clone().filter(|address| kind(address) == InterfaceKind::Hardware));
        match routed {
            Some(choice) if is_private(choice.ip) || private.next().is_none() => Some(choice),
            // A private address of a tunnel may be the right one, or belong to a network of containers.
            Some(_) => on_hardware,
            None => on_hardware
                .or_else(|| only(external.clone().filter(|address| address.ip.is_ipv4())))
                .or_else(|| only(external)),
        }
    }

    /// Returns the address of the host that a route uses. IPv6 prefers a temporary one, which is replaced by another one
    /// of its network.
    fn stable(&self, source: IpAddr) -> Option<Choice> {
        let has_same_network = |address: &&OwnAddress| match (address.ip, source) {
            (IpAddr::V6(own), IpAddr::V6(source)) => own.segments()[..4] == source.segments()[..4],
            _ => false,
        };
        let exact = self.own.iter().find(|address| address.ip == source);
        let found = only(exact.or_else(|| self.own.iter().find(has_same_network)).into_iter());
        found.or_else(|| source.is_loopback().then(|| Choice::new(source, LOOPBACK)))
    }
}

fn only<'a>(mut addresses: impl Iterator<Item = &'a OwnAddress>) -> Option<Choice> {
    let OwnAddress { interface, ip } = addresses.next().filter(|_| addresses.next().is_none())?;
    Some(Choice::new(*ip, interface))
}
