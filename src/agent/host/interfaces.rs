//! Reads the addresses and networks of this host's interfaces. Hosts in these networks may use DNS recursion. The
//! interfaces can change while the agent runs.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;

use lictor_catalog::Network;
use lictor_config::network_of;
use lictor_dns::Settings;
use lictor_io::{driver::Driver, host, supervisor::Supervisor};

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

/// Updates the DNS settings when the interfaces have changed.
pub async fn watch(settings: Arc<ArcSwap<Settings>>, supervisor: Supervisor) {
    let driver = Driver::new(&supervisor, "reading the network interfaces").every(READ_INTERVAL);
    let round = async move || {
        let current = settings.load_full();
        if !current.recursion.is_on() && current.host.asked_port.or(current.host.port).is_none() {
            return;
        }
        let with_networks = |settings: &Settings| {
            let mut settings = settings.clone();
            add_to(&mut settings);
            settings
        };
        if with_networks(&current) != *current {
            settings.rcu(|settings| with_networks(settings));
        }
    };
    driver.run(round).await
}

#[cfg(test)]
mod tests {
    #[test]
    fn loopback_network_is_found() {
        assert!(super::networks().contains(&"127.0.0.0/8".parse().unwrap()));
    }
}
