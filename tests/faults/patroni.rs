//! Runs the README of `examples/patroni`: a restart of the primary's agent, and a switchover directly after the death of lictor's leader.

use std::{env, fs};

use crate::{
    network::Network,
    support::{DEADLINE, Folder, LICTOR, Process, examples, installed, piped, require},
};

/// Prints the decisions about three rights of the token that Patroni uses on the host `fir`.
const CHECK_RIGHTS: &str = r#"
    token=$(awk -F '"' '/token:/ { print $2 }' "$LICTOR_DATA/fir-patroni/patroni.yml")
    for right in 'key:write service/pg/leader' 'key:read service/other/leader' 'service:write web'; do
        echo "$right? $("$LICTOR" acl check -http-addr 127.0.6.4:8500 -token "$token" $right)"
    done
"#;
const PRINT_LOCK: &str = r#"
    "$LICTOR" kv get -detailed -http-addr 127.0.6.5:8500 -token "$token" service/pg/leader | grep ^Session
"#;

#[test]
fn dns_follows_a_switchover_after_the_leader_is_killed() {
    require!("/usr/lib/postgresql");
    let Some(packages) = installed("clients/patroni") else { return };
    let (example, data) = (examples().join("patroni"), Folder::new());
    let readme = fs::read_to_string(example.join("README.md")).unwrap();
    let mut commands: Vec<&str> = readme.split("```").skip(1).step_by(2).collect();
    commands.insert(2, PRINT_LOCK);
    commands.splice(1..1, [CHECK_RIGHTS, PRINT_LOCK]);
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
            ["127.0.6.4", "127.0.6.4", "127.0.6.5", "2"],
            "two primaries, and both rows"
        );
        let holders = Vec::from_iter(text.lines().filter(|line| line.starts_with("Session")));
        assert_eq!(holders[0], holders[1], "the restart of the agent has ended Patroni's session");
        for decision in ["pg/leader? yes: policy for-patroni-pg", "other/leader? no", "service:write web? no"]
        {
            assert!(text.contains(decision), "{decision}");
        }
        assert!(text.contains("all agents return 127.0.6.5") && !data.exists());
    });
}
