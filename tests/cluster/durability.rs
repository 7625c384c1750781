//! Tests of servers with a data directory: after a kill, with a full disk, and with damaged files.

#![cfg(unix)]

use std::{
    fs,
    process::{Command, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use hickory_proto::rr::RecordType;

use crate::support::{self, Agent, Folder, fresh_address, lictor_path, request};

/// A temporary data directory, deleted when it is dropped.
struct Data(Folder);

impl Data {
    fn new() -> Self {
        Data(Folder::new())
    }

    /// Starts a server with this data directory and waits until it is running.
    fn start(&self, more: &[&str]) -> Agent {
        self.spawn(more).running()
    }

    fn spawn(&self, more: &[&str]) -> Agent {
        Agent::spawn(&[&self.arguments()[..], more].concat(), &[])
    }

    fn arguments(&self) -> [&str; 3] {
        ["-server", "-bootstrap-expect=1", self.flag()]
    }

    fn flag(&self) -> &str {
        Box::leak(format!("-data-dir={}", self.0.display()).into_boxed_str())
    }
}

fn body(node: &str, port: u16) -> String {
    let check =
        format!(r#"{{"Name":"c","CheckID":"c","ServiceID":"web","Status":"passing","Output":"{port}"}}"#);
    format!(
        r#"{{"Node":"{node}","Address":"10.0.0.1","Service":{{"Service":"web","Port":{port}}},"Check":{check}}}"#
    )
}

fn register(agent: &Agent, node: &str, port: u16) -> (u16, String) {
    agent.request("PUT", "/v1/catalog/register", &body(node, port))
}

#[test]
fn restarted_server_has_its_catalog_and_node_id() {
    let data = Data::new();
    let mut agent = data.start(&[]);
    assert_eq!(register(&agent, "ash", 80).0, 200);
    let id = agent.get("/v1/agent/self")["Config"]["NodeID"].clone();
    agent.signal("TERM");
    assert_eq!(agent.exit_code(), Some(1), "exit code of a server that does not leave");
    drop(agent);
    let agent = data.start(&[]);
    assert_eq!(agent.answers("web.service.consul.", RecordType::SRV), ["SRV 1 1 80 ash.node.dc1.consul."]);
    assert_eq!(agent.get("/v1/agent/self")["Config"]["NodeID"], id);
    assert_eq!(register(&agent, "ash", 81).0, 200);
    drop(agent);
    // `bootstrap_expect` is only needed at the first start.
    let agent = Agent::start(&["-server", data.flag()]);
    assert_eq!(agent.answers("web.service.consul.", RecordType::SRV), ["SRV 1 1 81 ash.node.dc1.consul."]);
}

/// The agent is killed several times during writes. Each confirmed registration must be there and complete.
#[test]
fn confirmed_registrations_survive_a_kill() {
    const WRITERS: u16 = 8;
    let (data, mut random) = (Data::new(), fastrand::Rng::with_seed(3));
    let confirmed: Vec<Mutex<u16>> = (0..WRITERS).map(|_| Mutex::new(0)).collect();
    for _ in 0..8 {
        let agent = data.start(&[]);
        for (writer, confirmed) in confirmed.iter().enumerate() {
            // Each writer increments its port. The last write may be stored although it was not confirmed.
            let (confirmed, path) = (*confirmed.lock().unwrap(), format!("/v1/catalog/node/node-{writer}"));
            let port = agent.get(&path)["Services"]["web"]["Port"].as_u64().unwrap_or(0);
            assert!(port >= u64::from(confirmed), "writer {writer}: {port}, confirmed {confirmed}");
        }
        for entry in agent.get("/v1/health/service/web").as_array().unwrap() {
            let (port, output) = (&entry["Service"]["Port"], &entry["Checks"][0]["Output"]);
            assert_eq!(
                output.as_str().unwrap(),
                port.to_string(),
                "service and check are of different writes: {entry}"
            );
        }
        let (http, stopping) = (agent.http(), AtomicBool::new(false));
        thread::scope(|scope| {
            for (writer, confirmed) in confirmed.iter().enumerate() {
                let stopping = &stopping;
                scope.spawn(move || {
                    while !stopping.load(Ordering::Relaxed) {
                        let next = *confirmed.lock().unwrap() + 1;
                        let body = body(&format!("node-{writer}"), next);
                        let sent =
                            std::panic::catch_unwind(|| request(http, "PUT", "/v1/catalog/register", &body));
                        match sent {
                            Ok((200, _)) => *confirmed.lock().unwrap() = next,
                            _ => return,
                        }
                    }
                });
            }
            let enough = random.u16(20..150);
            let sum = || confirmed.iter().map(|confirmed| *confirmed.lock().unwrap()).sum::<u16>();
            let before = sum();
            support::wait_for("writes", || (sum() >= before + enough).then_some(()), || agent.log());
            drop(agent); // kill -9
            stopping.store(true, Ordering::Relaxed);
        });
    }
}

#[test]
fn server_with_a_full_disk_only_answers_queries() {
    let data = Data::new();
    let agent = data.start(&[]);
    assert_eq!(register(&agent, "ash", 80).0, 200);
    drop(agent);
    let agent = data.start(&["-hcl", "lictor { free_bytes_min = 9000000000000000000 }"]);
    let srv = ["SRV 1 1 80 ash.node.dc1.consul."];
    assert_eq!(agent.answers("web.service.consul.", RecordType::SRV), srv);
    let (status, text) = register(&agent, "ash", 81);
    assert_eq!(
        (status, &*text),
        (500, "the disk of the data directory is almost full; writes are rejected until space is available")
    );
    agent.wait_for_log("writes are rejected until there is more space");
    assert_eq!(agent.answers("web.service.consul.", RecordType::SRV), srv);
    let refused = &agent.get("/v1/agent/self")["Stats"]["raft"]["refused_for_space"];
    assert!(refused.as_str().is_some_and(|count| count.parse::<u64>().unwrap() >= 1), "{refused}");
    drop(agent);
    let agent = data.start(&[]);
    assert_eq!(register(&agent, "ash", 81).0, 200);
}

/// A file size limit of the shell makes a write fail. The agent logs the error and ends, and no confirmed write is
/// lost.
#[test]
fn agent_ends_after_a_failed_write() {
    let data = Data::new();
    let mut command = Command::new("/bin/sh");
    let script = "trap '' XFSZ; ulimit -f 2048; exec \"$0\" \"$@\"";
    command.args(["-c", script, lictor_path()]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut agent = Agent::launch(command, fresh_address(), &data.arguments(), &[]).running();
    let note = "x".repeat(4_000);
    let mut acknowledged = 0u16;
    loop {
        let body = format!(
            r#"{{"Node":"n{acknowledged}","Address":"10.0.0.1","Check":{{"Name":"c","Output":"{note}"}}}}"#
        );
        let http = agent.http();
        let sent = std::panic::catch_unwind(|| request(http, "PUT", "/v1/catalog/register", &body));
        match sent {
            Ok((200, _)) => acknowledged += 1,
            _ => break,
        }
    }
    agent.wait_for_log("the log cannot be written: ");
    assert_eq!(agent.exit_code(), Some(1));
    drop(agent);
    assert!(acknowledged > 10);
    let agent = data.start(&[]);
    let nodes = agent.get("/v1/catalog/nodes");
    let names: Vec<&str> =
        nodes.as_array().unwrap().iter().filter_map(|node| node["Node"].as_str()).collect();
    assert!(
        (0..acknowledged).all(|number| names.contains(&&*format!("n{number}"))),
        "{acknowledged}: {names:?}"
    );
}

/// The snapshot files are pipes without a reader, so the thread that writes a snapshot blocks forever.
#[test]
fn agent_can_stop_while_its_disk_hangs() {
    let data = Data::new();
    let mut agent = data.start(&[]);
    let snapshots = data.0.join("raft/snapshots");
    let pipes = (0..500).map(|index| snapshots.join(format!("{index:020}-1.tmp")));
    assert!(Command::new("mkfifo").args(pipes).status().unwrap().success());
    let note = "x".repeat(400_000);
    for node in 0..45 {
        let body =
            format!(r#"{{"Node":"n{node}","Address":"10.0.0.1","Check":{{"Name":"c","Output":"{note}"}}}}"#);
        assert_eq!(agent.request("PUT", "/v1/catalog/register", &body).0, 200);
    }
    agent.signal("TERM");
    assert_eq!(agent.exit_code(), Some(1));
}

#[test]
fn agent_does_not_start_with_a_damaged_log() {
    check_damage("KILL", "raft/log.wal");
    check_damage("TERM", "raft/log.redb");
}

/// Ends an agent with this signal, and damages its last write in this file.
fn check_damage(signal: &str, file: &str) {
    let data = Data::new();
    let mut agent = data.start(&[]);
    assert_eq!(register(&agent, "ash", 80).0, 200);
    agent.signal(signal);
    agent.exit_code();
    let path = data.0.join(file);
    let mut bytes = fs::read(&path).unwrap();
    let name = b"10.0.0.1";
    let at =
        bytes.windows(name.len()).position(|window| window == name).expect("the log contains the address");
    bytes[at] ^= 1;
    fs::write(&path, bytes).unwrap();
    let mut agent = data.spawn(&[]);
    assert_eq!(agent.exit_code(), Some(1));
    agent.wait_for_log(&format!("{} is damaged: ", path.display()));
}

#[test]
fn error_names_an_unusable_data_directory() {
    let data = Data::new();
    let refused = |more: &[&str], text: &str| {
        let mut agent = Agent::spawn(more, &[]);
        assert_eq!(agent.exit_code(), Some(1));
        agent.wait_for_log(text);
    };
    let _holds = data.start(&[]);
    refused(&data.arguments(), "is in use by another agent");
    let consul = Data::new();
    fs::create_dir(consul.0.join("raft")).unwrap();
    refused(&consul.arguments(), "looks like Consul's: it contains ");
}
