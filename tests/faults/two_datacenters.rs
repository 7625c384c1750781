//! Runs the example with two datacenters, in a network namespace of its own because its addresses are fixed.

use std::{fs, process::Command};

use hickory_proto::rr::RecordType;
use serde_json::Value;

use crate::network::Network;
use crate::support::{self, Folder, examples, lictor_path, request, try_ask, wait_for};

/// A replica has an age once its first copy is complete.
fn wait_for_replica_of_south() {
    let metrics = || request(([127, 0, 3, 4], 8500).into(), "GET", "/v1/agent/metrics", "").1;
    let is_age =
        |gauge: &Value| gauge["Name"] == "lictor.fir.replica.age" && gauge["Labels"]["datacenter"] == "south";
    let has_age = || {
        // A query starts the replica only once the agent has learned of the datacenter, which has just joined.
        try_ask(([127, 0, 3, 4], 8600).into(), "web.service.south.consul", RecordType::A).ok()?;
        let metrics: Value = serde_json::from_str(&metrics()).ok()?;
        metrics["Gauges"].as_array()?.iter().any(is_age).then_some(())
    };
    wait_for("the replica of south", has_age, metrics);
}

#[test]
fn commands_of_the_example_work() {
    Network::isolate(|_| {
        let (folder, data) = (examples().join("two-datacenters"), Folder::new());
        let run = |words: &str| {
            let mut command = Command::new("sh");
            command.args(["-c", words]).current_dir(&folder).env("LICTOR_DATA", &data);
            command.env("LICTOR", lictor_path()).env("CONSUL_HTTP_ADDR", "127.0.3.4:8500");
            support::run(&mut command).success()
        };
        let readme = fs::read_to_string(folder.join("README.md")).unwrap();
        let mut steps = 0;
        for line in readme.lines() {
            if line == "./cluster cut" {
                wait_for_replica_of_south();
            }
            if line.starts_with("./cluster ") {
                run(line);
            } else if line.starts_with("lictor ") {
                let output = run(&line.replacen("lictor", lictor_path(), 1));
                match line.contains("members") {
                    true => assert_eq!(output.lines().count(), 7, "{output}"),
                    false => assert_eq!(output, "north\nsouth\n"),
                }
            } else if let Some(words) = line.strip_prefix("dig @127.0.3.4 -p 8600 ") {
                let name = words.trim_start_matches("+short ");
                let expected = if name.contains("south") { "127.0.4.4" } else { "127.0.3.4" };
                let answers = || try_ask(([127, 0, 3, 4], 8600).into(), name, RecordType::A).unwrap().answers;
                let found = || answers().iter().any(|one| one.data.to_string() == expected).then_some(());
                wait_for(line, found, || format!("{:?}", answers()));
            } else if let Some(address) = line.strip_prefix("curl '127.0.3.4:8500") {
                let path = address.trim_end_matches('\'');
                let (status, body) = request(([127, 0, 3, 4], 8500).into(), "GET", path, "");
                assert!(status == 200 && body.contains("127.0.4.4"), "{line}: {status} {body}");
            } else {
                continue;
            }
            steps += 1;
        }
        assert!(steps > 10, "{steps} commands in the README");
        assert!(!data.exists(), "the data directory is deleted");
    });
}
