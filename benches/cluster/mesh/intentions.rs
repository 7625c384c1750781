//! Measures intentions at a client agent: the time until a change holds there, and the cost of `authorize`.

use std::{net::Ipv4Addr, time::Instant};

use serde_json::{Value, json};

use crate::support::{Client, DEADLINE, Outcome, Served, poll};

const METRICS: &str = r#"-hcl=telemetry { prometheus_retention_time = "60s" disable_hostname = true }"#;
const CHANGES: usize = 100;
const REQUESTS: usize = 50_000;
const PATH: &str = "/v1/agent/connect/authorize";

/// Prints one line for a destination with 100 sources, and one for a destination with 10,000.
pub fn run() -> Outcome<()> {
    let addresses = [1, 2, 3, 4].map(|host| Ipv4Addr::new(127, 77, 29, host));
    let join = format!("-retry-join={}", addresses[0]);
    let start = |address| Served::spawn(address, &["-server", "-bootstrap-expect=3", &join, METRICS]);
    let servers = [addresses[0], addresses[1], addresses[2]].map(start);
    let agent = Served::agent_at(addresses[3], &[&join])?;
    let (mut writer, mut reader) = (Client::connect(servers[0].http)?, Client::connect(agent.http)?);
    if !poll(DEADLINE, &mut || writer.exchange("GET", "/v1/connect/ca/roots", "").is_ok_and(|it| it.0)) {
        return Err("the servers have created no authority".into());
    }
    let roots: Value = serde_json::from_slice(&writer.get("/v1/connect/ca/roots")?)?;
    let uri = format!(
        "spiffe://{}/ns/default/dc/dc1/svc/s7",
        roots["TrustDomain"].as_str().ok_or("no trust domain")?
    );
    println!(
        "{:<12}{:>20}{:>20}{:>20}{:>20}",
        "intentions", "change, median ms", "change, max ms", "authorize, us CPU", "requests to servers"
    );
    for count in [100, 10_000] {
        let target = format!("db-{count}");
        let sources: Vec<_> =
            (0..count).map(|at| json!({"Name": format!("s{at}"), "Action": "deny"})).collect();
        writer
            .put("/v1/config", &json!({"Kind": "service-intentions", "Name": target, "Sources": sources}))?;
        let body = json!({"Target": target, "ClientCertURI": uri}).to_string();
        is_authorized(&mut reader, &body)?;
        let millis = change_millis(&mut writer, &mut reader, &target, &body)?;
        let (cpu, requests) = (agent.cpu_micros()?, requests_to(&servers)?);
        for _ in 0..REQUESTS {
            reader.ask("POST", PATH, &body)?;
        }
        let (cpu, requests) =
            ((agent.cpu_micros()? - cpu) / REQUESTS as f64, requests_to(&servers)? - requests);
        println!(
            "{count:<12}{:>20.1}{:>20.1}{cpu:>20.1}{requests:>20}",
            millis[CHANGES / 2],
            millis[CHANGES - 1]
        );
    }
    println!(
        "A change counts from the start of its write. Requests to servers are all those during {REQUESTS} calls."
    );
    Ok(())
}

/// Returns the sorted times from the start of a write at a server until the agent decides by it.
fn change_millis(writer: &mut Client, reader: &mut Client, target: &str, body: &str) -> Outcome<Vec<f64>> {
    let (path, mut millis) =
        (format!("/v1/connect/intentions/exact?source=s7&destination={target}"), Vec::new());
    for allows in [true, false].into_iter().cycle().take(CHANGES) {
        let start = Instant::now();
        writer.put(&path, &json!({"Action": if allows { "allow" } else { "deny" }}))?;
        while is_authorized(reader, body)? != allows {
            if start.elapsed() > DEADLINE {
                return Err("a change has not reached the agent".into());
            }
        }
        millis.push(start.elapsed().as_secs_f64() * 1e3);
    }
    millis.sort_by(f64::total_cmp);
    Ok(millis)
}

/// Returns the decision of the agent. It is an error if no intention has decided.
fn is_authorized(client: &mut Client, body: &str) -> Outcome<bool> {
    let response: Value = serde_json::from_slice(&client.ask("POST", PATH, body)?)?;
    match response["Reason"].as_str().is_some_and(|reason| reason.starts_with("Matched")) {
        true => Ok(response["Authorized"] == true),
        false => Err(response.to_string().into()),
    }
}

/// Returns the number of requests that the servers have received from other agents.
fn requests_to(servers: &[Served]) -> Outcome<u64> {
    let count = |server: &Served| -> Outcome<u64> {
        let text =
            String::from_utf8(Client::connect(server.http)?.get("/v1/agent/metrics?format=prometheus")?)?;
        Ok(text
            .lines()
            .find_map(|line| line.strip_prefix("consul_rpc_request "))
            .ok_or("no metric")?
            .parse()?)
    };
    servers.iter().map(count).sum()
}
