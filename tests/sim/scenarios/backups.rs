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
    server_without_the_block_has_backups_and_undo_files,
    restarts_and_wrong_clocks_neither_flood_nor_postpone_backups,
    failing_backups_and_uploads_are_problems_at_a_client_agent,
    wiped_server_keeps_the_former_backups_and_restores_one,
    each_server_makes_backups_while_it_has_a_leader,
    numbers_grow_across_servers_with_wrong_clocks_and_replacements,
    numbers_grow_across_restores_into_new_servers,
    numbers_grow_after_a_restart_without_files_and_with_an_earlier_clock,
    backups_with_counted_numbers_are_deleted_first,
    deleted_backup_is_made_again_without_a_flood,
    directory_with_a_variable_is_a_problem_until_a_reload,
];

const YEAR_SECS: i64 = 365 * 24 * 60 * 60;

fn server_without_the_block_has_backups_and_undo_files() {
    let [mut oak, mut ash] = ["oak", "ash"].map(Host::new);
    oak.start(&[], &["-server", "-bootstrap"]);
    ash.start(&[oak.address], &[]);
    oak.wait_for_write("a");
    wait_for("a backup", || oak.get("/v1/agent/backup")["Last"]["File"].as_str().map(drop), || oak.log());
    let (_, hint, _) = run_cli(&ash, &["kv", "delete", "-recurse", "a"]);
    assert!(hint.contains("backups/.undo/before-delete-keys"), "{hint}");
    assert_eq!(ash.get("/v1/agent/backup"), Value::Null);
}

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
    let mut numbers: Vec<u64> = files(directory).iter().map(|name| number(name)).collect();
    numbers.sort_unstable();
    numbers
}

fn number(name: &str) -> u64 {
    name.rsplit('-').next().and_then(|end| end.strip_suffix(".snap")?.parse().ok()).expect(name)
}

fn last_backup(agent: &Agent) -> Option<String> {
    agent.get("/v1/agent/backup")["Last"]["File"].as_str().map(String::from)
}

/// Waits until the agent has a backup, and returns its name.
fn wait_for_backup(agent: &Agent) -> String {
    wait_for("a backup", || last_backup(agent), || agent.log())
}

/// Waits for this number of further backups, and returns the name of the last one.
fn wait_for_further(agent: &Agent, count: usize) -> String {
    let mut last = last_backup(agent);
    for _ in 0..count {
        let further = || last_backup(agent).filter(|name| Some(name) != last.as_ref());
        last = Some(wait_for("a further backup", further, || agent.log()));
    }
    last.unwrap()
}

fn set_clock(host: &Host, years: i64) {
    machine(&host.address.to_string()).clock.store(years * YEAR_SECS, Relaxed);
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
        wait_for_backup(&oak);
        sleep(10);
    }
    let last = |oak: &Host| number(&wait_for_backup(oak));
    let first = last(&oak);
    assert_eq!(numbers(&directory), [first]);
    assert!((29.0..45.0).contains(&oak.metric("lictor_backup_age")), "a restart keeps the age");
    clock.store(10 * YEAR_SECS, Relaxed);
    sleep(5);
    assert_eq!(numbers(&directory), [first], "a step of the clock makes no backup");
    sleep(30);
    let second = last(&oak);
    assert_eq!(numbers(&directory), [first, second], "a restart does not postpone the next one");
    clock.store(0, Relaxed);
    start(&mut oak, &directory, SETTINGS);
    sleep(5);
    assert_eq!(numbers(&directory), [second, second + 1], "a backup from the future does not count");
    clock.store(-10 * YEAR_SECS, Relaxed);
    sleep(60);
    assert_eq!(
        numbers(&directory),
        [second + 1, second + 2],
        "the backup with the latest date is the oldest one"
    );
}

