//! `lictor hosts`, and the hosts from `lictor invite -ephemeral`.

use serde_json::Value;

use crate::{
    site::{Site, servers, sleep},
    support::{DEADLINE, Finished, wait_for},
};

scenarios![
    hosts_of_all_datacenters_are_listed,
    services_of_a_host_are_changed,
    ephemeral_hosts_are_removed_when_they_leave,
    ephemeral_host_is_removed_after_an_hour_as_failed,
];

const WEB: &str = "web.service.consul.";

/// Returns the lines of a table, with one space between the cells.
fn rows(table: &str) -> Vec<String> {
    table.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect()
}

/// Waits until `lictor hosts` has exactly these nodes.
#[track_caller]
fn wait_for_hosts(site: &Site, expected: &[&str]) {
    let list = || site.run(&["hosts"]);
    let names = || Vec::from_iter(list().stdout.lines().skip(1).map(|line| line[..3].to_string()));
    wait_for("the list of hosts", || (names() == expected).then_some(()), || list().text());
}

#[track_caller]
fn assert_refused(finished: Finished, reason: &str) {
    assert!(!finished.is_success() && finished.stderr.contains(reason), "{}", finished.text());
}

fn hosts_of_all_datacenters_are_listed() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&["-services=Web,api-*", "-ephemeral"])]);
    let mut elm = Site::joined("elm", &[&oak.invite(&[])]);
    let mut far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    drop(Site::joined("yew", &[&oak.invite(&[])]));
    oak.run(&["remove", "yew"]).success();
    elm.agent = None;
    sleep(30);

    let admin = format!("-token={}", oak.token("admin"));
    let json: Value = serde_json::from_str(&oak.run(&["hosts", "-format=json", "ELM"]).success()).unwrap();
    let (contact, version) = (json[0]["LastContact"].as_str().unwrap(), env!("CARGO_PKG_VERSION"));
    let time = |key: &str| json[0][key].as_str().unwrap().parse::<chrono::DateTime<chrono::Utc>>().unwrap();
    assert_eq!(((time("Expires") - time("KeySince")).num_hours() + 1) / 24, 90);
    let day = time("Expires").date_naive();
    let expected = [
        "Node Datacenter Role Version Status Last contact Expires Services".to_string(),
        format!("ash dc1 ephemeral {version} alive now {day} web,api-*"),
        format!("elm dc1 client {version} failed {contact} {day} *"),
        format!("oak dc1 server {version} alive now {day} *"),
        format!("far dc2 server {version} alive now {day} *"),
    ];
    assert_eq!(rows(&oak.run(&["hosts"]).success()), expected);
    assert_eq!(rows(&ash.run(&["hosts", &admin]).success()), expected);
    assert_eq!(rows(&ash.run(&["hosts", &admin, "-datacenter=DC2"]).success())[1..], expected[4..]);
    assert_refused(ash.run(&["hosts"]), "acl:read");
    assert_refused(oak.run(&["hosts", "yew"]), r#"found no invited host "yew" in dc1, dc2"#);

    far.agent = None;
    let partial = oak.run(&["hosts"]);
    assert_eq!(rows(&partial.stdout), expected[..4]);
    assert_refused(partial, "Error listing the hosts of dc2");

    elm.start();
    let row = || rows(&oak.run(&["hosts", "-datacenter=dc1", "-format=json", "elm"]).success()).concat();
    wait_for("the return", || row().contains(r#""alive","LastContact": null"#).then_some(()), row);
}

fn services_of_a_host_are_changed() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let fen = Site::joined("fen", &[&oak.invite(&["-datacenter=dc2"])]);
    let (admin, backup) =
        (format!("-token={}", oak.token("admin")), oak.folder.join("backup").display().to_string());
    oak.run(&["snapshot", "save", &admin, &backup]).success();

    let writer = format!("-token={}", oak.token_with(r#"acl = "write""#));
    oak.run(&["hosts", &writer, "-services=*", "ash"]).success();
    for (words, reason) in [
        (&["-services=db"][..], "expected the name of a host"),
        (&["-services=db", "fen"], "has no invited host"),
        (&["-services=consul", "ash"], "that of the servers"),
        (&[&writer, "-services=db", "oak"], "global-management"),
        (&[&writer, "-services=db", "-datacenter=dc2", "fen"], "global-management"),
    ] {
        assert_refused(oak.run(&[&["hosts"], words].concat()), reason);
    }

    for (server, host, datacenter) in [(&far, &fen, "-datacenter=dc2"), (&oak, &ash, "-datacenter=dc1")] {
        server.wait_for_name(WEB, &[server, host]);
        let change = |services| oak.run(&["hosts", datacenter, "-services", services, host.name]).success();
        assert!(change("db,DB").contains("may now register the services db."));
        sleep(150);
        server.wait_for_name(WEB, &[server, host]);

        host.folder.write("web.hcl", r#"service { name = "web" port = 80 check { ttl = "5s" } }"#);
        host.run(&["reload"]).success();
        server.wait_for_name(WEB, &[server]);
        host.folder.write("web.hcl", r#"service { name = "web" port = 80 }"#);
        host.run(&["reload"]).success();
        sleep(150);
        server.wait_for_name(WEB, &[server]);
        host.wait_for_problem(&["web"]);
        change("db,Web");
        sleep(120);
        server.wait_for_name(WEB, &[server, host]);
        host.wait_for_status(Finished::is_success);
    }

    oak.run(&["snapshot", "restore", "-accept-loss", &admin, &backup]).success();
    assert!(oak.run(&["hosts", "-datacenter=dc1", "ash"]).success().contains("db,web"));
}

fn ephemeral_hosts_are_removed_when_they_leave() {
    let [oak, _elm, _yew] = servers();
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    for flag in ["-server", "-datacenter=dc3"] {
        assert_refused(oak.run(&["invite", "-ephemeral", flag]), "only client agents can be ephemeral");
    }
    let invitation = oak.invite(&["-ephemeral", "-uses=3"]);
    assert!(oak.run(&["invite", "-list"]).success().contains("ephemeral"));
    let [mut ash, mut ivy] = ["ash", "ivy"].map(|name| Site::joined(name, &[&invitation]));
    let mut fen = Site::joined("fen", &[&oak.invite(&["-ephemeral", "-datacenter=dc2"])]);
    let fir = Site::joined("fir", &[&oak.invite(&[])]);
    fir.run(&["leave"]).success();
    for site in [&mut ash, &mut ivy, &mut fen] {
        let mut agent = site.agent.take().unwrap();
        agent.signal("TERM");
        agent.finish(DEADLINE);
        if site.name == "ivy" {
            site.start();
        }
    }
    sleep(20);
    wait_for_hosts(&oak, &["elm", "fir", "ivy", "oak", "yew", "far"]);
    for (server, host) in [(&oak, &ash), (&far, &fen)] {
        assert_eq!(server.request(&host.token("host"), "GET", "/v1/catalog/nodes", "").0, 403);
        assert!(!server.run(&["members"]).success().contains(host.name));
        server.wait_for_status(Finished::is_success);
    }
    let tokens: Vec<Value> =
        serde_json::from_str(&oak.request(&oak.token("admin"), "GET", "/v1/acl/tokens", "").1).unwrap();
    assert_eq!(tokens.iter().filter(|token| token["ExpirationTime"].is_string()).count(), 2);
    let _successor = Site::joined("ash", &[&invitation]);
}

fn ephemeral_host_is_removed_after_an_hour_as_failed() {
    let oak = Site::joined("oak", &[]);
    drop(Site::joined("ash", &[&oak.invite(&["-ephemeral"])]));
    drop(Site::joined("elm", &[&oak.invite(&[])]));
    sleep(3590);
    wait_for_hosts(&oak, &["ash", "elm", "oak"]);
    sleep(30);
    wait_for_hosts(&oak, &["elm", "oak"]);
    let nodes = || oak.run(&["catalog", "nodes"]).success();
    wait_for("the end of the node", || (!nodes().contains("ash")).then_some(()), nodes);
}
