//! Programs that write more than the servers can commit. Computing takes no simulated time, so slow syncs set the pace.

use std::{
    io::Write,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use serde_json::{Value, json};

use crate::{
    simulator::{disk::Syncs, links::links, now},
    site::{Site, sleep},
    support::{
        Finished, machine,
        system::{TcpStream, thread},
        try_request,
    },
};

scenarios![
    health_overtakes_large_keys_and_status_names_their_writer,
    health_waits_only_for_small_entries_if_bytes_are_slow,
    burst_of_large_writes_waits_instead_of_failing,
    stalled_uploads_do_not_block_large_writes,
    waiting_write_is_dropped_once_its_caller_has_gone,
    slow_disk_is_no_overload,
    starved_server_is_blamed_instead_of_its_port,
];

const LARGE_BYTES: usize = 450_000;

fn server_and_client() -> [Site; 2] {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    [oak, ash]
}

fn set_syncs(site: &Site, syncs: Syncs) {
    machine(&site.address.to_string()).disk.set_syncs(syncs);
}

/// Writes a key over several connections to each host, at least once and until `check` has ended. All writes must succeed.
fn while_writing(hosts: &[(&Site, usize)], token: &str, bytes: usize, check: impl FnOnce()) {
    let has_ended = &AtomicBool::new(false);
    let path = &format!("/v1/kv/large?token={token}");
    let value = &"x".repeat(bytes);
    let deadline = now() + 60_000;
    thread::scope(|scope| {
        for address in hosts.iter().flat_map(|(site, connections)| vec![site.address; *connections]) {
            scope.spawn(move || {
                loop {
                    let response = try_request((address, 8500).into(), "PUT", path, value).unwrap();
                    assert_eq!(response, (200, "true".into()));
                    if has_ended.load(Relaxed) || now() > deadline {
                        break;
                    }
                }
            });
        }
        check();
        has_ended.store(true, Relaxed);
    });
}

/// Sends the head of a write and a part of its body.
fn begin_write(site: &Site, token: &str, key: &str, sent: usize, length: usize) -> TcpStream {
    let mut stream = TcpStream::connect((site.address, 8500).into()).unwrap();
    let head =
        format!("PUT /v1/kv/{key}?token={token} HTTP/1.1\r\nHost: test\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all((head + &"x".repeat(sent)).as_bytes()).unwrap();
    stream
}

fn health_overtakes_large_keys_and_status_names_their_writer() {
    let [oak, ash] = server_and_client();
    let [fir, ivy] = ["fir", "ivy"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    let admin = oak.token("admin");
    let user = oak.token_with(r#"key_prefix "" { policy = "write" }"#);
    let token: Value = serde_json::from_str(&oak.request(&user, "GET", "/v1/acl/token/self", "").1).unwrap();
    let accessor = token["AccessorID"].as_str().unwrap();
    ash.define(&json!({"name": "job", "check": {"ttl": "1h", "status": "passing"}}));
    oak.wait_for_name("job.service.consul.", &[&ash]);
    set_syncs(&oak, Syncs::Take(400));

    while_writing(&[(&ash, 10), (&oak, 6), (&fir, 6), (&ivy, 6)], &user, LARGE_BYTES, || {
        sleep(3);
        let start = now();
        assert_eq!(ash.request(&admin, "PUT", "/v1/agent/check/fail/service:job", "").0, 200);
        oak.wait_for_name("job.service.consul.", &[]);
        assert!(now() - start <= 2000, "after {} ms", now() - start);
    });
    assert_eq!(ash.request(&admin, "PUT", "/v1/agent/check/pass/service:job", "").0, 200);

    while_writing(&[(&ash, 10)], &user, LARGE_BYTES, || {
        sleep(3);
        fir.wait_for_problem(&["overloaded", "largest writer"]);
        for (token, node, has_accessor) in
            [(&admin, "ash", true), (&fir.token("host"), "ash", false), (&user, "", false)]
        {
            let text = fir.request(token, "GET", "/v1/operator/problems", "").1;
            let problems: Vec<Value> = serde_json::from_str(&text).unwrap();
            let writer = problems.iter().find(|problem| problem["Code"] == "largest_writer").expect(&text);
            assert!(writer["Node"] == node && text.contains(accessor) == has_accessor, "{text}");
        }
    });
    fir.wait_for_status(Finished::is_success);
}

/// Each key takes 450 ms. A change may wait for two keys, and a full entry has three.
fn health_waits_only_for_small_entries_if_bytes_are_slow() {
    let [oak, ash] = server_and_client();
    let admin = oak.token("admin");
    ash.define(&json!({"name": "job", "check": {"ttl": "1h", "status": "passing"}}));
    oak.wait_for_name("job.service.consul.", &[&ash]);
    set_syncs(&oak, Syncs::TakePerMegabyte(1000));

    while_writing(&[(&oak, 6)], &admin, LARGE_BYTES, || {
        let mut delays = Vec::new();
        for (verb, hosts) in [("fail", &[][..]), ("pass", &[&ash]), ("fail", &[])] {
            sleep(3);
            let start = now();
            assert_eq!(ash.request(&admin, "PUT", &format!("/v1/agent/check/{verb}/service:job"), "").0, 200);
            oak.wait_for_name("job.service.consul.", hosts);
            delays.push(now() - start);
        }
        assert!(delays.iter().all(|millis| *millis < 3 * 450), "{delays:?}");
    });
}

/// The burst is larger than the limit of a host in the queue, and than that of the server for forwarded bodies.
fn burst_of_large_writes_waits_instead_of_failing() {
    let [oak, ash] = server_and_client();
    set_syncs(&oak, Syncs::Take(100));
    while_writing(&[(&ash, 60)], &oak.token("admin"), LARGE_BYTES, || {});
    sleep(15);
    assert!(!oak.log().contains("overloaded"));
}

fn stalled_uploads_do_not_block_large_writes() {
    let oak = Site::joined("oak", &[]);
    let admin = oak.token("admin");
    let mut stalled = Vec::from_iter((0..10).map(|_| begin_write(&oak, &admin, "slow", 50_000, LARGE_BYTES)));
    sleep(1);
    let start = now();
    while_writing(&[(&oak, 1)], &admin, LARGE_BYTES, || {});
    assert!(now() - start < 1000);

    stalled[0].write_all("x".repeat(LARGE_BYTES - 50_000).as_bytes()).unwrap();
    sleep(1);
    assert_eq!(oak.request(&admin, "GET", "/v1/kv/slow?raw", "").1.len(), LARGE_BYTES);
}

fn waiting_write_is_dropped_once_its_caller_has_gone() {
    let [oak, ash] = server_and_client();
    let admin = oak.token("admin");
    let send = |site: &Site, key: &str| {
        let stream = begin_write(site, &admin, key, 1, 1);
        thread::park_timeout(Duration::from_millis(200));
        stream
    };
    set_syncs(&oak, Syncs::Hang);
    let _waiting = [send(&oak, "first"), send(&ash, "patient")];
    drop([send(&oak, "gone"), send(&ash, "forwarded")]);
    sleep(2);
    drop(send(&ash, "recent"));
    thread::park_timeout(Duration::from_millis(200));
    set_syncs(&oak, Syncs::Work);
    sleep(2);
    assert_eq!(oak.request(&admin, "GET", "/v1/kv/?keys", "").1.trim(), r#"["first","patient","recent"]"#);
}

fn slow_disk_is_no_overload() {
    let oak = Site::joined("oak", &[]);
    set_syncs(&oak, Syncs::Take(800));
    while_writing(&[(&oak, 20)], &oak.token("admin"), 100, || sleep(25));
    assert!(!oak.log().contains("overloaded"));
}

fn starved_server_is_blamed_instead_of_its_port() {
    let [oak, ash] = server_and_client();
    let status = || ash.run(&["status", "-format=json"]).text();
    sleep(5);
    links().blocked_ports.insert((ash.address.into(), 8300));
    sleep(20);
    assert!(status().contains("port 8300"), "{}", status());

    let program = oak.agent.as_ref().unwrap().program.clone();
    let starve = thread::spawn(move || {
        for _ in 0..80 {
            for (is_frozen, millis) in [(true, 750), (false, 50)] {
                program.set_frozen(is_frozen);
                thread::park_timeout(Duration::from_millis(millis));
            }
        }
    });
    sleep(25);
    let text = status();
    assert!(
        text.contains("overloaded: its work waits for CPU time") && !text.contains("port 8300"),
        "{text}"
    );
    starve.join().unwrap();
    links().heal();
    ash.wait_for_status(Finished::is_success);
}
