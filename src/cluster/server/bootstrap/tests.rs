//! Tests of the creation of a datacenter, single cases and simulations from seeds.

mod sim;

use super::*;
use crate::time::clock::now;

fn id(number: u128) -> Uuid {
    Uuid::from_u128(number)
}

/// Servers from words such as `1:3`, a node ID and its `bootstrap_expect`. `-` after them marks a failed one,
/// and `r` a read replica.
fn servers(text: &str) -> ServerMembers {
    let parse = |word: &str| {
        let (number, expect) = word.trim_end_matches(['-', 'r']).split_once(':').unwrap();
        let server = ServerMember {
            name: format!("srv-{number}").into(),
            address: "10.0.0.1:8300".parse().unwrap(),
            status: if word.ends_with('-') { Status::Failed } else { Status::Alive },
            bootstrap_expect: expect.parse().unwrap(),
            is_read_replica: word.contains('r'),
        };
        (id(number.parse().unwrap()), server)
    };
    text.split(' ').map(parse).collect()
}

/// Runs server 1. Each other server answers whether it has data, or not at all. Returns the last actions.
fn first_actions(pool: &str, has_data: &[(u128, bool)]) -> Vec<Action> {
    let start = now();
    let mut machine = Bootstrap::new(id(1), 1, start);
    let mut actions = machine.next(Event::Members { servers: servers(pool), is_joining: false }, start);
    for (server, has_data) in has_data {
        let answer = Event::Described { server: id(*server), sent: start, has_data: *has_data };
        actions = machine.next(answer, start);
    }
    if actions.is_empty() {
        actions = machine.next(Event::Timer, start + FIRST_NOTICE);
        actions.retain(|action| matches!(action, Action::Notice(_)));
    }
    actions
}

fn describe(actions: &[Action]) -> String {
    let text = |action: &Action| match action {
        Action::Describe(server) => format!("describe {}", server.as_u128()),
        Action::AskToFollow { server, group } => {
            let group: Vec<String> = group.iter().map(|server| server.as_u128().to_string()).collect();
            format!("ask {} for {}", server.as_u128(), group.join(" "))
        }
        Action::Initialize(servers) => format!("initialize {}", servers.len()),
        Action::Notice(text) => text.strip_prefix("this server has no datacenter yet: ").unwrap().into(),
    };
    actions.iter().map(text).collect::<Vec<_>>().join(", ")
}

