//! Sets the hosts of a [`World`] up with `lictor init` and `lictor invite`, as the manual does.

use std::{fs, path::Path};

use serde_json::{Value, json};

use crate::{
    site::sleep,
    support::{Finished, lictor_path, run, security::ROOT},
    world::{PRIMARY, World},
};

/// Sets all hosts up, and starts their agents. The token `ROOT` gets all rights.
pub fn set_up(world: &mut World) {
    set_up_first(world);
    set_up_others(world);
}

/// Works like [`set_up`], and copies the data of the first server while it is alone.
pub fn set_up_with_image(world: &mut World) {
    set_up_first(world);
    world.wait_for_web(&[0], PRIMARY, &[0]);
    world.copy_data(0);
    set_up_others(world);
}

fn set_up_first(world: &mut World) {
    world.hosts.iter_mut().for_each(|host| host.is_invited = true);
    init(world, 0, &[]).success();
    start(world, 0);
    let admin = token(world, 0, "admin");
    let root = json!({"SecretID": ROOT, "Policies": [{"Name": "global-management"}]}).to_string();
    world.wait("a management token", |world| {
        world.api(0).send_as(&admin, "PUT", "/v1/acl/token", root.as_bytes())
    });
}

fn set_up_others(world: &mut World) {
    for at in world.others(&[0]) {
        let datacenter = world.hosts[at].datacenter.clone();
        let is_first = at == world.servers(&datacenter)[0];
        join(world, at, is_first);
        if is_first {
            let path = format!("/v1/catalog/nodes?dc={datacenter}");
            world.wait("the new datacenter", |world| world.api(0).get(&path));
        }
    }
}

/// Removes the former name of a lost host, and invites it with an empty disk.
pub fn replace(world: &mut World, at: usize, former_name: &str) {
    let host = &world.hosts[at];
    let datacenter = format!("-datacenter={}", host.datacenter);
    fs::remove_dir_all(host.folder.join("keys")).unwrap();
    for file in ["lictor.hcl", "secrets.hcl"] {
        fs::remove_file(host.folder.join(file)).unwrap();
    }
    let neighbour = *world.servers(&host.datacenter).iter().find(|other| **other != at).unwrap();
    world.wait("the removal of a host", |world| {
        output(run(&mut world.cli(neighbour, &["remove", &datacenter, former_name])))
    });
    join(world, at, false);
}

/// Runs `lictor join` on the hosts of a datacenter, with the new address of one server. This is needed after all addresses change.
pub fn join_again(world: &mut World, datacenter: &str) {
    let server = world.servers(datacenter)[0];
    for at in world.agents(datacenter).into_iter().filter(|at| *at != server) {
        world.wait("a join", |world| {
            let mut command = world.network.command(at, Path::new(lictor_path()));
            command.args(["join", &world.hosts[server].address.to_string()]);
            output(run(command.env("LICTOR_DIR", &world.hosts[at].folder)))
        });
    }
}

/// Replaces the only server of the primary datacenter by one with its name and address, and with the data of a snapshot.
pub fn restore_first_server(world: &mut World, snapshot: &str) {
    world.kill(0);
    let folder = format!("-dir={}", world.hosts[0].folder.display());
    let mut reset = world.network.command(0, Path::new(lictor_path()));
    run(reset.args(["reset", "-yes", "-local", "-force", &folder])).success();
    sleep(60);
    init(world, 0, &["-restore", snapshot, "-take-over"]).success();
    start(world, 0);
    sleep(60);
}

fn join(world: &mut World, at: usize, is_first: bool) {
    let datacenter = format!("-datacenter={}", world.hosts[at].datacenter);
    let role = format!("-server={}", world.hosts[at].is_server && !is_first);
    let inviter = world.servers(PRIMARY).into_iter().find(|other| world.hosts[*other].responds()).unwrap();
    let created = world.wait("an invitation", |world| {
        output(run(&mut world.cli(inviter, &["invite", "-format=json", &datacenter, &role])))
    });
    let created: Value = serde_json::from_str(&created).unwrap();
    world.wait("an admission", |world| output(init(world, at, &[created["Invitation"].as_str().unwrap()])));
    start(world, at);
}

fn init(world: &World, at: usize, arguments: &[&str]) -> Finished {
    let host = &world.hosts[at];
    let mut command = world.network.command(at, Path::new(lictor_path()));
    command.args(["init", &format!("-node={}", host.name), &format!("-client={}", host.api.0)]);
    run(command.arg(format!("-dir={}", host.folder.display())).args(arguments))
}

fn start(world: &mut World, at: usize) {
    world.hosts[at].token = token(world, at, "host");
    world.start(at);
}

fn token(world: &World, at: usize, name: &str) -> String {
    fs::read_to_string(world.hosts[at].folder.join(format!("keys/{name}.token"))).unwrap().trim().into()
}

fn output(finished: Finished) -> Result<String, String> {
    if finished.is_success() { Ok(finished.stdout) } else { Err(finished.text()) }
}
