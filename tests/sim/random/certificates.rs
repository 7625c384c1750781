//! The rules for `lictor cert`. During the faults, a client with the first root accepts each certificate. Afterwards, each
//! one is renewed, and all hosts trust the same root.

use std::{process::Command, sync::atomic::Ordering::Relaxed};

use fastrand::Rng;
use serde_json::json;

use crate::{
    certificates::Files,
    simulator::right_time,
    support::{Process, run},
    world::World,
};

pub struct Renewals {
    /// The first client agent of each datacenter, with its `lictor cert renew`.
    hosts: Vec<(Files, Process)>,
    /// The index of each of these hosts in `World::hosts`.
    places: Vec<usize>,
    first_root: String,
}

const SERVICE: &str = "web";

impl Renewals {
    pub fn start(world: &mut World) -> Renewals {
        let (mut hosts, mut places) = (Vec::new(), Vec::new());
        for datacenter in world.datacenters() {
            let at = world.clients(&datacenter)[0];
            let path = format!("/v1/acl/host/{datacenter}/{}", world.hosts[at].name);
            let body = json!({"Services": [SERVICE], "Add": true}).to_string();
            world.wait("a listed service", |world| world.api(0).put(&path, &body));
            for words in [&["issue", SERVICE][..], &["trust"]] {
                world.wait("a certificate", |world| {
                    let finished = run(&mut command(world, at, words));
                    if finished.is_success() { Ok(()) } else { Err(finished.text()) }
                });
            }
            hosts.push((Files::of(&world.hosts[at].folder), start_renewal(world, at)));
            places.push(at);
        }
        Renewals { first_root: hosts[0].0.roots(), hosts, places }
    }

    pub fn step(&self, random: &mut Rng) {
        for (files, renewal) in &self.hosts {
            // A server with a wrong clock may have signed it, so only the chain counts here.
            let result = files.verify(SERVICE, &self.first_root, now_secs());
            let is_broken = result.as_ref().is_err_and(|error| !error.contains("not valid now"));
            assert!(!is_broken, "a certificate is broken: {result:?}\n{}", renewal.log());
        }
        self.hosts[random.usize(..self.hosts.len())].0.make_due(SERVICE);
    }

    pub fn finish(&mut self, world: &mut World) {
        for ((_, renewal), at) in self.hosts.iter_mut().zip(&self.places) {
            // The power can fail in the middle of a renewal. The next boot starts the program again.
            if renewal.program.has_lost_power.load(Relaxed) {
                *renewal = start_renewal(world, *at);
            }
        }
        let name = format!("{SERVICE}/cert.pem");
        for (files, renewal) in &self.hosts {
            let former = files.read(&name);
            files.make_due(SERVICE);
            world.wait("a renewed certificate", |_| {
                let roots = Vec::from_iter(self.hosts.iter().map(|(files, _)| files.roots()));
                let is_settled =
                    roots.iter().all(|own| *own == roots[0] && own.matches("BEGIN").count() == 1);
                if !is_settled || files.read(&name) == former {
                    return Err(renewal.log());
                }
                files.verify(SERVICE, &roots[0], now_secs())
            });
        }
    }
}

fn command(world: &World, at: usize, words: &[&str]) -> Command {
    let mut command = world.network.command(at, crate::support::lictor_path().as_ref());
    command.arg("cert").args(words).env("LICTOR_DIR", &world.hosts[at].folder);
    command
}

fn start_renewal(world: &World, at: usize) -> Process {
    Process::start(&mut command(world, at, &["renew", "-foreground"]))
}

fn now_secs() -> i64 {
    chrono::DateTime::<chrono::Utc>::from(right_time()).timestamp()
}
