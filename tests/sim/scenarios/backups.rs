//! Scheduled backups, with restarts, wrong clocks, full disks and lost servers.

use std::{fs, path::Path, sync::atomic::Ordering::Relaxed, time::Duration};

use serde_json::Value;

use crate::support::{
    Agent, Folder,
    host::{Host, addresses, leader},
    machine, run_cli,
    system::thread,
    wait_for,
};

scenarios![
    restarts_and_wrong_clocks_neither_flood_nor_postpone_backups,
    failing_backups_and_uploads_are_problems_at_a_client_agent,
    wiped_server_keeps_the_former_backups_and_restores_one,
    each_server_makes_backups_while_it_has_a_leader,
];

const YEAR_SECS: i64 = 365 * 24 * 60 * 60;

/// Starts a single server with these settings in the block `backup`.
fn start(host: &mut Host, directory: &Path, settings: &str) {
    host.kill();
    let hcl = format!("lictor {{ backup {{ directory = {directory:?}, {settings} }} }}");
    host.start(&[], &["-server", "-bootstrap-expect=1", "-hcl", &hcl]);
    host.wait_for_log("agent running!");
}

fn sleep(secs: u64) {
    thread::park_timeout(Duration::from_secs(secs));
}

fn files(directory: &Path) -> Vec<String> {
    let names = fs::read_dir(directory).into_iter().flatten().map(|it| it.unwrap().file_name());
    names.map(|name| name.into_string().unwrap()).collect()
}

/// Returns the numbers of the backups in a directory. It must have no other files.
fn numbers(directory: &Path) -> Vec<u64> {
    let number = |name: &String| name.rsplit('-').next()?.strip_suffix(".snap")?.parse().ok();
    let mut numbers: Vec<u64> = files(directory).iter().map(|name| number(name).expect(name)).collect();
    numbers.sort_unstable();
    numbers
}

/// Waits for the backup with this number, and returns its name.
fn wait_for_backup(agent: &Agent, number: u64) -> String {
    let last = || agent.get("/v1/agent/backup")["Last"]["File"].as_str().map(String::from);
    let found = || last().filter(|name| name.ends_with(&format!("-{number}.snap")));
    wait_for(&format!("backup {number}"), found, || format!("{:?}\n{}", last(), agent.log()))
}

/// Waits until `lictor status` fails with a problem that has all these words. Without words, it must succeed.
fn wait_for_status(agent: &Agent, words: &[&str]) {
    // Each command costs much more CPU time than a simulated second.
    let status = || {
        sleep(2);
        run_cli(agent, &["status"])
    };
    let is_expected = |(text, _, code): &(String, String, i32)| {
        *code == i32::from(!words.is_empty())
            && text.lines().any(|line| words.iter().all(|word| line.contains(word)))
    };
    wait_for(
        &format!("the status {words:?}"),
        || Some(status()).filter(is_expected),
        || format!("{:?}", status()),
    );
}

fn restarts_and_wrong_clocks_neither_flood_nor_postpone_backups() {
    const SETTINGS: &str = r#"interval = "1m", keep = 2"#;
    let (mut oak, directory) = (Host::unsecured("oak"), Folder::new());
    let clock = machine(&oak.address.to_string()).clock;
    for _ in 0..3 {
        start(&mut oak, &directory, SETTINGS);
        wait_for_backup(&oak, 1);
        sleep(10);
    }
    assert_eq!(numbers(&directory), [1]);
    assert!((29.0..45.0).contains(&oak.metric("lictor_backup_age")), "a restart keeps the age");
    clock.store(10 * YEAR_SECS, Relaxed);
    sleep(5);
    assert_eq!(numbers(&directory), [1], "a step of the clock makes no backup");
    sleep(30);
    assert_eq!(numbers(&directory), [1, 2], "a restart does not postpone the next one");
    clock.store(0, Relaxed);
    start(&mut oak, &directory, SETTINGS);
    sleep(5);
    assert_eq!(numbers(&directory), [2, 3], "a backup from the future does not count");
    clock.store(-10 * YEAR_SECS, Relaxed);
    sleep(60);
    assert_eq!(numbers(&directory), [3, 4], "the backup with the latest date is the oldest one");
}

