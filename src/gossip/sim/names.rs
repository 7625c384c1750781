//! Tests of agents that may not join: those of another datacenter, or with the node ID or name of a member.

use std::{net::SocketAddr, time::Duration};

use uuid::Uuid;

use super::Sim;
use crate::{DATACENTER_ID, Kind, PoolEvent, Settings, Status, Timing};

/// Starts an agent that joins through `seed`, and returns the outcome.
fn join_outcome(sim: &mut Sim, seed: usize, change: impl FnOnce(&mut Settings)) -> Result<usize, String> {
    let at = sim.add();
    let mut settings = sim.settings(at);
    change(&mut settings);
    sim.kill(at);
    sim.nodes[at].pool_events.clear();
    sim.start_with(at, settings);
    let outcome = sim.join_for(at, seed, Duration::from_secs(2));
    sim.kill(at);
    outcome
}

#[test]
fn rejected_agent_gets_the_reason() {
    let mut sim = Sim::pool(5, 41, Timing::lan());
    let text = join_outcome(&mut sim, 0, |it| it.datacenter = "dc2".into());
    assert_eq!(text, Err("Member 'node-5' part of wrong datacenter 'dc2'".into()));

    // The node ID may belong to any member, not only to the contacted one.
    let id = Uuid::from_u128(4);
    let text = join_outcome(&mut sim, 0, |it| it.id = id);
    assert_eq!(text, Err(format!("Member 'node-6' has conflicting node ID '{id}' with member 'node-3'")));
    let id = Uuid::from_u128(1);
    let text = join_outcome(&mut sim, 0, |it| it.id = id);
    assert_eq!(text, Err(format!("Member 'node-7' has conflicting node ID '{id}' with this agent's ID")));

    let text = join_outcome(&mut sim, 0, |it| it.name = "Node-3".into());
    let expected = "Conflicting address for Node-3. Mine: 10.0.0.3:8301 Theirs: 10.0.0.8:8301 Old state: 0";
    assert_eq!(text, Err(expected.into()));

    sim.run(Duration::from_secs(30));
    for at in 0..5 {
        assert_eq!(sim.members(at).len(), 5, "all joins were rejected");
    }
    // Node IDs of members that left can be used again.
    sim.with(3, |machine, now| machine.leave(now));
    sim.run(Duration::from_secs(5));
    sim.kill(3);
    assert_eq!(join_outcome(&mut sim, 0, |it| it.id = Uuid::from_u128(4)), Ok(5));
}

/// Starts a server of a datacenter in the pool of all datacenters. Returns the outcome of its join through `seed`.
fn add_wan_server(
    sim: &mut Sim,
    datacenter: &str,
    id: &str,
    role: &str,
    seed: usize,
) -> Result<usize, String> {
    let at = sim.add_at(
        format!("{}.{datacenter}", sim.nodes.len()),
        ([10, 0, 2, sim.nodes.len() as u8], 8302).into(),
    );
    start_wan_server(sim, at, datacenter, id, role);
    sim.join_for(at, seed, Duration::from_secs(2))
}

fn start_wan_server(sim: &mut Sim, at: usize, datacenter: &str, id: &str, role: &str) {
    let mut settings = sim.settings(at);
    (settings.kind, settings.datacenter) = (Kind::Wan, datacenter.into());
    settings.tags = [("role".into(), role.into())].into();
    if !id.is_empty() {
        settings.tags.insert(DATACENTER_ID.into(), id.into());
    }
    sim.kill(at);
    sim.nodes[at].pool_events.clear();
    sim.start_with(at, settings);
}

#[test]
fn restarted_server_accepts_another_id_of_a_datacenter_only_after_a_wait() {
    let mut sim = Sim::new(46, Timing::wan());
    let _itself = add_wan_server(&mut sim, "north", "1", "consul", 0);
    assert_eq!(add_wan_server(&mut sim, "south", "2", "consul", 0), Ok(2));
    sim.kill(1);
    start_wan_server(&mut sim, 0, "north", "1", "consul");
    let text = add_wan_server(&mut sim, "south", "3", "consul", 0).expect_err("south had another ID");
    assert!(text.contains("looks for the servers with the ID 2"), "{text}");
    assert_eq!(add_wan_server(&mut sim, "west", "4", "consul", 0), Ok(2));
    sim.run(Duration::from_secs(8));
    assert_eq!(add_wan_server(&mut sim, "south", "3", "consul", 0), Ok(3));
}

