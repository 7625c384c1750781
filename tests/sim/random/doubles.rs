//! A further machine has the secrets of the primary datacenter, or of one of its hosts, while that goes through faults.

use std::fs;

use fastrand::Rng;

use super::{choice, setup::Setup, trial::Trial};
use crate::{
    invited,
    simulator::{links::links, seed},
    site::{Site, sleep},
    support::{Folder, run},
    world::{PRIMARY, World},
};

#[derive(Clone, Copy, Debug)]
pub enum Double {
    /// A drill with `-trial`.
    Trial,
    /// A drill without it, which did not reach the server at first.
    Restore,
    /// A clone of a client agent with an empty data directory.
    Clone,
    /// The server that a restore has replaced.
    ReplacedServer,
}

/// Consecutive seeds go through the kinds of doubles. Each datacenter has one server, so its hosts are easily lost.
pub fn beside_a_double() {
    let mut random = Rng::with_seed(seed());
    let double = [Double::Trial, Double::Restore, Double::Clone, Double::ReplacedServer][seed() as usize % 4];
    let setup = Setup { double: Some(double), ..Setup::select_small(&mut random, &[(1, 2), (1, 1)]) };
    Trial::run(&setup, |trial| {
        let servers = [PRIMARY, "dc2"].map(|datacenter| trial.world.leader(datacenter));
        let faults =
            choice::select_for_single_servers(&mut random, seed() as usize / 4, trial.world, servers);
        trial.go_through(&faults, random);
    });
}

impl Double {
    /// Returns the machine, whose agent does not run yet.
    pub fn prepare(self, world: &mut World) -> Site {
        world.wait_for_web(&world.all(), PRIMARY, &world.agents(PRIMARY));
        let folder = Folder::new();
        let snapshot = folder.join("a.snap").display().to_string();
        run(&mut world.cli(0, &["snapshot", "save", &snapshot])).success();
        let mut site = match self {
            Double::Trial | Double::Restore => Site::new("spare"),
            Double::Clone => copy_of(world, world.clients(PRIMARY)[0]),
            Double::ReplacedServer => copy_of(world, 0),
        };
        match self {
            Double::Trial => drop(run(&mut site.init(&["-restore", &snapshot, "-trial"])).success()),
            Double::Restore => {
                links().cut_off(site.address, &[world.hosts[0].address]);
                run(&mut site.init(&["-restore", &snapshot])).success();
                links().heal();
            }
            Double::Clone => site.empty_data(),
            Double::ReplacedServer => invited::restore_first_server(world, &snapshot),
        }
        site
    }
}

/// Starts a double, and gives it time to meet its original.
pub fn start(site: &mut Site) {
    site.start();
    sleep(25);
}

/// Copies the files of `lictor init`, without the settings that name the machine of the original.
fn copy_of(world: &World, at: usize) -> Site {
    let host = &world.hosts[at];
    let copy = Site::copy_of("double", &host.folder, host.api.0);
    fs::remove_file(copy.folder.join("c.hcl")).unwrap();
    copy
}
