//! Tests of two datacenters with the same name and different IDs.

use std::time::Duration;

use uuid::Uuid;

use super::Sim;
use crate::{DATACENTER_ID, Status, Timing};

fn join(sim: &mut Sim, from: usize, to: usize) -> Result<usize, String> {
    sim.nodes[from].pool_events.clear();
    sim.join_for(from, to, Duration::from_secs(2))
}

fn add(sim: &mut Sim, role: &str, id: Option<u128>) -> usize {
    let at = sim.add();
    set_role(sim, at, role, id);
    at
}

fn set_role(sim: &mut Sim, at: usize, role: &str, id: Option<u128>) {
    let tags = [("role".into(), role.into())].into();
    sim.with(at, |machine, now| machine.set_tags(tags, now)).unwrap();
    sim.with(at, |machine, now| machine.set_datacenter_id(id.map(Uuid::from_u128), now)).unwrap();
}

/// Starts a server and a client agent.
fn datacenter(sim: &mut Sim, id: u128) -> [usize; 2] {
    let [server, client] = ["consul", "node"].map(|role| add(sim, role, Some(id)));
    assert_eq!(join(sim, client, server), Ok(2));
    [server, client]
}

#[test]
fn no_agent_joins_another_datacenter_id_while_both_have_a_living_server() {
    let mut sim = Sim::new(7, Timing::lan());
    let (first, second) = (datacenter(&mut sim, 1), datacenter(&mut sim, 2));
    for (from, to) in first.into_iter().flat_map(|a| second.into_iter().flat_map(move |b| [(a, b), (b, a)])) {
        let text = join(&mut sim, from, to).unwrap_err();
        let ids = [1, 2].map(|id| Uuid::from_u128(id).to_string());
        assert!(text.contains("different catalogs") && ids.iter().all(|id| text.contains(id)), "{text}");
    }
    sim.run(Duration::from_secs(120));
    assert_eq!([0, 1, 2, 3].map(|at| sim.members(at).len()), [2; 4]);

    for (role, id, members) in [("consul", None, 3), ("node", None, 4), ("node", Some(2), 5)] {
        let new = add(&mut sim, role, id);
        assert_eq!(join(&mut sim, new, first[1]), Ok(members), "{role} knows no other server");
    }
}

#[test]
fn client_agents_and_servers_that_replace_theirs_join_each_other() {
    for is_client_joining in [true, false] {
        let mut sim = Sim::new(8, Timing::lan());
        let ([old, client], [new, _]) = (datacenter(&mut sim, 1), datacenter(&mut sim, 2));
        sim.lose_host(old);
        sim.run(Duration::from_secs(30));
        let (from, to) = if is_client_joining { (client, new) } else { (new, client) };
        assert_eq!(join(&mut sim, from, to), Ok(3));
        sim.time_until("one pool", 60, Sim::is_connected);
        let mut clients = sim.members(new).values().filter(|member| !member.is_server());
        assert!(clients.all(|member| member.tag(DATACENTER_ID).is_none()));
    }
}

/// Gives three servers empty disks and this datacenter ID. Returns what their only client agent lists for the former ones 8 s later.
fn former_servers_after_replacement(id: u128, seed: u64) -> Vec<Status> {
    let mut sim = Sim::new(seed, Timing::lan());
    let [first, client] = datacenter(&mut sim, 1);
    let servers = [first, add(&mut sim, "consul", Some(1)), add(&mut sim, "consul", Some(1))];
    servers[1..].iter().for_each(|server| sim.join(*server, first));
    sim.time_until("one pool", 60, Sim::is_connected);
    sim.run(Duration::from_secs(10));
    let generation = sim.members(client)["node-0"].generation;

    for server in servers {
        sim.kill(server);
        sim.nodes[server].saved_state = Default::default();
        sim.start(server);
        set_role(&mut sim, server, "consul", Some(id));
    }
    sim.run(Duration::from_secs(8));
    let servers = sim.members(client).values().filter(|member| member.is_server());
    servers.filter(|server| server.generation == generation).map(|server| server.status).collect()
}

#[test]
fn only_client_agent_soon_notices_that_other_servers_have_the_addresses_of_its_own() {
    assert!(!former_servers_after_replacement(2, 9).contains(&Status::Alive));
}

/// With about one seed in fifty, a suspicion of the usual length ends within that time.
#[test]
fn servers_that_return_with_the_same_datacenter_id_do_not_fail_sooner() {
    let has_failure = |seed: &u64| former_servers_after_replacement(1, *seed).contains(&Status::Failed);
    let seeds = Vec::from_iter((0..20).filter(has_failure));
    assert!(seeds.len() <= 1, "{seeds:?}");
}
