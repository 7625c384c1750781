//! Hosts whose address comes late, as that of a tunnel, and hosts that no connection reaches, as behind NAT.

use std::fs;

use serde_json::json;

use super::invited_hosts::roaming_servers;
use crate::{
    simulator::{links::links, now, seed},
    site::{Site, sleep, watch_name},
    support::{Finished, fresh_address, run},
};

scenarios![
    agent_without_its_address_answers_at_once_and_omits_its_own_instances: 0..3,
    member_behind_nat_is_reported_with_its_address_and_port,
    datacenter_behind_nat_stays_a_problem,
    restarts_and_brief_cuts_do_not_make_a_member_unreachable,
    init_refuses_to_advertise_an_address_that_only_this_host_reaches,
    validate_accepts_the_address_of_the_agent_in_a_service,
];

const WEB: &str = "web.service.consul.";

/// The host is a client agent, the only server, or one of three servers.
fn agent_without_its_address_answers_at_once_and_omits_its_own_instances() {
    let kind = seed() % 3;
    let mut others = if kind == 2 { roaming_servers().into() } else { vec![Site::roaming("oak").join(&[])] };
    others.push(Site::roaming("ash").join(&[&others[0].invite(&[])]));
    let mut late = if kind == 0 { others.pop().unwrap() } else { others.remove(0) };
    let others = Vec::from_iter(&others);
    let server = if kind == 0 { others[0] } else { &late };
    let admin = server.token("admin");
    let session = server.create_session(others[0], &["serfHealth"]);
    late.define(&json!({"name": "job", "check": {"ttl": "1h"}}));
    assert_eq!(late.request(&admin, "PUT", "/v1/agent/check/pass/service:job", "").0, 200);
    sleep(90);

    let address = late.host_address().unwrap().to_string().parse().ok();
    late.agent = None;
    late.set_host_address(None);
    let start = now();
    late.start();
    late.agent.as_ref().unwrap().wait_for_log("Consul agent running!");
    assert!(now() - start < 1000, "{} ms", now() - start);
    watch_name(&[&late], WEB, &others, 100);
    late.wait_for_problem(&["address_lost", "is missing on the interface eth0"]);

    late.set_host_address(address);
    let all = [&others[..], &[&late]].concat();
    for site in &all {
        site.wait_for_name(WEB, &all);
        site.wait_for_name("job.service.consul.", &[&late]);
        site.wait_for_status(Finished::is_success);
    }
    assert!(if kind == 0 { others[0] } else { &late }.has_session(&session));
}

/// Lets a host advertise an address at which nothing arrives. Returns that address.
fn hide(site: &mut Site, key: &str) -> String {
    let address = fresh_address();
    links().absent.insert(address.into());
    site.folder.write("nat.hcl", &format!("{key} = \"{address}\""));
    site.start();
    address.to_string()
}

fn reveal(site: &mut Site) {
    fs::remove_file(site.folder.join("nat.hcl")).unwrap();
    site.start();
}

/// Checks for five minutes that the status always has these texts.
fn watch_problem(site: &Site, texts: &[&str]) {
    for _ in 0..150 {
        let status = site.run(&["status"]);
        let has_all = texts.iter().all(|text| status.stdout.contains(text));
        assert!(status.code == Some(1) && has_all, "{}", status.text());
        sleep(2);
    }
}

fn member_behind_nat_is_reported_with_its_address_and_port() {
    let oak = Site::joined("oak", &[]);
    let [fir, mut ash] = ["fir", "ash"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    let address = hide(&mut ash, "advertise_addr");
    sleep(90);
    watch_problem(&fir, &["host_unreachable", &format!("ash at {address}, TCP port 8301"), "VPN"]);
    reveal(&mut ash);
    sleep(30);
    fir.wait_for_status(Finished::is_success);
}

fn datacenter_behind_nat_stays_a_problem() {
    let oak = Site::joined("oak", &[]);
    let mut far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    hide(&mut far, "advertise_addr_wan");
    sleep(120);
    watch_problem(&oak, &["datacenter_unreachable"]);
    reveal(&mut far);
    sleep(60);
    oak.wait_for_status(Finished::is_success);
    oak.wait_for_name("web.service.dc2.consul.", &[&far]);
}

fn restarts_and_brief_cuts_do_not_make_a_member_unreachable() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    for round in 0..8 {
        if round % 2 == 0 {
            ash.start();
        } else {
            links().cut_off(ash.address, &[oak.address]);
            sleep(20);
            links().cuts.clear();
        }
        for _ in 0..15 {
            sleep(1);
            let status = oak.run(&["status"]).stdout;
            assert!(!status.contains("host_unreachable"), "{status}");
        }
    }
}

fn init_refuses_to_advertise_an_address_that_only_this_host_reaches() {
    for address in ["169.254.0.9", "fe80::1", "0.0.0.0"] {
        let refused = run(&mut Site::new("oak").init(&["-advertise", address]));
        assert!(refused.stderr.contains(&format!("-advertise: found {address}")), "{}", refused.text());
    }
}

fn validate_accepts_the_address_of_the_agent_in_a_service() {
    let oak = Site::roaming("oak").join(&[]);
    oak.define(&json!({"name": "db", "address": "{{ GetAgentIP }}"}));
    oak.wait_for_name("db.service.consul.", &[&oak]);
    let printed = oak.run(&["validate", &oak.folder.display().to_string()]).success();
    assert!(!printed.contains("template"), "{printed}");
}