fn failing_backups_and_uploads_are_problems_at_a_client_agent() {
    const SETTINGS: &str = r#"interval = "10s", keep = 2"#;
    let (mut oak, mut ash, directory) = (Host::new("oak"), Host::new("ash"), Folder::new());
    start(&mut oak, &directory, SETTINGS);
    ash.start(&[oak.address], &["-hcl=lictor { backup {} }"]);
    ash.wait_for_log("agent running!");
    wait_for_further(&oak, 2);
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
    let good = wait_for_further(&oak, 2);
    oak.kill();
    let foreign = ["notes.txt".into(), format!("{good}.gpg"), good.replace("oak", "oak-2")];
    foreign.iter().for_each(|name| directory.write(name, ""));
    oak.data = Folder::new();
    start(&mut oak, &directory, SETTINGS);
    let mut expected = [&foreign[..], &[good.clone(), wait_for_further(&oak, 3)]].concat();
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
    // A follower gets the first token a moment after the leader.
    hosts[0].wait_for_write("a");
    hosts.iter().for_each(|host| host.wait_for_keys(&["a".into()]));
    hosts.iter().for_each(|host| drop(wait_for_further(host, 1)));
    let first = leader(&hosts, &hosts[0]);
    let [second, third] = [(first + 1) % 3, (first + 2) % 3];
    hosts[first].kill();
    [second, third].into_iter().for_each(|at| drop(wait_for_further(&hosts[at], 2)));
    hosts[second].kill();
    wait_for_status(&hosts[third], &["backup_overdue", "no leader"]);
    let before = count(&hosts[third]);
    sleep(20);
    assert_eq!(count(&hosts[third]), before, "an outdated catalog replaces no backup");
    start(&mut hosts[second]);
    wait_for("a further backup", || (count(&hosts[third]) > before).then_some(()), || hosts[third].log());
}

