//! Tests of near instances and of the failover of prepared queries, with tokens, TLS, client agents, two datacenters and
//! the released program.

use hickory_proto::rr::{Record, RecordType};
use serde_json::{Value, json};

use crate::support::{Agent, Folder, ask_tcp, host::Host, run_cli, try_request, wait_for};

const SERVER: [&str; 2] = ["-server", "-bootstrap-expect=1"];
const WEB: &str = "web.service.consul.";

/// Repeats a write until it succeeds.
fn write(agent: &Agent, method: &str, path: &str, body: &Value) {
    let send = || try_request(agent.http(), method, path, &body.to_string()).ok();
    wait_for(
        path,
        || send().filter(|(status, _)| *status == 200),
        || format!("{:?}\n{}", send(), agent.log()),
    );
}

/// Registers the instance of `web` with the address `10.0.ZONE.NUMBER`, on a node of its own.
fn register(agent: &Agent, zone: u8, number: u8, status: &str) {
    let body = json!({
        "Node": format!("node-{zone}-{number}"),
        "Address": format!("10.0.{zone}.{number}"),
        "Locality": {"Region": if zone < 4 { "eu" } else { "us" }, "Zone": format!("z{zone}")},
        "Service": {"Service": "web"},
        "Check": {"Name": "up", "ServiceID": "web", "Status": status},
    });
    write(agent, "PUT", "/v1/catalog/register", &body);
}

/// Waits until a query over TCP has the instances of these zones, and this many.
fn wait_for_zones(agent: &Agent, zones: &[u8], count: usize) {
    let ask = || ask_tcp(agent.dns(), WEB, RecordType::A).answers;
    let is_expected = || {
        let zone = |record: &Record| record.data.to_string().split('.').nth(2)?.parse().ok();
        let found: Vec<u8> = ask().iter().filter_map(zone).collect();
        (found.len() == count && found.iter().all(|zone| zones.contains(zone))).then_some(())
    };
    wait_for(&format!("{count} instances in the zones {zones:?}"), is_expected, || format!("{:?}", ask()));
}

fn wait_for_explanation(agent: &Agent, name: &str, text: &str) {
    let explain = || run_cli(agent, &["explain", name]).0;
    wait_for(text, || explain().contains(text).then_some(()), explain);
}

fn wait_for_zone_of_node(server: &Agent, node: &str, zone: &str) {
    let found = || server.get(&format!("/v1/catalog/node/{node}"))["Node"].clone();
    let expected = json!({"Region": "eu", "Zone": zone});
    wait_for(zone, || (found()["Locality"] == expected).then_some(()), || found().to_string());
}

fn in_zone(zone: u8) -> String {
    format!(
        r#"locality {{ region = "eu" zone = "z{zone}" }} lictor {{ dns {{ prefer = {{ "*" = "zone" }} }} }}"#
    )
}

#[test]
fn each_agent_answers_with_the_instances_near_itself() {
    let [mut north, mut south, mut client, mut forwarding] = ["oak", "elm", "fir", "yew"].map(Host::new);
    north.start(&[], &[&SERVER[..], &["-datacenter=north", &format!("-hcl={}", in_zone(3))]].concat());
    north.wait_for_log("agent running!");
    let folder = Folder::new();
    folder.write("near.hcl", &in_zone(1));
    let file = format!("-config-file={}", folder.join("near.hcl").display());
    client.start(&[north.address], &["-datacenter=north", &file]);
    let no_replica = "-hcl=dns_config { allow_stale = false }";
    forwarding.start(&[north.address], &["-datacenter=north", no_replica, &format!("-hcl={}", in_zone(2))]);
    south.primary = Some("north");
    let join = format!("-retry-join-wan={}", north.address);
    south.start(&[], &[&SERVER[..], &["-datacenter=south", &join, "-retry-interval-wan=1s"]].concat());
    for zone in 1..=4 {
        (1..=4).for_each(|number| register(&north, zone, number, "passing"));
    }
    for (agent, zone) in [(&client, 1), (&forwarding, 2), (&north, 3)] {
        agent.wait_for_log("agent running!");
        wait_for_zones(agent, &[zone], 4);
        let reason =
            format!("level zone: in the zone z{zone}, at least half of the instances are healthy (4 of 4)");
        wait_for_explanation(agent, "web", &reason);
    }
    wait_for_zone_of_node(&north, "fir", "z1");
    wait_for_zone_of_node(&north, "oak", "z3");

    (1..=3).for_each(|number| register(&north, 1, number, "critical"));
    wait_for_zones(&client, &[1, 2, 3], 9);
    wait_for_explanation(&client, "web", "left out: prefer limits the response to the region eu");
    folder.write("near.hcl", &in_zone(2));
    client.run(&["reload"]);
    wait_for_zones(&client, &[2], 4);
    wait_for_zone_of_node(&north, "fir", "z2");
    folder.write(
        "pay.hcl",
        r#"service { name = "pay" port = 80 locality { zone = "z9" } connect { sidecar_service {} } }"#,
    );
    client.run(&["services", "register", &folder.join("pay.hcl").display().to_string()]);
    for id in ["pay", "pay-sidecar-proxy"] {
        assert_eq!(client.get("/v1/agent/services")[id]["Locality"]["Zone"], "z9", "{id}");
    }
    wait_for_explanation(
        &client,
        "service.north.consul",
        "expected [TAG.]SERVICE.service[.DATACENTER].DOMAIN",
    );

    // The prepared queries of `south` fail over to the datacenter in which they are asked.
    south.wait_for_log("agent running!");
    let db = json!({"Node": "db", "Address": "10.9.0.1", "Service": {"Service": "db"}});
    write(&north, "PUT", "/v1/catalog/register", &db);
    for (name, failover) in
        [("nearest", json!({"NearestN": 1})), ("listed", json!({"Datacenters": ["north"]}))]
    {
        write(
            &south,
            "POST",
            "/v1/query",
            &json!({"Name": name, "Service": {"Service": "db", "Failover": failover}}),
        );
        for agent in [&north, &client, &forwarding] {
            agent.wait_for_answers(&format!("{name}.query.south.consul."), RecordType::A, &["A 10.9.0.1"]);
        }
        let executed = client.get(&format!("/v1/query/{name}/execute?dc=south"));
        assert_eq!((&executed["Datacenter"], &executed["Failovers"]), (&json!("north"), &json!(1)));
    }
    // The replica has the prepared queries once it has this later service.
    south.register_web();
    let has_replica = || {
        let (_, metrics) = north.request("GET", "/v1/agent/metrics?format=prometheus", "");
        metrics.contains(r#"lictor_replica_age{datacenter="south"}"#).then_some(())
    };
    wait_for("a replica of south", has_replica, || north.log());
    north.wait_for_addresses("web.service.south.consul", 1, false);
    south.kill();
    for agent in [&north, &client] {
        agent.wait_for_answers("nearest.query.south.consul.", RecordType::A, &["A 10.9.0.1"]);
    }
}
