//! Runs the README of `examples/patroni`: a switchover of PostgreSQL directly after the death of lictor's leader.

use std::{env, fs};

use crate::{
    network::Network,
    support::{DEADLINE, Folder, LICTOR, Process, examples, installed, piped, require},
};

#[test]
fn dns_follows_a_switchover_after_the_leader_is_killed() {
    require!("/usr/lib/postgresql");
    let Some(packages) = installed("clients/patroni") else { return };
    let (example, data) = (examples().join("patroni"), Folder::new());
    let readme = fs::read_to_string(example.join("README.md")).unwrap();
    let commands: Vec<&str> = readme.split("```").skip(1).step_by(2).collect();
    Network::isolate(|_| {
        // PostgreSQL sees another user than root, and all processes end with the shell.
        let mut command = piped("unshare");
        command.args([
            "--pid",
            "--kill-child",
            "--mount-proc",
            "unshare",
            "--map-user=nobody",
            "--map-group=nogroup",
        ]);
        command.args(["sh", "-ec", &commands.concat()]).current_dir(&example);
        command.env("PATH", format!("{}/bin:{}", packages.display(), env::var("PATH").unwrap()));
        command.env("PYTHONPATH", &packages).env("LICTOR", LICTOR).env("LICTOR_DATA", &data);
        let output = Process::start(&mut command).finish(15 * DEADLINE);
        let text = output.text();
        println!("{text}");
        assert!(output.is_success(), "a command failed; the logs are in {}", data.display());
        let results = text.lines().filter(|line| line.starts_with(|first: char| first.is_ascii_digit()));
        assert_eq!(
            results.collect::<Vec<_>>(),
            ["127.0.6.4", "127.0.6.5", "2"],
            "two primaries, and both rows"
        );
        assert!(text.contains("all agents return 127.0.6.5") && !data.exists());
    });
}
