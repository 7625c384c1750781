//! Runs the README of `examples/patroni`: a restart of the primary's agent, and a switchover directly after the death of lictor's leader.
//! Afterwards, an operator undoes a deletion, and restores a backup from before the switchover.

use std::{env, fs};

use crate::{
    network::Network,
    support::{DEADLINE, Folder, Process, examples, installed, lictor_path, piped, require},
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
/// Saves a backup in which the first primary has the lock, and the semaphore is unknown.
const SAVE_BACKUP: &str = r#"
    on() { host=$1; shift; LICTOR_DIR="$LICTOR_DATA/$host" CONSUL_HTTP_TOKEN=$(cat "$LICTOR_DATA/oak/keys/admin.token") "$LICTOR" "$@"; }
    for number in $(seq 12); do on fir kv put "app/$number" saved >/dev/null; done
    on fir snapshot save "$LICTOR_DATA/older.snap"
"#;
/// Starts a steady writer that also looks the primary up, and three contenders for a semaphore with two places.
const START_PROGRAMS: &str = r#"
    export work="$LICTOR_DATA/work"
    mkdir "$work" && touch "$work/commits" "$work/holders"
    wait_for_lines() { until [ "$(wc -l <"$work/$1")" -ge "$2" ]; do sleep 0.1; done; }
    ./cluster sql 'CREATE TABLE commits (id serial)'
    until [ "$(dig @127.0.6.6 -p 8600 +short replica.pg.service.consul | wc -l)" = 2 ]; do sleep 0.1; done
    until [ -e "$work/end" ]; do
        ./cluster sql 'INSERT INTO commits DEFAULT VALUES' >>"$work/commits" 2>&1 || true
        for name in master replica; do dig @127.0.6.6 -p 8600 +short "$name.pg.service.consul" | sort; done | xargs >>"$work/lookups"
        sleep 0.1
    done &
    programs=$!
    for host in fir yew box; do
        on $host lock -n 2 jobs 'echo >>"$work/holders"; until [ -e "$work/end" ]; do sleep 0.2; done' &
        programs="$programs $!"
    done
    wait_for_lines holders 2
    print_locks() { echo "locks: $(on fir kv get -detailed service/pg/leader | grep ^Session) $(on fir kv get jobs/.lock)"; }
    print_locks
"#;
/// Deletes a tree, and runs the command from the hint on the server that it names.
const UNDO_DELETION: &str = r#"
    on fir kv put app/1 newer
    on yew kv delete -recurse app/ 2>"$work/hint"
    cat "$work/hint"
    echo "event: $(on fir events | grep app/)"
    on $(sed -nE 's/.* on the server ([a-z]+) .*/\1/p; s/^  (sudo )?lictor //p' "$work/hint")
    echo "recovered: $(on fir kv get -keys app/ | wc -l) $(on fir kv get app/1)"
"#;
/// Restores the backup, and keeps writing for several of Patroni's cycles.
const RESTORE_BACKUP: &str = r#"
    on box snapshot restore "$LICTOR_DATA/older.snap" 2>&1
    wait_for_lines commits $(($(wc -l <"$work/commits") + 40))
    print_locks
    echo "restored: $(on fir kv get app/1)"
    echo "holders: $(wc -l <"$work/holders")"
    touch "$work/end"
    for program in $programs; do wait "$program"; done
    echo "commits: $(wc -l <"$work/commits")"
    echo "rows: $(./cluster sql 'SELECT count(*) FROM commits')"
    sort -u "$work/lookups" | sed 's/^/lookups: /'
    echo "replicas: $(./cluster list | grep -c streaming)"
"#;

#[test]
fn dns_follows_a_switchover_after_the_leader_is_killed() {
    require!("/usr/lib/postgresql");
    let Some(packages) = installed("clients/patroni") else { return };
    let (example, data) = (examples().join("patroni"), Folder::new());
    let readme = fs::read_to_string(example.join("README.md")).unwrap();
    let mut commands: Vec<&str> = readme.split("```").skip(1).step_by(2).collect();
    commands.insert(2, PRINT_LOCK);
    commands.splice(1..1, [CHECK_RIGHTS, PRINT_LOCK, SAVE_BACKUP]);
    let ending = [START_PROGRAMS, UNDO_DELETION, RESTORE_BACKUP, "./cluster stop"].concat();
    let script = commands.concat().replace("./cluster stop", &ending);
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
        command.args(["sh", "-ec", &script]).current_dir(&example);
        command.env("PATH", format!("{}/bin:{}", packages.display(), env::var("PATH").unwrap()));
        command.env("PYTHONPATH", &packages).env("LICTOR", lictor_path()).env("LICTOR_DATA", &data);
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
        check_undo(&text);
    });
}

fn check_undo(output: &str) {
    let values = |label: &str| Vec::from_iter(output.lines().filter_map(|line| line.strip_prefix(label)));
    let event = values("event: ")[0];
    assert!(
        event.contains("12 keys with the prefix 'app/' were deleted (token ") && event.ends_with("via yew)")
    );
    assert_eq!(values("recovered: "), ["12 newer"]);
    assert_eq!(values("restored: "), ["saved"]);
    assert!(output.contains("\n  jobs/\n  service/pg/\n"), "the restore names the prefixes with a lock");

    let locks = values("locks: ");
    assert!(locks[0].starts_with("Session") && locks[0].contains("Holders"));
    assert_eq!(locks[0], locks[1], "a lock has moved");
    assert_eq!(values("holders: "), ["2"], "a third program has got the semaphore");
    assert_eq!(values("rows: ")[0], values("commits: ")[0], "a commit has failed or is lost");
    assert_eq!(values("lookups: "), ["127.0.6.5 127.0.6.4 127.0.6.6"]);
    assert_eq!(values("replicas: "), ["2"]);
}
