//! A leader whose file system is frozen, so that its writes do not return.

use std::{
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

use crate::{
    network::shell,
    support::{require, run},
    world::{Host, PRIMARY, World},
};

/// A frozen file system. It thaws when this is dropped, and also if the process of the test is killed.
struct Freeze(Child);

#[test]
fn leader_whose_disk_hangs_is_replaced() {
    require!("fsfreeze", "mkfs.ext4", "losetup --find");
    let [sick, follower, client] = [0, 1, 3];
    let prepare = |host: &mut Host| {
        if host.name == "dc1-s1" {
            mount_own_file_system(host);
        }
    };
    World::run_with(&[(3, 1)], prepare, |world| {
        world.wait("healthy voters", |world| match world.api(sick).get("/v1/operator/autopilot/state")? {
            state if state["FailureTolerance"] == 1 => Ok(()),
            state => Err(state.to_string()),
        });
        let own = world.api(sick).get("/v1/agent/self").unwrap();
        let transfer =
            format!("/v1/operator/raft/transfer-leader?id={}", own["Config"]["NodeID"].as_str().unwrap());
        let address = format!("{}:8300", world.hosts[sick].address);
        world.wait("the first server to lead", |world| {
            match world.api(follower).get("/v1/status/leader")? {
                leader if leader == address => Ok(()),
                _ => Err(format!("{:?}", world.api(follower).send("POST", &transfer, ""))),
            }
        });

        let freeze = Freeze::start(&world.hosts[sick].data());
        world.wait("a write", |world| world.api(client).put("/v1/kv/key", "value"));
        assert_ne!(world.api(follower).get("/v1/status/leader").unwrap(), address);
        assert!(world.hosts[sick].log().contains("this server cannot commit"));
        world.wait("the problem", |world| match run(&mut world.cli(client, &["status"])) {
            status if status.code == Some(1) && status.stdout.contains("the disk of this server hangs") => {
                Ok(())
            }
            status => Err(status.text()),
        });
        world.switch_off(&[client]);
        let servers = world.servers(PRIMARY);
        world.wait_for_web(&world.others(&[sick, client]), PRIMARY, &servers);

        drop(freeze);
        world.wait_for_web(&servers, PRIMARY, &servers);
        world.wait("the key", |world| world.api(sick).get("/v1/kv/key?stale"));
    });
}

/// Puts the data directory of a host on a loop device, because tmpfs cannot be frozen. It is unmounted with the disk.
fn mount_own_file_system(host: &Host) {
    let image = host.folder.join("disk/image");
    let data = host.data();
    shell(&format!(
        "truncate -s 256M {image:?}; mkfs.ext4 -q {image:?}
         mkdir {data:?}; mount -o loop {image:?} {data:?}; rmdir {data:?}/lost+found"
    ));
}

impl Freeze {
    fn start(mount_point: &Path) -> Freeze {
        let script = r#"trap '' INT TERM HUP PIPE
            mountpoint -q "$0" && fsfreeze --freeze "$0" && { echo frozen; read -r end; fsfreeze --unfreeze "$0"; }"#;
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(mount_point).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut freeze = Freeze(command.spawn().unwrap());
        let mut line = String::new();
        BufReader::new(freeze.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "frozen\n");
        freeze
    }
}

impl Drop for Freeze {
    /// Waiting closes the input of the shell, which then thaws the file system.
    fn drop(&mut self) {
        drop(self.0.wait());
    }
}
