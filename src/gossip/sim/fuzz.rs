//! Fuzz tests: random and damaged packets must be counted, and must change nothing.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::Sim;
use crate::{
    Effect, Members, Timing,
    identity::GENERATION_MAX,
    wire::{
        item::Record,
        packet::{Body, Packet},
        stream::{self, Request, Row, State},
    },
};

/// Returns the packets and stream requests that the other nodes send to the first one in the next seconds.
fn sent_messages(sim: &mut Sim) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let (mut packets, mut requests) = (Vec::new(), Vec::new());
    let to = sim.nodes[0].address;
    for at in 1..sim.nodes.len() {
        let mut machine = sim.nodes[at].machine.take().expect("the process runs");
        machine.fire("some".into(), vec![1; 100], sim.now).unwrap();
        machine.join(1, to, sim.now);
        let mut now = sim.now;
        for _ in 0..400 {
            now += Duration::from_millis(50);
            machine.tick(now);
            for effect in machine.effects() {
                match effect {
                    Effect::Send { to: address, bytes } if address == to => packets.push(bytes),
                    Effect::Request { to: address, bytes, .. } if address == to => requests.push(bytes),
                    _ => {}
                }
            }
        }
    }
    (packets, requests)
}

#[test]
fn invalid_packets_change_nothing() {
    let mut sim = Sim::pool(8, 71, Timing::lan());
    let (packets, requests) = sent_messages(&mut sim);
    assert!(packets.len() > 20 && requests.len() > 7);
    let mut random = SmallRng::seed_from_u64(72);
    let now = sim.now;
    let machine = sim.nodes[0].machine.as_mut().unwrap();
    let from = "10.0.0.9:8301".parse().unwrap();
    let state =
        |machine: &crate::Machine| -> (Members, u64) { (machine.members().clone(), machine.digest()) };
    let before = state(machine);
    let count_invalid = |machine: &crate::Machine| {
        let counters = machine.counters();
        counters.malformed.get() + counters.unknown_version.get() + counters.misaddressed.get()
    };
    let inputs = std::cell::Cell::new(0);
    let send = |machine: &mut crate::Machine, bytes: &[u8]| {
        machine.on_packet(from, bytes, now);
        assert_eq!(machine.on_request(from, bytes, now), None);
        inputs.set(inputs.get() + 2);
    };
    for bytes in packets.iter().take(60) {
        for blocked in 0..bytes.len() {
            send(machine, &bytes[..blocked]);
        }
        let mut longer = bytes.clone();
        longer.push(0);
        send(machine, &longer);
        let mut future = bytes.clone();
        future[0] = 2;
        send(machine, &future);
    }
    for bytes in &requests {
        for _ in 0..200 {
            let blocked = random.random_range(0..bytes.len());
            assert_eq!(machine.on_request(from, &bytes[..blocked], now), None);
            inputs.set(inputs.get() + 1);
        }
    }
    for _ in 0..20_000 {
        let length = random.random_range(0..1500);
        let bytes: Vec<u8> = (0..length).map(|_| random.random()).collect();
        send(machine, &bytes);
    }
    assert_eq!(count_invalid(machine), inputs.get(), "all of them are counted");
    assert!(state(machine) == before);
    assert!(machine.effects().next().is_none(), "invalid packets have no effects");
}

/// Packets with some changed bytes may be valid, but must not stop a member. With encryption, such packets
/// are rejected earlier.
#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn damaged_packets_do_not_stop_a_member() {
    let mut sim = Sim::pool(8, 73, Timing::lan());
    let (packets, requests) = sent_messages(&mut sim);
    let mut random = SmallRng::seed_from_u64(74);
    let mut now = sim.now;
    let machine = sim.nodes[0].machine.as_mut().unwrap();
    let from = "10.0.0.9:8301".parse().unwrap();
    for round in 0..20_000 {
        let all = if round % 4 == 0 { &requests } else { &packets };
        let mut bytes = all[random.random_range(0..all.len())].clone();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(0..bytes.len());
            bytes[at] = random.random();
        }
        if round % 4 == 0 {
            machine.on_request(from, &bytes, now);
        } else {
            machine.on_packet(from, &bytes, now);
        }
        now += Duration::from_millis(3);
        machine.tick(now);
        machine.effects().for_each(drop);
    }
    assert!(machine.members().len() <= 20_000);
    machine.fire("still".into(), vec![], now).unwrap();
}

/// Members must not store or forward a generation that is out of range.
#[test]
fn generation_out_of_range_is_rejected() {
    let mut sim = Sim::pool(5, 93, Timing::lan());
    let from = sim.nodes[1].machine.as_ref().unwrap().own_entry().id;
    let mut own = sim.nodes[0].machine.as_ref().unwrap().own_entry().id;
    let before = own.generation;
    let down = |generation| Packet::to_any(Body::Down { from, key: own.key, generation }).encode();
    let packets = [down(u64::MAX), down(GENERATION_MAX + 1)];
    own.generation = GENERATION_MAX + 5;
    let tags = crate::Tags::from([("dc".into(), "dc1".into())]).into();
    let record = Record { version: 1, name: "node-0".into(), tags };
    let rows = vec![Row { id: own, state: State::Alive, age_secs: 0, record: Some(record) }];
    let push = stream::encode(&Request::Push { clock: 1, rows });
    for at in [0, 2] {
        sim.with(at, |machine, now| {
            packets.iter().for_each(|packet| machine.on_packet(from.address, packet, now))
        });
        sim.with(at, |machine, now| assert_eq!(machine.on_request(from.address, &push, now), None));
        let malformed = sim.nodes[at].machine.as_ref().unwrap().counters().malformed.get();
        assert_eq!(malformed, 3);
    }
    sim.run(Duration::from_secs(30));
    assert!((0..5).all(|at| sim.members(at)["node-0"].generation == before));
}
