//! `lictor lock` on a host that is cut off.

use std::{fs, path::Path};

use crate::{
    support::{DEADLINE, Folder, Process},
    world::{PRIMARY, World},
};

/// Starts a program under a lock. It holds a `flock` on `file` while it runs, and ignores SIGTERM. Its shell
/// does not, and exits first. The program ends by itself if the test fails.
fn start_holder(world: &World, at: usize, limit: &str, file: &Path) -> Process {
    let program =
        format!("(trap '' TERM; flock {file:?} sh -c 'echo started >$0; sleep 200' {file:?}); true");
    let prefix = file.file_name().unwrap().to_str().unwrap();
    Process::start(&mut world.cli(at, &["lock", limit, prefix, &program]))
}

fn wait_for_start(world: &mut World, file: &Path) {
    world.wait("the program", |_| {
        fs::read_to_string(file).ok().filter(|text| !text.is_empty()).ok_or("it has not started".into())
    });
}

#[test]
fn program_has_ended_before_another_host_gets_the_lock() {
    World::run(&[(3, 1)], "", |world| {
        let (folder, client) = (Folder::new(), 3);

        let leader = world.leader(PRIMARY);
        let other = world.others(&[leader])[0];
        let locks = [("-n=1", folder.join("mutex")), ("-n=2", folder.join("semaphore"))];
        let mut holders = Vec::new();
        for (limit, file) in &locks {
            holders.push(start_holder(world, client, limit, file));
            wait_for_start(world, file);
        }
        // With this holder, the semaphore is full.
        let mut second = Process::start(&mut world.cli(client, &["lock", "-n=2", "semaphore", "sleep 200"]));
        world.wait("the second holder", |world| {
            let list = world.api(other).get("/v1/kv/semaphore/.lock?raw")?;
            list["Holders"].as_object().filter(|all| all.len() == 2).map(drop).ok_or(list.to_string())
        });

        world.kill(leader);
        world.wait("a write", |world| world.api(client).put("/v1/kv/key", "value"));
        for holder in holders.iter_mut().chain([&mut second]) {
            assert!(!holder.has_ended(), "an election stops no program");
        }

        let successors = locks.each_ref().map(|(limit, file)| {
            let (prefix, program) =
                (file.file_name().unwrap().to_str().unwrap(), format!("flock -n {file:?} true"));
            Process::start(&mut world.cli(other, &["lock", "-child-exit-code", limit, prefix, &program]))
        });
        world.cut_off(&[client]);
        for mut successor in successors {
            assert!(successor.finish(6 * DEADLINE).is_success(), "two programs ran at the same time");
        }
    });
}