fn numbers_grow_across_servers_with_wrong_clocks_and_replacements() {
    let mut hosts = ["ash", "elm", "oak"].map(Host::unsecured);
    let all = addresses(&hosts);
    let start = |host: &mut Host| {
        host.start(
            &all,
            &["-server", "-bootstrap-expect=3", r#"-hcl=lictor { backup { interval = "20s" } }"#],
        );
        host.wait_for_log("agent running!");
    };
    hosts.iter_mut().for_each(start);
    hosts[0].wait_for_voters(&["ash", "elm", "oak"]);
    hosts.iter().for_each(|host| drop(wait_for_backup(host)));

    // The only server that has made a backup with the wrong clock loses all its files.
    set_clock(&hosts[0], 10);
    let from_the_future = number(&wait_for_further(&hosts[0], 1));
    sleep(2);
    hosts[0].kill();
    hosts[0].data = Folder::new();
    set_clock(&hosts[0], -10);
    let of_another_server = number(&wait_for_further(&hosts[1], 1));
    assert!(of_another_server > from_the_future, "{of_another_server} after {from_the_future}");
    start(&mut hosts[0]);
    let of_the_replacement = number(&wait_for_backup(&hosts[0]));
    assert!(of_the_replacement > of_another_server, "{of_the_replacement} after {of_another_server}");
}

fn numbers_grow_across_restores_into_new_servers() {
    const SETTINGS: &str = r#"interval = "10s""#;
    let mut hosts = ["ash", "elm", "oak", "yew"].map(Host::unsecured);
    let directories = [(); 3].map(|()| Folder::new());
    let restore = |host: &Host, file: &Path| {
        wait_for_backup(host);
        host.run(&["snapshot", "restore", file.to_str().unwrap()]);
        wait_for_further(host, 1)
    };
    start(&mut hosts[0], &directories[0], SETTINGS);
    let old = directories[0].join(wait_for_backup(&hosts[0]));
    let lost = wait_for_further(&hosts[0], 4);
    hosts[0].kill();

    start(&mut hosts[1], &directories[1], SETTINGS);
    let second = restore(&hosts[1], &old);
    assert!(number(&second) > number(&lost), "the restored backup is not the newest: {second} after {lost}");
    hosts[1].kill();

    set_clock(&hosts[2], -10);
    start(&mut hosts[2], &directories[2], SETTINGS);
    let third = restore(&hosts[2], &directories[1].join(&second));
    assert!(number(&third) > number(&second), "the clock is behind: {third} after {second}");
    hosts[2].kill();

    set_clock(&hosts[3], -10);
    start(&mut hosts[3], &directories[2], SETTINGS);
    let fourth = wait_for_backup(&hosts[3]);
    assert!(number(&fourth) > number(&third), "the directory is shared: {fourth} after {third}");
}

fn numbers_grow_after_a_restart_without_files_and_with_an_earlier_clock() {
    let mut oak = Host::unsecured("oak");
    let directories = [Folder::new(), Folder::new()];
    start(&mut oak, &directories[0], "");
    let first = number(&wait_for_backup(&oak));
    sleep(1);
    set_clock(&oak, -10);
    start(&mut oak, &directories[1], "");
    assert_eq!(number(&wait_for_backup(&oak)), first + 1);
}

/// 0.1.0 counts the backups of each server from 1.
fn backups_with_counted_numbers_are_deleted_first() {
    const SETTINGS: &str = r#"interval = "20s", keep = 2"#;
    let (mut oak, directory) = (Host::unsecured("oak"), Folder::new());
    start(&mut oak, &directory, SETTINGS);
    let name = wait_for_backup(&oak);
    oak.kill();
    let with_number = |new: u64| name.replace(&format!("-{}.snap", number(&name)), &format!("-{new}.snap"));
    fs::copy(directory.join(&name), directory.join(with_number(9))).unwrap();
    fs::rename(directory.join(&name), directory.join(with_number(10))).unwrap();
    directory.write(&with_number(u64::MAX).replace("oak", "elm"), "");
    start(&mut oak, &directory, SETTINGS);
    assert_eq!(wait_for_backup(&oak), with_number(10), "the schedule continues");
    let new = number(&wait_for_further(&oak, 1));
    assert_eq!(numbers(&directory), [10, new, u64::MAX]);
    assert!(new < u64::MAX, "a foreign file does not use up the numbers");
}

fn deleted_backup_is_made_again_without_a_flood() {
    let (mut oak, folder) = (Host::unsecured("oak"), Folder::new());
    let directory = folder.join("backups");
    start(&mut oak, &directory, "");
    let first = number(&wait_for_backup(&oak));
    fs::remove_dir_all(&directory).unwrap();
    sleep(11);
    assert!(matches!(numbers(&directory)[..], [second] if second > first), "{}", oak.log());
    oak.wait_for_log("the last one was deleted");
    wait_for_status(&oak, &[]);

    // Another program takes each file away.
    let mut taken = 0;
    for _ in 0..200 {
        for name in files(&directory).iter().filter(|name| name.ends_with(".snap")) {
            fs::remove_file(directory.join(name)).unwrap();
            taken += 1;
        }
        sleep(1);
    }
    assert_eq!(taken, 5, "the pauses are 10, 20, 40 and 80 s");
    wait_for_status(&oak, &["backup_overdue", "lictor.backup.upload", "was deleted"]);
    sleep(120);
    wait_for_status(&oak, &[]);
    assert_eq!(numbers(&directory).len(), 1);
}

fn directory_with_a_variable_is_a_problem_until_a_reload() {
    let (mut oak, folder) = (Host::new("oak"), Folder::new());
    oak.start(&[], &["-server", "-bootstrap-expect=1"]);
    oak.wait_for_write("a");
    let reload = |directory: &Path| {
        oak.folder.write("backup.hcl", &format!("lictor {{ backup {{ directory = {directory:?} }} }}"));
        oak.run(&["reload"]);
    };
    let directory = folder.join("$HOME/x");
    reload(&directory);
    oak.wait_for_log("its variable is not expanded");
    wait_for_status(&oak, &["backup_not_uploaded", "not expanded", "lictor.backup.upload"]);
    assert!(
        directory.join(wait_for_backup(&oak)).exists(),
        "a backup in the wrong place is better than none"
    );
    reload(&folder.join("x"));
    wait_for_status(&oak, &[]);
}
