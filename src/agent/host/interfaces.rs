//! Reads the addresses and networks of this host's interfaces. Hosts in these networks may use DNS recursion. The
//! interfaces can change while the agent runs.

use std::{net::IpAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;

use lictor_catalog::Network;
use lictor_config::{ip_of, network_of};
use lictor_dns::{Settings, is_private};
use lictor_io::{clock::next_round, host, net::DUMMY_ADDRESS};

const READ_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the networks of all interfaces. If they cannot be read, there are none.
pub fn networks() -> Vec<Network> {
    let interfaces = host::interfaces().into_iter();
    let networks = interfaces.filter_map(|interface| {
        let network = network_of(&interface)?;
        Network::try_from((network.network(), network.prefix_len())).ok()
    });
    networks.collect()
}

/// Writes the networks and the addresses of this host into the settings.
pub(crate) fn add_to(settings: &mut Settings) {
    settings.recursion.set_interfaces(&networks());
    let own = host::interfaces().into_iter().filter_map(|interface| network_of(&interface));
    settings.host.addresses = own.map(|network| (network.addr(), network.prefix_len())).collect();
}

/// Returns a public address at which a listener can be reached. `bind` is its configured address.
pub fn public_address(bind: IpAddr) -> Option<IpAddr> {
    if !bind.is_unspecified() {
        return Some(bind).filter(|ip| is_public(*ip));
    }
    let interfaces = host::interfaces().into_iter();
    let mut addresses = interfaces.filter_map(|interface| ip_of(interface.address?));
    addresses.find(|ip| is_public(*ip))
}

fn is_public(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    !(is_private(ip) || ip.is_loopback() || ip.is_unspecified() || ip == DUMMY_ADDRESS)
}

/// Updates the DNS settings when the interfaces have changed.
pub async fn watch(settings: Arc<ArcSwap<Settings>>) {
    loop {
        next_round(READ_INTERVAL).await;
        let current = settings.load_full();
        if !current.recursion.is_on() && current.host.asked_port.or(current.host.port).is_none() {
            continue;
        }
        let with_networks = |settings: &Settings| {
            let mut settings = settings.clone();
            add_to(&mut settings);
            settings
        };
        if with_networks(&current) != *current {
            settings.rcu(|settings| with_networks(settings));
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_public_addresses_are_reported() {
        for (address, is_public) in [
            ("8.8.8.8", true),
            ("100.128.0.1", true),
            ("2a00::1", true),
            ("10.1.2.3", false),
            ("100.64.0.1", false),
            ("127.0.0.1", false),
            ("::1", false),
            ("fd00::1", false),
            ("fe80::1", false),
        ] {
            let address = address.parse().unwrap();
            assert_eq!(super::public_address(address), is_public.then_some(address), "{address}");
        }
    }

    #[test]
    fn loopback_network_is_found() {
        assert!(super::networks().contains(&"127.0.0.0/8".parse().unwrap()));
    }
}
