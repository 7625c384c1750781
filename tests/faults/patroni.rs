//! Runs the README of `examples/patroni`: a switchover of PostgreSQL directly after the death of lictor's leader.

use std::{
    env, fs,
    path::Path,
    process::{Command, Stdio},
};

use crate::{
    network::{Network, skip},
    support::{DEADLINE, examples, fresh_folder, wait_for_exit},
};

#[test]
fn dns_follows_a_switchover_after_the_leader_is_killed() {
    let packages = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/clients/patroni");
    if !packages.join("installed").exists() || !Path::new("/usr/lib/postgresql").exists() {
        return skip("Patroni or PostgreSQL is not installed");
    }
    let (example, data) = (examples().join("patroni"), fresh_folder());
    let readme = fs::read_to_string(example.join("README.md")).unwrap();
    let commands: Vec<&str> = readme.split("```").skip(1).step_by(2).collect();
    Network::isolate(|_| {
        // PostgreSQL sees another user than root, and all processes end with the shell.
        let mut command = Command::new("unshare");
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
        command
            .env("PYTHONPATH", &packages)
            .env("LICTOR", env!("CARGO_BIN_EXE_lictor"))
            .env("LICTOR_DATA", &data);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let output = wait_for_exit(child, 15 * DEADLINE);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        println!("{text}");
        assert!(output.status.success(), "a command failed; the logs are in {}", data.display());
        let results = text.lines().filter(|line| line.starts_with(|first: char| first.is_ascii_digit()));
        assert_eq!(
            results.collect::<Vec<_>>(),
            ["127.0.6.4", "127.0.6.5", "2"],
            "two primaries, and both rows"
        );
        assert!(text.contains("all agents return 127.0.6.5") && !data.exists());
    });
}
