//! Tests of the address that an invited agent chooses.

use crate::decide::address::{Choice, Network};
use lictor_io::net::OwnAddress;

/// Reads a list such as `eth0=10.0.0.1 eth1=10.1.0.1`.
fn own(list: &str) -> Vec<OwnAddress> {
    let pairs = list.split_whitespace().map(|word| word.split_once('=').unwrap());
    pairs.map(|(interface, ip)| OwnAddress { interface: interface.into(), ip: ip.parse().unwrap() }).collect()
}

fn shown(choice: Option<Choice>) -> String {
    choice.map(|Choice { ip, interface }| format!("{interface}={ip}")).unwrap_or_default()
}

#[test]
fn first_address_is_the_one_that_reaches_the_others() {
    let sources = |list: &str| list.split_whitespace().map(|ip| ip.parse().unwrap()).collect();
    for (addresses, to_servers, to_internet, expected) in [
        ("docker0=172.17.0.1 eth0=10.0.0.1", None, "", "eth0=10.0.0.1"),
        ("docker0=172.17.0.1 eth0=8.8.4.4", None, "8.8.4.4", "eth0=8.8.4.4"),
        ("docker0=172.17.0.1", None, "", ""),
        ("eth0=8.8.4.4 eth1=10.0.0.1", None, "8.8.4.4", "eth1=10.0.0.1"),
        ("eth0=10.0.0.1 eth1=10.1.0.1", None, "10.1.0.1", "eth1=10.1.0.1"),
        ("eth0=10.0.0.1 eth1=10.1.0.1", None, "", ""),
        ("docker0=172.17.0.1 eth0=fd00::1", None, "", "eth0=fd00::1"),
        ("eth0=10.0.0.1 wg0=100.64.0.1", Some("100.64.0.1"), "10.0.0.1", "wg0=100.64.0.1"),
        ("eth0=10.0.0.1", Some(""), "", ""),
        ("eth0=fd01::1 eth0=fd00::1", Some("fd00::abcd"), "", "eth0=fd00::1"),
        ("eth0=10.0.0.1", Some("127.0.0.1"), "", "lo=127.0.0.1"),
    ] {
        let network = Network {
            own: own(addresses),
            to_servers: to_servers.map(sources),
            to_internet: sources(to_internet),
        };
        assert_eq!(shown(network.choose()), expected, "{addresses}");
    }
}

#[test]
fn address_changes_only_if_it_has_gone_or_its_own_interface_is_back() {
    let choice = Choice { ip: "10.0.0.1".parse().unwrap(), interface: "eth0".into() };
    for (addresses, expected) in [
        ("eth0=10.0.0.2 eth0=10.0.0.1", "eth0=10.0.0.1"),
        ("eth1=10.1.0.1 eth0=fd00::1 eth0=10.0.0.2", "eth0=10.0.0.2"),
        ("eth1=10.1.0.1 eth0=fd00::1", ""),
        ("ens3=10.0.0.1", "eth0=10.0.0.1"),
        ("ens3=10.0.0.1 eth0=10.2.0.1", "eth0=10.2.0.1"),
    ] {
        assert_eq!(shown(choice.renewed(&own(addresses))), expected, "{addresses}");
    }
}