#[test]
fn pool_of_all_datacenters_accepts_only_servers_of_different_datacenters() {
    let mut sim = Sim::new(45, Timing::wan());
    let add = |sim: &mut Sim, datacenter, id, role, seed| add_wan_server(sim, datacenter, id, role, seed);
    // The first server joins itself.
    let _itself = add(&mut sim, "north", "1", "consul", 0);
    assert_eq!(add(&mut sim, "north", "1", "consul", 0), Ok(2));
    assert_eq!(add(&mut sim, "south", "2", "consul", 1), Ok(3));
    let text = add(&mut sim, "west", "3", "node", 1);
    assert_eq!(text, Err("Member '3.west' is not a server".into()));
    let text = add(&mut sim, "west", "", "consul", 1).expect_err("the datacenter has no ID");
    assert!(text.starts_with("4.west does not belong to a datacenter yet"), "{text}");
    // Another datacenter has the name of an existing one. Both datacenters are named.
    let text = add(&mut sim, "south", "4", "consul", 0).expect_err("there are two datacenters named south");
    let expected = "Members '5.south' (10.0.2.5:8302) and '2.south' (10.0.2.2:8302) belong to two datacenters with the name 'south' and the IDs 4 and 2";
    assert!(text.starts_with(expected), "{text}");
    // A member of the pool contacts the other datacenter, and notices the conflict itself.
    let other = sim.nodes.len() - 1;
    sim.nodes[0].pool_events.clear();
    sim.join(0, other);
    sim.run(Duration::from_secs(60));
    let finished = |event: &PoolEvent| matches!(event, PoolEvent::JoinFinished { outcome: Err(text), .. } if text.contains("two datacenters"));
    assert!(sim.nodes[0].pool_events.iter().any(|(_, event)| finished(event)));
    for at in 0..3 {
        assert_eq!(sim.members(at).len(), 3, "the rejected agents are not in the pool");
    }
    assert_eq!(sim.members(other).len(), 1);
}

#[test]
fn join_reports_refused_connections_and_timeouts() {
    let mut sim = Sim::pool(3, 42, Timing::lan());
    sim.kill(1);
    assert_eq!(
        join_outcome(&mut sim, 1, |_| ()),
        Err("dial tcp 10.0.0.1:8301: connect: connection refused".into())
    );
    sim.lose_host(2);
    let at = sim.add();
    sim.join(at, 2);
    sim.run(Duration::from_secs(11));
    let reported = sim.nodes[at].pool_events.last().map(|(_, it)| it.clone());
    let outcome = Err("dial tcp 10.0.0.2:8301: i/o timeout".into());
    assert_eq!(reported, Some(PoolEvent::JoinFinished { id: at as u64, outcome }));
}

#[test]
fn failed_member_can_return_with_another_address() {
    let mut sim = Sim::pool(10, 43, Timing::lan());
    sim.lose_host(3);
    sim.run(Duration::from_secs(20));
    let moved: SocketAddr = "10.9.9.9:8301".parse().unwrap();
    let at = sim.add_at("node-3".into(), moved);
    let mut settings = sim.settings(at);
    settings.id = Uuid::from_u128(4);
    settings.generation += 1_000_000;
    sim.kill(at);
    sim.start_with(at, settings);
    sim.watch(move |members| {
        members.get("node-3").is_some_and(|it| it.status == Status::Alive && it.address == moved)
    });
    sim.join(at, 0);
    assert_eq!(sim.run_until_met(Duration::from_secs(5)), 10);
}

