//! A further machine has the secrets of the primary datacenter, or of one of its hosts, while that goes through faults.

use std::fs;

use fastrand::Rng;

use super::{checks::check_writes, choice, setup::Setup, trial::Trial};
use crate::{
    exceptions::Exception,
    invited,
    simulator::{links::links, seed},
    site::{Site, sleep},
    support::{Folder, Process, run},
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

/// Runs the image of the first server, which cannot verify the others after a rotation. They must keep working and report it.
/// Then follows the advice of that problem.
pub fn run_image_until_reported(world: &mut World) {
    // The judges treat this host as dead, and apply all rules to the other hosts.
    Exception::HasOlderData.count();
    let folder = world.hosts[0].folder.to_path_buf();
    let mut agent = world.cli(0, &["agent", "-http-port=18500", "-dns-port=18600", "-grpc-port=18502"]);
    let dead = world.network.machine(0).agent.lock().unwrap().clone();
    let image = Process::start(agent.arg("-config-dir").arg(&folder));
    *world.network.machine(0).agent.lock().unwrap() = dead;
    let witness = world.servers(PRIMARY)[1];
    world.wait("the report of the image", |world| {
        sleep(2);
        let status = run(&mut world.cli(witness, &["status"])).text();
        if status.contains("before a rotation") { Ok(()) } else { Err(status + &image.log()) }
    });
    check_writes(world, false);
    drop(image);

    fs::remove_dir_all(world.hosts[0].data().join("raft")).unwrap();
    run(world.cli(0, &["rejoin", &world.hosts[witness].address.to_string()]).env("LICTOR_DIR", &folder))
        .success();
}

/// Copies the files of `lictor init`, without the settings that name the machine of the original.
fn copy_of(world: &World, at: usize) -> Site {
    let host = &world.hosts[at];
    let copy = Site::copy_of("double", &host.folder, host.api.0);
    for file in ["c.hcl", "data/address.json"] {
        fs::remove_file(copy.folder.join(file)).unwrap();
    }
    copy
}
