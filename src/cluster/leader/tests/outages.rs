//! Tests of how soon dead hosts are critical in the catalog. The leader gets its members from a simulated gossip pool.

use std::collections::BTreeSet;

use super::*;
use crate::leader::{member_reconciler::MemberReconciler, reconcile::is_healthy};
use lictor_catalog::Key;
use lictor_gossip::{PoolEvent, Timing, sim::Sim};

const SERVERS: usize = 3;
const SEEDS: std::ops::Range<u64> = 0..6;

/// A datacenter whose first member is the leader.
struct Datacenter {
    sim: Sim,
    catalog: Catalog,
    reconciler: MemberReconciler,
    /// The members that are being pinged.
    pinged: Option<Vec<Key>>,
}

impl Datacenter {
    fn new(hosts: usize, seed: u64) -> Datacenter {
        let mut sim = Sim::pool(hosts, seed, Timing::lan());
        (0..SERVERS).for_each(|at| make_server(&mut sim, at));
        sim.run(Duration::from_secs(2));
        let own = Member::from(&*sim.members(0)["node-0"]);
        let suspicion = Suspicion { multiplier: 4, probe_interval: Duration::from_secs(1) };
        let reconciler = MemberReconciler::new(own, MassFailure::default(), suspicion, seed);
        let mut datacenter = Datacenter { sim, catalog: Catalog::default(), reconciler, pinged: None };
        datacenter.elect();
        datacenter.time_until_healthy(hosts, 1);
        datacenter
    }

    fn elect(&mut self) {
        self.reconciler.reset();
        self.pinged = None;
        self.reconciler.take_over(self.sim.members(0), &self.catalog, self.sim.now);
        self.reconciler.recheck_all(&self.catalog, self.sim.now);
    }

    /// Runs gossip and the leader for a tenth of a second.
    fn step(&mut self) {
        self.sim.run(Duration::from_millis(100));
        let now = self.sim.now;
        self.reconciler.follow(self.sim.members(0), &self.catalog, now);
        let outcomes = self.sim.nodes[0].pool_events.iter().filter_map(|(_, event)| match event {
            PoolEvent::PingFinished { id, outcome } => Some((*id as usize, *outcome)),
            _ => None,
        });
        if let Some(pinged) = self.pinged.take_if(|pinged| outcomes.clone().count() == pinged.len()) {
            self.reconciler
                .pinged(&outcomes.map(|(id, outcome)| (pinged[id].clone(), outcome)).collect(), now);
        }
        if let Some(pinged) = self.reconciler.judge(&self.catalog, now) {
            self.sim.nodes[0].pool_events.clear();
            for (id, key) in pinged.iter().enumerate() {
                self.sim.with(0, |machine, now| machine.ping(id as u64, key, now));
            }
            self.pinged = Some(pinged);
        }
        for (_, command) in self.reconciler.next_commands(&self.catalog, now, 128) {
            self.catalog.apply(command).0.unwrap();
        }
    }

    fn healthy(&self) -> BTreeSet<usize> {
        let is_healthy =
            |at: &usize| self.catalog.node(&format!("node-{at}")).is_some_and(|it| is_healthy(it));
        (0..self.sim.nodes.len()).filter(is_healthy).collect()
    }

    /// Runs until exactly the first `count` hosts are healthy, and returns how long that took. None of them may become
    /// critical, and no other one may become healthy.
    fn time_until_healthy(&mut self, count: usize, limit_secs: u64) -> Duration {
        let begun = self.sim.now;
        while !self.healthy().into_iter().eq(0..count) {
            assert!(self.sim.now < begun + Duration::from_secs(limit_secs), "healthy: {:?}", self.healthy());
            let before = self.healthy();
            self.step();
            assert!(self.healthy().difference(&before).all(|at| *at < count), "a dead host is back");
            assert!(before.difference(&self.healthy()).all(|at| *at >= count), "a living host is critical");
        }
        self.sim.now - begun
    }
}

fn make_server(sim: &mut Sim, at: usize) {
    let tags = [("role".into(), "consul".into()), ("port".into(), "8300".into())];
    sim.with(at, |machine, now| machine.set_tags(tags.into(), now)).unwrap();
}

#[test]
fn hosts_that_are_switched_off_together_are_critical_within_30_seconds() {
    for (hosts, left) in [(22, 11), (22, 6), (4, 3), (5, 3), (6, 3), (6, 2), (12, 3)] {
        let times = SEEDS.map(|seed| {
            let mut datacenter = Datacenter::new(hosts, seed);
            (left..hosts).for_each(|at| datacenter.sim.lose_host(at));
            datacenter.time_until_healthy(left, 30)
        });
        println!("{} of {hosts} hosts switched off: {:?}", hosts - left, times.max());
    }
}

#[test]
fn host_that_stays_off_after_a_restart_of_all_is_critical_within_25_seconds() {
    for hosts in [4, 6, 22] {
        let times = SEEDS.map(|seed| {
            let mut datacenter = Datacenter::new(hosts, seed);
            let sim = &mut datacenter.sim;
            sim.lose_host(hosts - 1);
            (0..hosts - 1).for_each(|at| sim.kill(at));
            (0..hosts - 1).for_each(|at| sim.start(at));
            (0..SERVERS).for_each(|at| make_server(sim, at));
            let election = Duration::from_secs(2);
            sim.run(election);
            datacenter.elect();
            election + datacenter.time_until_healthy(hosts - 1, 23)
        });
        println!("one of {hosts} hosts stays off: {:?}", times.max());
    }
}

#[test]
fn client_agents_stay_healthy_while_the_servers_are_cut_off_from_all_of_them() {
    for seed in 0..2 {
        let mut datacenter = Datacenter::new(22, seed);
        datacenter.sim.net.blocked = Box::new(|from, to| (from < SERVERS) != (to < SERVERS));
        for (steps, unconfirmed) in [(2000, 19), (600, 0)] {
            for _ in 0..steps {
                datacenter.step();
                assert_eq!(datacenter.healthy().len(), 22, "seed {seed}");
            }
            assert_eq!(datacenter.reconciler.unconfirmed().len(), unconfirmed, "seed {seed}");
            datacenter.sim.net.blocked = Box::new(|_, _| false);
        }
    }
}
