//! BIND judges how an agent with zone files resolves names. Both get the same random zones and the same recursor.
#![cfg(target_os = "linux")]

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    process::Command,
};

use hickory_proto::{op::ResponseCode, rr::RecordType};
use serde_json::json;

use crate::{
    resolvers::{free_address, start_server},
    support::{
        Agent, Folder, Process, ask_with_edns,
        random_zone::{HEAD, NAMES, zone},
        require, wait_for,
    },
};

const SEEDS: u64 = 200;

fn start_bind(folder: &Folder, options: &str, zones: &str) -> (SocketAddr, Process) {
    let address = free_address();
    let file = format!("{}.conf", address.port());
    let text = format!(
        "options {{ directory \"{}\"; pid-file none; session-keyfile none; notify no; dnssec-validation no;\n\
         listen-on port {} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }}; {options} }};\ncontrols {{ }};\n{zones}",
        folder.display(),
        address.port()
    );
    folder.write(&file, &text);
    let process = start_server(address, Command::new("named").args(["-g", "-c"]).arg(folder.join(file)));
    process.wait_for_log("all zones loaded");
    (address, process)
}

fn forward_to(server: SocketAddr) -> String {
    format!("forward only; forwarders {{ {} port {}; }};", server.ip(), server.port())
}

fn resolve(server: SocketAddr, name: &str) -> (ResponseCode, BTreeSet<IpAddr>) {
    let reply = ask_with_edns(server, name, RecordType::A);
    (reply.metadata.response_code, reply.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
}

#[test]
fn names_of_random_zones_resolve_as_in_bind() {
    require!("named");
    let (folder, zones) = (Folder::new(), Folder::new());
    folder.write(
        "root",
        &format!("{HEAD}ns.elsewhere.test. A 127.0.0.1\n*.elsewhere.test. A 203.0.113.1\n* A 203.0.113.1\n"),
    );
    let (public, _public) =
        start_bind(&folder, "recursion no;", r#"zone "." { type primary; file "root"; };"#);

    let mut declared = String::new();
    for seed in 0..SEEDS {
        let file = format!("z{seed}.example.zone");
        zones.write(&file, &zone(seed));
        declared += &format!("zone \"z{seed}.example\" {{ type primary; file {:?}; }};\n", zones.join(file));
    }
    let config =
        json!({"recursors": [public], "lictor": {"dns": {"zones": [&*zones]}}, "service": {"name": "pay"}});
    let agent = Agent::start_with(&["-dev"], &[("zones.json", &config.to_string())]);
    wait_for("the service", || resolve(agent.dns(), "pay.service.consul.").1.pop_first(), || agent.log());
    declared += &format!("zone \"consul\" {{ type forward; {} }};\n", forward_to(agent.dns()));
    let (judge, _judge) = start_bind(&folder, &forward_to(public), &declared);

    let mut differences = Vec::new();
    for seed in 0..SEEDS {
        for name in NAMES.map(|name| format!("{name}.z{seed}.example.")) {
            let (found, expected) = (resolve(agent.dns(), &name), resolve(judge, &name));
            if found != expected {
                differences.push(format!("{name} is {found:?} instead of {expected:?} in\n{}", zone(seed)));
            }
        }
    }
    assert!(
        differences.is_empty(),
        "{} differences, such as:\n{}",
        differences.len(),
        differences[..differences.len().min(8)].join("\n")
    );
}