/// During a partition, each half accepted an agent with the same name. With foca alone, they would declare
/// each other dead forever.
#[test]
fn newer_of_two_agents_with_the_same_name_stops() {
    let mut sim = Sim::pool(10, 44, Timing::lan());
    sim.net.blocked = Box::new(|from, to| (from % 2) != (to % 2));
    sim.run(Duration::from_secs(30));
    let older = sim.add_at("twin".into(), "10.0.1.10:8301".parse().unwrap());
    let younger = sim.add_at("twin".into(), "10.0.1.11:8301".parse().unwrap());
    for (at, generation) in [(older, 1_700_000_000_000), (younger, 1_700_000_100_000)] {
        let mut settings = sim.settings(at);
        settings.generation = generation;
        settings.id = Uuid::from_u128(99);
        sim.kill(at);
        sim.start_with(at, settings);
        sim.join(at, at % 2);
    }
    sim.run(Duration::from_secs(5));
    sim.net.blocked = Box::new(|_, _| false);
    sim.run(Duration::from_secs(60));
    let stopped = |at: usize| {
        sim.nodes[at].pool_events.iter().find_map(|(_, it)| match it {
            PoolEvent::Conflict(text) => Some(text.clone()),
            _ => None,
        })
    };
    let text = "Conflicting address for twin. Mine: 10.0.1.11:8301 Theirs: 10.0.1.10:8301 Old state: 0";
    assert_eq!((stopped(older), stopped(younger)), (None, Some(text.into())));
    for at in (0..10).chain([older]) {
        let twin = &sim.members(at)["twin"];
        let address = sim.nodes[older].address;
        assert_eq!((twin.status, twin.address), (Status::Alive, address), "seen by {at}");
    }
    let renewed = sim.nodes[older].machine.as_ref().unwrap().counters().renewed.get();
    assert!(renewed <= 10, "the generation was renewed {renewed} times");
}

#[test]
fn number_of_members_is_limited() {
    let mut sim = Sim::pool(5, 45, Timing::lan());
    for at in 0..5 {
        let mut settings = sim.settings(at);
        settings.members_max = 6;
        sim.kill(at);
        sim.start_with(at, settings);
    }
    sim.introduce_all();
    assert_eq!(join_outcome(&mut sim, 0, |_| ()), Ok(6));
    sim.run(Duration::from_secs(15));
    let text = join_outcome(&mut sim, 0, |_| ());
    assert_eq!(text, Err("the pool has reached its limit of 6 members".into()));
    assert!((0..5).all(|at| sim.members(at).len() == 6));
}

/// A host was cloned with its data. Both agents join at the same time, through members that do not know the
/// other one yet.
#[test]
fn newer_of_two_agents_with_the_same_node_id_stops() {
    for apart in [0, 5, 20] {
        let mut sim = Sim::pool(10, 94, Timing::lan());
        let mut clones = Vec::new();
        for age in [0, 1] {
            let at = sim.add();
            let mut settings = sim.settings(at);
            settings.id = uuid::Uuid::from_u128(77);
            settings.generation += age;
            sim.kill(at);
            sim.start_with(at, settings);
            clones.push(at);
        }
        sim.join(clones[0], 0);
        sim.run(Duration::from_millis(apart));
        sim.join(clones[1], 1);
        sim.run(Duration::from_secs(60));
        // The agent either stops or was not accepted.
        let has_stopped = |it: &PoolEvent| {
            matches!(it, PoolEvent::Conflict(_) | PoolEvent::JoinFinished { outcome: Err(_), .. })
        };
        let stopped = |at: &usize| sim.nodes[*at].pool_events.iter().any(|(_, it)| has_stopped(it));
        assert_eq!(clones.iter().map(stopped).collect::<Vec<_>>(), [false, true], "{apart} ms");
        let root = sim.nodes[0].machine.as_ref().unwrap().digest();
        for at in 0..11 {
            let members = sim.members(at);
            assert_eq!(members["node-10"].status, Status::Alive, "{apart} ms: {at}");
            assert!(members.get("node-11").is_none_or(|it| it.status == Status::Failed), "{apart} ms: {at}");
            assert_eq!(sim.nodes[at].machine.as_ref().unwrap().digest(), root, "{apart} ms: {at}");
        }
    }
}
