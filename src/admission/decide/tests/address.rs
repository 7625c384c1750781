//! Tests of the address that an invited agent chooses.

use std::time::Duration;

use crate::decide::address::{Choice, Network};
use lictor_io::net::{InterfaceKind, OwnAddress};

/// Reads a list such as `eth0=10.0.0.1 eth1=10.1.0.1`.
fn own(list: &str) -> Vec<OwnAddress> {
    let pairs = list.split_whitespace().map(|word| word.split_once('=').unwrap());
    pairs.map(|(interface, ip)| OwnAddress { interface: interface.into(), ip: ip.parse().unwrap() }).collect()
}

fn shown(choice: Option<Choice>) -> String {
    choice.map(|Choice { ip, interface, .. }| format!("{interface}={ip}")).unwrap_or_default()
}

#[test]
fn first_address_is_the_one_that_reaches_the_others() {
    let sources = |list: &str| list.split_whitespace().map(|ip| ip.parse().unwrap()).collect();
    let kinds = [
        ("eth0", InterfaceKind::Hardware),
        ("eth1", InterfaceKind::Hardware),
        ("docker0", InterfaceKind::LocalBridge),
    ];
    for (addresses, to_servers, to_internet, expected) in [
        ("eth0=8.8.4.4 flannel.1=10.244.0.0", None, "8.8.4.4", ""),
        ("eth0=8.8.4.4 flannel.1=10.244.0.0", None, "", ""),
        ("eth0=8.8.4.4 tailscale0=100.64.0.1", None, "8.8.4.4", ""),
        ("eth0=8.8.4.4 tailscale0=100.127.255.1", None, "8.8.4.4", ""),
        ("eth0=8.8.4.4 tun0=100.128.0.1", None, "8.8.4.4", "eth0=8.8.4.4"),
        ("eth0=100.64.0.1 wg0=10.0.0.1", None, "100.64.0.1", "eth0=100.64.0.1"),
        ("eth0=8.8.4.4 eth1=10.0.0.1 flannel.1=10.244.0.0", None, "8.8.4.4", "eth1=10.0.0.1"),
        ("eth0=10.0.0.1 flannel.1=10.244.0.0", None, "", "eth0=10.0.0.1"),
        ("host0=10.0.0.1 host0=fd00::1", None, "", "host0=10.0.0.1"),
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
            kinds: kinds.map(|(name, kind)| (name.into(), kind)).into(),
        };
        assert_eq!(shown(network.choose()), expected, "{addresses}");
    }
}

#[test]
fn address_changes_only_if_it_has_gone_or_its_own_interface_is_back() {
    let choice = Choice::new("10.0.0.1".parse().unwrap(), "eth0");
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

#[test]
fn private_address_is_never_replaced_by_a_public_one() {
    for (lost, addresses, expected) in [
        ("wg0=10.0.0.1", "eth0=8.8.4.4", ""),
        ("tailscale0=100.64.0.1", "eth0=8.8.4.4", ""),
        ("eth0=10.0.0.1", "eth0=8.8.4.4", ""),
        ("eth0=fd00::1", "eth0=2600::1", ""),
        ("wg0=10.0.0.1", "eth0=10.1.0.1", "wg0=10.1.0.1"),
        ("eth0=8.8.4.4", "eth0=8.8.8.8", "eth0=8.8.8.8"),
        ("eth0=8.8.4.4", "eth1=10.1.0.1", "eth0=10.1.0.1"),
    ] {
        let former = own(lost).remove(0);
        let choice = Choice::new(former.ip, &former.interface);
        let own = own(addresses);
        let network = Network { to_servers: Some(vec![own[0].ip]), own, ..Network::default() };
        let next = choice.renewed(&network.own).or_else(|| choice.substitute(&network, Duration::MAX));
        assert_eq!(shown(next), expected, "{lost}, then {addresses}");
    }
}

/// A step has the last numbers of the addresses of `eth0`, how many seconds they have lasted, and the expected choice. The
/// agent starts at 1, and the route to the servers uses the first address.
#[test]
fn floating_address_does_not_replace_the_own_one_for_good() {
    let address = |number: char| format!("eth0=10.0.0.{number}");
    for (title, steps) in [
        ("gap of DHCP", "19 0 1; 9 0 -; 9 299 -; 91 0 1"),
        ("long gap", "19 0 1; 9 300 9; 9 0 9; 91 0 1; 9 0 -"),
        ("new lease", "19 0 1; 92 0 2; 9 0 -; 92 0 2"),
        ("new lease after a long gap", "19 0 1; 9 300 9; 92 0 2; 92 0 2"),
        ("floating address arrives in the gap", "1 0 1; 9 0 9; 91 0 1; 9 0 -"),
        ("the same after several leases", "2 0 2; 3 0 3; 4 0 4; 5 0 5; 6 0 6; 9 0 9; 96 0 6"),
    ] {
        let mut choice: Choice = serde_json::from_str(r#"{"ip": "10.0.0.1", "interface": "eth0"}"#).unwrap();
        for step in steps.split("; ") {
            let [numbers, secs, expected] = Vec::from_iter(step.split(' '))[..] else { panic!("{step}") };
            let own = own(&Vec::from_iter(numbers.chars().map(address)).join(" "));
            let network = Network { to_servers: Some(vec![own[0].ip]), own, ..Network::default() };
            let lost_for = Duration::from_secs(secs.parse().unwrap());
            let next = choice.renewed(&network.own).or_else(|| choice.substitute(&network, lost_for));
            assert_eq!(
                shown(next.clone()),
                String::from_iter(expected.trim_matches('-').chars().map(address)),
                "{title}: {step}"
            );
            choice = serde_json::from_str(&serde_json::to_string(&next.unwrap_or(choice)).unwrap()).unwrap();
        }
    }
}
