//! An agent that is cut off from the servers learns by gossip which failures the other hosts have written.

use serde_json::{Value, json};

use crate::{
    simulator::{links::links, seed},
    site::{Program, Site, servers, sleep, watch_name},
    world::World,
};

scenarios![
    host_that_is_set_up_by_hand_loses_a_failed_instance_within_90_seconds,
    invited_host_loses_failed_and_removed_instances_within_90_seconds: 0..2,
    outage_of_the_servers_changes_no_tag,
    crashed_host_returns_during_an_outage: 0..2,
    restart_beside_working_servers_sends_no_report,
];

const DB: &str = "db.service.consul.";

/// Returns the tags of the living members that belong to reports of health.
fn report_tags(members: &Value) -> Vec<String> {
    let living = members.as_array().unwrap().iter().filter(|member| member["Status"] == 1);
    let names = living.flat_map(|member| member["Tags"].as_object().unwrap().keys().cloned());
    names.filter(|name| ["lictor_health", "lictor_failed", "lictor_cut_off"].contains(&&**name)).collect()
}

fn report_tags_at(site: &Site, token: &str) -> Vec<String> {
    report_tags(&serde_json::from_str(&site.request(token, "GET", "/v1/agent/members", "").1).unwrap())
}

fn start_db(site: &Site) -> Program {
    let program = Program::start();
    site.define(&program.service("db", json!({"interval": "1s"})));
    program
}

fn host_that_is_set_up_by_hand_loses_a_failed_instance_within_90_seconds() {
    World::run(&[(3, 2)], "", |world| {
        let check = json!({"Name": "disk", "TTL": "1h", "Status": "passing"});
        world.api(4).put("/v1/agent/check/register", &check.to_string()).unwrap();
        world.wait_for_web(&[3], "dc1", &world.all());
        sleep(20);
        world.network.block_port(3, 8300);
        world.api(4).put("/v1/agent/check/fail/disk", "").unwrap();
        let has_instance = |world: &World| {
            world.api(3).resolve("web.service.consul").unwrap().addresses.contains(&world.hosts[4].address)
        };
        let secs = (0..=90).take_while(|_| has_instance(world)).inspect(|_| sleep(1)).count();
        println!("the instance has left after {secs} s");
        assert!(secs <= 90);
        sleep(10);
        world.api(4).put("/v1/agent/check/pass/disk", "").unwrap();
        sleep(5);
        assert!(has_instance(world));
        world.api(4).put("/v1/agent/check/fail/disk", "").unwrap();
        sleep(5);
        assert!(!has_instance(world));

        world.network.heal();
        world.wait("the end of all reports", |world| {
            let tags = report_tags(&world.api(0).get("/v1/agent/members")?);
            assert!(!has_instance(world));
            if tags.is_empty() { Ok(()) } else { Err(format!("{tags:?}")) }
        });
    });
}

/// With odd seeds, the host that is cut off is ephemeral.
fn invited_host_loses_failed_and_removed_instances_within_90_seconds() {
    let oak = Site::joined("oak", &[]);
    let [ash, mut fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    let flags: &[&str] = if seed() % 2 == 1 { &["-ephemeral"] } else { &[] };
    let ivy = Site::joined("ivy", &[&oak.invite(flags)]);
    let mut programs = [&oak, &ash].map(start_db);
    let admin = oak.token("admin");
    let send = |path: &str, body: &str| assert_eq!(fir.request(&admin, "PUT", path, body).0, 200);
    send("/v1/agent/service/register", r#"{"Name": "db"}"#);
    ivy.wait_for_name(DB, &[&oak, &ash, &fir]);
    // A host that has just started would list all its instances.
    sleep(320);

    links().blocked_ports.insert((ivy.address.into(), 8300));
    programs[1].set_running(false);
    send("/v1/agent/service/deregister/db", "");
    sleep(90);
    watch_name(&[&ivy], DB, &[&oak], 20);
    fir.stop();
    fir.restart();
    sleep(3);
    watch_name(&[&ivy], DB, &[&oak], 20);
    watch_name(&[&ivy], "web.service.consul.", &[&oak, &ash, &fir, &ivy], 1);
    links().heal();
    watch_name(&[&ivy, &ash], DB, &[&oak], 60);
    assert_eq!(report_tags_at(&oak, &admin), [""; 0]);
}

fn outage_of_the_servers_changes_no_tag() {
    let mut servers = servers();
    let admin = servers[0].token("admin");
    let [ash, fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&servers[0].invite(&[])]));
    let mut programs = [&ash, &fir].map(start_db);
    programs[0].set_running(false);
    fir.wait_for_name(DB, &[&fir]);
    sleep(30);
    // This agent keeps the token in its cache.
    assert_eq!(report_tags_at(&fir, &admin), [""; 0]);
    servers.iter_mut().for_each(|server| server.agent = None);
    for _ in 0..30 {
        sleep(5);
        assert_eq!(report_tags_at(&fir, &admin), [""; 0]);
    }
    watch_name(&[&ash, &fir], DB, &[&fir], 1);
}

/// With odd seeds, the agent has only been cut off.
fn crashed_host_returns_during_an_outage() {
    let mut servers = servers();
    let [mut ash, fir, ivy] =
        ["ash", "fir", "ivy"].map(|name| Site::joined(name, &[&servers[0].invite(&[])]));
    let _program = start_db(&ash);
    fir.wait_for_name(DB, &[&ash]);
    sleep(20);
    let has_crashed = seed().is_multiple_of(2);
    if has_crashed {
        ash.agent = None;
    } else {
        let others = servers.iter().chain([&fir, &ivy]).map(|site| site.address);
        links().cut_off(ash.address, &Vec::from_iter(others));
    }
    fir.wait_for_name(DB, &[]);
    sleep(20);
    servers.iter_mut().for_each(|server| server.agent = None);
    sleep(20);

    if has_crashed {
        ash.restart();
    } else {
        links().heal();
    }
    [&ash, &fir, &ivy].iter().for_each(|site| site.wait_for_name(DB, &[&ash]));
    watch_name(&[&ash, &fir, &ivy], DB, &[&ash], 40);
}

/// All agents restart in an upgrade.
fn restart_beside_working_servers_sends_no_report() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    let _program = start_db(&ash);
    oak.wait_for_name(DB, &[&ash]);
    sleep(20);
    ash.agent = None;
    ash.restart();
    for _ in 0..20 {
        assert_eq!(report_tags_at(&oak, &oak.token("admin")), [""; 0]);
        sleep(1);
    }
}