fn failing_backups_and_uploads_are_problems_at_a_client_agent() {
    const SETTINGS: &str = r#"interval = "10s", keep = 2"#;
    let (mut oak, mut ash, directory) = (Host::new("oak"), Host::new("ash"), Folder::new());
    start(&mut oak, &directory, SETTINGS);
    ash.start(&[oak.address], &["-hcl=lictor { backup {} }"]);
    ash.wait_for_log("agent running!");
    wait_for_backup(&oak, 2);
    wait_for_status(&ash, &[]);
    assert_eq!(ash.get("/v1/agent/backup"), Value::Null);

    // Raft still accepts all writes with this space.
    let disk = machine(&oak.address.to_string()).disk;
    disk.set_free_bytes(Some(100 << 20));
    let before = numbers(&directory);
    let overdue =
        ["backup_overdue", "oak", "100 MiB free; expected at least 129 MiB", "the last one is from"];
    wait_for_status(&ash, &overdue);
    assert_eq!(oak.metric(r#"lictor_problems{kind="backup_overdue"}"#), 1.0);
    assert!(oak.put("a") && oak.metric("lictor_backup_age") > 20.0);
    start(&mut oak, &directory, SETTINGS);
    sleep(5);
    assert!(oak.get("/v1/agent/problems").to_string().contains("backup_overdue"), "a restart hides nothing");
    assert_eq!(numbers(&directory), before, "nothing is deleted without a new backup");
    oak.put_ok("/v1/kv/large", &"x".repeat(400_000));
    disk.set_free_bytes(Some((128 << 20) + 700_000));
    sleep(15);
    assert_eq!(numbers(&directory), before, "the server needs space for twice its catalog");
    disk.set_free_bytes(None);
    wait_for_status(&ash, &[]);

    let reload = |settings: &str| {
        oak.folder.write("upload.hcl", &format!("lictor {{ backup {{ {settings} }} }}"));
        oak.run(&["reload"]);
    };
    reload(r#"upload = ["/missing/program", "{file}"]"#);
    wait_for_status(&ash, &["backup_not_uploaded", "oak", "/missing/program"]);
    assert!(oak.metric("lictor_backup_age") < 11.0, "backups continue");
    reload("enabled = false");
    let before = numbers(&directory);
    wait_for_status(&ash, &[]);
    sleep(15);
    assert_eq!((numbers(&directory), oak.get("/v1/agent/backup")), (before, Value::Null));
}

fn wiped_server_keeps_the_former_backups_and_restores_one() {
    const SETTINGS: &str = r#"interval = "5s", keep = 1"#;
    let (mut oak, directory) = (Host::new("oak"), Folder::new());
    start(&mut oak, &directory, SETTINGS);
    oak.wait_for_write("precious");
    let good = wait_for_backup(&oak, 3);
    oak.kill();
    let foreign = ["notes.txt".into(), good.replace("-3.", "-1.") + ".gpg", good.replace("oak", "oak-2")];
    foreign.iter().for_each(|name| directory.write(name, ""));
    oak.data = Folder::new();
    start(&mut oak, &directory, SETTINGS);
    let mut expected = [&foreign[..], &[good.clone(), wait_for_backup(&oak, 5)]].concat();
    let mut found = files(&directory);
    [&mut expected, &mut found].into_iter().for_each(|names| names.sort());
    assert_eq!(found, expected);
    assert_eq!(oak.request("GET", "/v1/kv/precious", "").0, 404);
    oak.run(&["snapshot", "restore", directory.join(good).to_str().unwrap()]);
    oak.wait_for_keys(&["precious".into()]);
}

fn each_server_makes_backups_while_it_has_a_leader() {
    let mut hosts = ["ash", "elm", "oak"].map(Host::new);
    let all = addresses(&hosts);
    let start = |host: &mut Host| {
        host.start(
            &all,
            &["-server", "-bootstrap-expect=3", r#"-hcl=lictor { backup { interval = "10s" } }"#],
        );
    };
    let count = |host: &Host| numbers(&host.data.join("backups")).len();
    hosts.iter_mut().for_each(start);
    hosts[0].wait_for_voters(&["ash", "elm", "oak"]);
    hosts.iter().for_each(|host| drop(wait_for_backup(host, 3)));
    let first = leader(&hosts, &hosts[0]);
    let [second, third] = [(first + 1) % 3, (first + 2) % 3];
    hosts[first].kill();
    [second, third].into_iter().for_each(|at| drop(wait_for_backup(&hosts[at], 4)));
    hosts[second].kill();
    wait_for_status(&hosts[third], &["backup_overdue", "no leader"]);
    let before = count(&hosts[third]);
    sleep(20);
    assert_eq!(count(&hosts[third]), before, "an outdated catalog replaces no backup");
    start(&mut hosts[second]);
    wait_for_backup(&hosts[third], before as u64 + 1);
}
