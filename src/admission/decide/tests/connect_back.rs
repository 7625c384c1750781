//! Tests of the addresses and ports to which a server connects for a new host.

use std::time::{Duration, Instant};

use super::{NOW, hosts, id, secret};
use crate::decide::connect_back::{OwnListeners, Refusal, TestRate, check};
use lictor_rpc::ConnectBack;

#[test]
fn server_connects_only_to_the_ports_of_lictor_for_a_new_host() {
    // The host, the minutes since its join, the address of the server, the target, and the result.
    for (host, minutes, own, address, ports, expected) in [
        ("ash", 0, "10.0.0.1", "10.0.0.2", &[8301][..], "Ok(())"),
        ("oak", 9, "10.0.0.1", "fd00::2", &[8300, 9301], "Ok(())"),
        ("ash", 11, "10.0.0.1", "10.0.0.2", &[8301], "Err(NoNewHost)"),
        ("elm", 0, "10.0.0.1", "10.0.0.2", &[8301], "Err(NoNewHost)"),
        ("stranger", 0, "10.0.0.1", "10.0.0.2", &[8301], "Err(NoNewHost)"),
        ("fir copies", 0, "10.0.0.1", "10.0.0.2", &[8301], "Err(NoNewHost)"),
        ("ash", 0, "10.0.0.1", "10.0.0.2", &[8301, 22], "Err(Ports)"),
        ("ash", 0, "10.0.0.1", "10.0.0.2", &[8301; 4], "Err(Ports)"),
        ("ash", 0, "127.0.0.1", "127.0.0.2", &[8301], "Ok(())"),
        ("ash", 0, "10.0.0.1", "127.0.0.2", &[8301], "Err(Address(127.0.0.2))"),
        ("ash", 0, "10.0.0.1", "::ffff:127.0.0.1", &[8301], "Err(Address(127.0.0.1))"),
        ("ash", 0, "10.0.0.1", "0.0.0.0", &[8301], "Err(Address(0.0.0.0))"),
        ("ash", 0, "10.0.0.1", "169.254.0.9", &[8301], "Err(Address(169.254.0.9))"),
        ("ash", 0, "10.0.0.1", "fe80::1", &[8301], "Err(Address(fe80::1))"),
        ("ash", 0, "10.0.0.1", "224.0.0.1", &[8301], "Err(Address(224.0.0.1))"),
    ] {
        let request = ConnectBack {
            token: secret(host),
            address: address.parse().unwrap(),
            ports: ports.into(),
            nonce: id("nonce"),
        };
        let own = OwnListeners { address: own.parse().unwrap(), ports: vec![9300, 9301] };
        let found = check(&hosts(), &request, &own, NOW + minutes * 60_000_000_000);
        assert_eq!(format!("{found:?}"), expected, "{host} asks for {address} {ports:?}");
    }
}

#[test]
fn server_tests_twenty_hosts_at_once_and_then_two_per_second() {
    let start = Instant::now();
    let mut rate = TestRate::default();
    for (secs, expected) in [(0, 20), (1, 2), (4, 6), (3600, 20)] {
        let now = start + Duration::from_secs(secs);
        let admitted = (0..5000).filter(|_| rate.admit(now).is_ok()).count();
        assert_eq!(admitted, expected, "after {secs} s");
        assert_eq!(rate.admit(now), Err(Refusal::Busy));
    }
}