#[test]
fn first_server_asks_the_next_ones_if_none_has_data() {
    let empty = [(2, false), (3, false), (4, false)];
    let failed = "srv-4 has failed, but may have data: start it again, or run `lictor force-leave srv-4` if it is lost";
    type Case<'a> = (&'a str, &'a [(u128, bool)], &'a str);
    let cases: [Case; 23] = [
        ("1:1", &[], "initialize 1"),
        ("1:1 2:1", &[(2, false)], "initialize 1"),
        ("1:1 2:1", &[(2, true)], "srv-2 has data: waiting until its leader adds this server"),
        (
            "1:1 2:0r",
            &[(2, true)],
            "the read replica srv-2 has data: waiting until its leader adds this server; if all voters are lost, stop it and empty its data directory",
        ),
        ("1:3 2:3", &[(2, false)], "1 of 3 servers (bootstrap_expect) are missing; found: srv-1, srv-2"),
        ("1:3 2:3 3:3", &empty[..2], "ask 2 for 1 2 3, ask 3 for 1 2 3"),
        ("1:3 2:3 3:3 4:3", &empty, "ask 2 for 1 2 3, ask 3 for 1 2 3"),
        ("1:3 2:0 3:3", &empty[..2], "ask 2 for 1 2 3, ask 3 for 1 2 3"),
        ("1:0 2:3 3:3", &empty[..2], "waiting until srv-2 creates it"),
        (
            "1:0 2:0 3:0",
            &empty[..2],
            "no server has data or may create the datacenter: run `lictor join` with a running server, or for a new datacenter set bootstrap_expect",
        ),
        (
            "1:3 2:3 3:3",
            &[(2, false), (3, true)],
            "srv-3 has data: waiting until its leader adds this server",
        ),
        (
            "1:3 2:5 3:3",
            &empty[..2],
            "srv-1 has bootstrap_expect = 3, but srv-2 has 5: set the same value on all servers",
        ),
        ("1:3 2:3 3:3 4:3-", &empty, "ask 2 for 1 2 3, ask 3 for 1 2 3"),
        ("1:3 2:3 3:3 4:3-", &empty[..2], failed),
        ("1:2 2:2 3:2 4:2-", &empty, failed),
        ("1:1 4:1-", &[], failed),
        ("1:3 2:0r 3:3", &empty[..2], "1 of 3 servers (bootstrap_expect) are missing; found: srv-1, srv-3"),
        ("1:3 2:0r 3:3 4:0", &empty, "ask 3 for 1 3 4, ask 4 for 1 3 4"),
        ("1:3 2:3r 3:3 4:3", &empty, "ask 3 for 1 3 4, ask 4 for 1 3 4"),
        ("1:3r 2:3 3:3", &empty[..2], "waiting until srv-2 creates it"),
        ("1:3 2:3r 3:3", &empty[..2], "ask 3 for 1 3 2, ask 2 for 1 3 2"),
        ("1:3r 2:0r 3:0r", &empty[..2], "ask 2 for 1 2 3, ask 3 for 1 2 3"),
        ("1:1r", &[], "initialize 1"),
    ];
    for (pool, answers, expected) in cases {
        assert_eq!(describe(&first_actions(pool, answers)), expected, "{pool} {answers:?}");
    }
}

#[test]
fn server_with_old_answers_does_not_create_a_datacenter() {
    let start = now();
    let mut machine = Bootstrap::new(id(1), 1, start);
    let pool = || Event::Members { servers: servers("1:2 2:2"), is_joining: true };
    assert_eq!(describe(&machine.next(pool(), start)), "describe 2");
    machine.next(Event::Described { server: id(2), sent: start, has_data: false }, start);
    let later = start + ANSWER_AGE_MAX + INTERVAL;
    let joined = Event::Members { servers: servers("1:2 2:2"), is_joining: false };
    assert_eq!(
        describe(&machine.next(joined, later)),
        "describe 2, srv-2 does not answer at 10.0.0.1:8300, but may have data"
    );
}

#[test]
fn promise_lasts_until_the_first_server_gives_up() {
    let start = now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let mut machine = Bootstrap::new(id(3), 3, start);
    let pool = |text| Event::Members { servers: servers(text), is_joining: false };
    let described = |server, sent, has_data| Event::Described { server: id(server), sent, has_data };
    machine.next(pool("2:2 3:2 4:2"), start);
    assert!(!machine.promise(&[id(2), id(3)], start), "server 4 may have data");
    machine.next(described(4, start, false), start);
    assert!(
        !machine.promise(&[id(2), id(4)], start),
        "the group differs from the one that this server expects"
    );
    assert!(machine.promise(&[id(2), id(3)], at(1)));
    assert!(machine.accepts(id(2)) && !machine.accepts(id(4)));

    machine.next(described(2, at(1), false), at(2));
    machine.next(pool("1:2 2:2- 3:2 4:2"), at(99));
    machine.next(described(4, at(99), false), at(99));
    machine.next(described(1, at(99), false), at(99));
    assert!(
        !machine.promise(&[id(1), id(3)], at(99)),
        "server 2 may have created a datacenter before it failed"
    );

    machine.next(pool("1:2 2:2 3:2 4:2"), at(100));
    machine.next(described(2, at(100), true), at(100));
    assert!(!machine.accepts(id(4)));
    machine.next(described(2, at(101), false), at(101));
    machine.next(described(4, at(101), false), at(101));
    assert!(machine.accepts(id(4)) && machine.promise(&[id(1), id(2)], at(101)));
}
