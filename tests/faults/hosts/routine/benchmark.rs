//! Counts the failed requests in each event, for this version, the release and Consul. `benches/requests` runs it.

use std::{env, fs};

use super::fleet::{Fleet, Product, now};
use crate::{
    hosts::{kind::Kind, lab::Lab, packages},
    support::installed,
};

/// The name of each row, with its value in each round.
#[derive(Default)]
struct Table(Vec<(String, Vec<u64>)>);

#[test]
#[ignore = "a benchmark"]
fn current() {
    measure(Product::Current);
}

#[test]
#[ignore = "a benchmark"]
fn release() {
    assert!(packages::add_previous());
    measure(Product::Release);
}

#[test]
#[ignore = "a benchmark"]
fn consul() {
    fs::copy(installed("clients/consul/bin/consul").unwrap(), packages::folder().join("consul")).unwrap();
    measure(Product::Consul);
}

fn measure(product: Product) {
    let rounds = env::var("LICTOR_ROUNDS").map_or(3, |text| text.parse().expect("LICTOR_ROUNDS is a number"));
    Lab::run_first(|lab| {
        let mut fleet = Fleet::start(lab, product, Kind::Static);
        let mut table = Table::default();
        for round in 0..rounds {
            for (role, at) in [("client agent", 3 + round % 2), ("server", round % 3)] {
                restart_agent(&fleet, at, role, &mut table);
                restart_program(&fleet, at, &mut table);
                reboot(&mut fleet, at, role, &mut table);
                lose_power(&mut fleet, at, role, &mut table);
            }
        }
        println!("\n| Median (range) | {product:?} |\n|---|---:|\n{}", table.rows());
    });
}

fn restart_agent(fleet: &Fleet, at: usize, role: &str, table: &mut Table) {
    for (event, verb) in [("restart", "restart"), ("kill -9", "kill --kill-who=main -s KILL")] {
        let losses = fleet.restart(at, &format!("systemctl {verb} {}", fleet.unit()));
        table.add(&format!("{event} of a {role}: failed on other hosts"), losses.elsewhere.len() as u64);
        table.add(&format!("{event} of a {role}: failed on its host"), losses.on_host.len() as u64);
        table.add(&format!("{event} of a {role}: lost sessions"), losses.has_lost_session.into());
    }
}

fn restart_program(fleet: &Fleet, at: usize, table: &mut Table) {
    let host = &fleet.hosts[at];
    // The event must have a random place in the interval of the check.
    let act = |verb: &str| -> u64 {
        let line = format!("sleep {}; date +%s%3N; systemctl {verb} web", 10.0 * fastrand::f32());
        host.sh(&line).success().trim().parse().unwrap()
    };
    let death = act("stop");
    wait_for_last_failure(fleet, 2000);
    let failures = fleet.failures(death);
    table.add("program dies: failed", failures.len() as u64);
    table
        .add("program dies: ms until the last failure", failures.last().map_or(0, |last| last.start - death));

    let start = act("start");
    fleet.settle(at);
    let first = fleet.requests(start).into_iter().find(|request| request.result == host.name).unwrap();
    table.add("program listens: ms until its first request", first.start - start);
}

fn reboot(fleet: &mut Fleet, at: usize, role: &str, table: &mut Table) {
    let start = now();
    fleet.hosts[at].power_off();
    wait_for_last_failure(fleet, 5000);
    if fleet.product != Product::Consul {
        let code = fleet.other(at).sh("lictor status").code.unwrap();
        table.add(&format!("a {role} stays off: exit code of status"), code as u64);
    }
    let early = fleet.boot(at, false);
    table.add(&format!("reboot of a {role}: failed on other hosts"), failed_elsewhere(fleet, at, start));
    table.add("lookup at boot: failed", early.contains("failed").into());
}

fn lose_power(fleet: &mut Fleet, at: usize, role: &str, table: &mut Table) {
    let start = now();
    fleet.hosts[at].lose_power();
    wait_for_last_failure(fleet, 5000);
    table.add(&format!("a {role} loses power: failed on other hosts"), failed_elsewhere(fleet, at, start));
    let last_failure = fleet.failures(start).last().map_or(0, |last| last.start - start);
    table.add("host loses power: ms until the last failure", last_failure);
    table.add("lookup at boot with a late link: failed", fleet.boot(at, true).contains("failed").into());
}

fn failed_elsewhere(fleet: &Fleet, at: usize, since: u64) -> u64 {
    fleet.failures(since).iter().filter(|request| request.client != fleet.hosts[at].name).count() as u64
}

/// Waits until no request of the last `millis` has failed. One to a silent host takes 3 s to fail.
fn wait_for_last_failure(fleet: &Fleet, millis: u64) {
    let start = now();
    while now() < start + millis || !fleet.failures(now() - millis).is_empty() {
        assert!(now() < start + 120_000, "requests keep failing");
        fleet.wait_for_requests(40, |_| true);
    }
}

impl Table {
    fn add(&mut self, name: &str, value: u64) {
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, values)) => values.push(value),
            None => self.0.push((name.into(), vec![value])),
        }
    }

    fn rows(self) -> String {
        let row = |(name, mut values): (String, Vec<u64>)| {
            values.sort();
            let last = values.len() - 1;
            let median = (values[last / 2] + values[last.div_ceil(2)]).div_ceil(2);
            format!("| {name} | {median} ({} to {}) |\n", values[0], values[last])
        };
        self.0.into_iter().map(row).collect()
    }
}
