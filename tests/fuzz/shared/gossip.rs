//! Fuzz target for the packets and streams of gossip.

use std::{
    net::SocketAddr,
    sync::LazyLock,
    time::{Duration, Instant},
};

use lictor_gossip::{Effect, Kind, Machine, SavedState, Settings, Timing, fuzz};

/// What two members send to the member 0 while they join it, gossip and leave.
static RECORDED: LazyLock<Recorded> = LazyLock::new(record);

#[derive(Default)]
struct Recorded {
    requests: Vec<Vec<u8>>,
    /// Packets, and replies to requests.
    others: Vec<Vec<u8>>,
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = [&RECORDED.requests[..], &RECORDED.others].concat();
    seeds.sort();
    seeds.dedup();
    seeds
}

/// Gives the input to a member of a pool as a packet, a request and a reply. A malformed message must be counted and
/// change nothing, and no message may make the member send a malformed one.
pub fn message(input: &[u8]) -> bool {
    fuzz::sealed(input);
    let mut now = start();
    let mut member = machine(0, now);
    for request in RECORDED.requests.iter().take(4) {
        member.on_request(address(1), request, now);
    }
    let mut is_valid = false;
    for is_packet in [true, false] {
        member.effects().for_each(drop);
        let (members, rejected) = (member.members().clone(), malformed(&member));
        let mut reply = None;
        match is_packet {
            true => member.on_packet(address(1), input, now),
            false => reply = member.on_request(address(1), input, now),
        }
        if (is_packet && fuzz::is_packet(input)) || (!is_packet && fuzz::is_request(input)) {
            is_valid = true;
        } else {
            assert_eq!(malformed(&member), rejected + 1);
            assert!(reply.is_none() && *member.members() == members && member.effects().next().is_none());
        }
    }
    member.join(1, address(2), now);
    for _ in 0..4 {
        for effect in member.effects().collect::<Vec<_>>() {
            match effect {
                Effect::Send { bytes, .. } => assert!(fuzz::is_packet(&bytes), "{bytes:02x?}"),
                Effect::Request { id, bytes, .. } => {
                    assert!(fuzz::is_request(&bytes), "{bytes:02x?}");
                    let rejected = malformed(&member);
                    member.on_reply(id, Ok(input.to_vec()), now);
                    is_valid |= malformed(&member) == rejected;
                }
                Effect::Emit(_) => {}
            }
        }
        now += Duration::from_millis(400);
        member.tick(now);
    }
    member.fire("still".into(), vec![], now).expect("the member still works");
    is_valid
}

fn record() -> Recorded {
    let (mut now, mut recorded) = (start(), Recorded::default());
    let mut machines = [0, 1, 2].map(|at| machine(at, now));
    for step in 0..200 {
        match step {
            0 => machines[1..].iter_mut().for_each(|machine| machine.join(1, address(0), now)),
            20 => drop(machines[1].fire("event".into(), vec![1; 20], now)),
            40 => drop(machines[2].query(1, "query".into(), vec![2; 20], now)),
            60 => drop(machines[1].set_tags([("role".into(), "consul".into())].into(), now)),
            80 => machines[0].join(1, address(2), now),
            100 => machines[2].leave(now),
            _ => {}
        }
        now += Duration::from_millis(50);
        for from in 0..machines.len() {
            machines[from].tick(now);
            for effect in machines[from].effects().collect::<Vec<_>>() {
                match effect {
                    Effect::Send { to, bytes } => {
                        machines[position(to)].on_packet(address(from), &bytes, now);
                        recorded.others.extend((position(to) == 0).then_some(bytes));
                    }
                    Effect::Request { id, to, bytes, .. } => {
                        let reply = machines[position(to)].on_request(address(from), &bytes, now);
                        recorded.requests.extend((position(to) == 0).then_some(bytes));
                        recorded.others.extend(reply.clone());
                        machines[from].on_reply(id, Ok(reply.unwrap_or_default()), now);
                    }
                    Effect::Emit(_) => {}
                }
            }
        }
    }
    assert!(recorded.requests.len() >= 2 && recorded.others.len() > 20, "the members talk to each other");
    recorded
}

fn machine(at: usize, now: Instant) -> Machine {
    let settings = Settings {
        kind: Kind::Lan,
        name: format!("node-{at}").into(),
        id: uuid::Uuid::from_u128(at as u128 + 1),
        datacenter: "dc1".into(),
        advertise: address(at),
        tags: [("role".into(), "node".into())].into(),
        timing: Timing::lan(),
        generation: 1_700_000_000_000,
        saved_state: SavedState::default(),
        members_max: 100,
        coordinates: true,
        event_bytes_max: 512,
    };
    Machine::new(settings, at as u64, now).expect("the name and tags are small enough")
}

fn malformed(machine: &Machine) -> u64 {
    machine.counters().malformed.get() + machine.counters().unknown_version.get()
}

/// Returns the address of a member. The machines have no sockets, so nothing is sent there.
fn address(at: usize) -> SocketAddr {
    ([192, 0, 2, 1], 8301 + at as u16).into()
}

fn position(address: SocketAddr) -> usize {
    usize::from(address.port() - 8301)
}

#[expect(clippy::disallowed_methods, reason = "simulated time needs a start value, which does not matter")]
fn start() -> Instant {
    Instant::now() + Duration::from_secs(1 << 20)
}
