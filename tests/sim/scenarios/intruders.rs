//! What a host can still do with the gossip key, also after its removal.

use std::{fs, net::Ipv4Addr};

use serde_json::json;

use crate::{
    simulator::links::links,
    site::{Site, servers, sleep, watch_name},
    support::{DEADLINE, Finished, run, run_with_input, wait_for},
};

scenarios![
    member_does_not_change_a_node_without_an_agent,
    removed_host_does_not_delete_a_later_node_with_its_name,
    member_does_not_take_the_name_of_a_host_that_is_down,
    member_does_not_take_the_vote_of_a_crashed_server,
    token_of_a_host_is_not_enough_without_its_key,
    client_agents_refuse_a_removed_server,
    removal_of_a_lost_server_says_what_it_knew_and_where_its_token_works,
    running_datacenter_is_removed,
];

const WEB: &str = "web.service.consul.";
const EXTERNAL: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 7);
const NODE_ID: &str = "5d1f3c2e-7a41-4b6e-9c0d-2f8e6a4b1c90";

fn has_external(site: &Site) -> bool {
    site.resolve(WEB).contains(&EXTERNAL.to_string())
}

/// Checks for some seconds whether these agents return the external instance.
#[track_caller]
fn watch_external(sites: &[&Site], expected: bool, secs: u64) {
    for elapsed in 0..secs {
        for site in sites {
            assert_eq!(has_external(site), expected, "at {} after {elapsed} s", site.name);
        }
        sleep(1);
    }
}

/// Registers an instance of `web` on a node without an agent.
fn register_external(server: &Site, admin: &str, node: &str, id: &str) {
    let body =
        json!({"Node": node, "ID": id, "Address": EXTERNAL, "Service": {"Service": "web"}}).to_string();
    let register = || server.request(admin, "PUT", "/v1/catalog/register", &body);
    wait_for("the registration", || (register().0 == 200).then_some(()), || register().1);
}

/// Starts an agent that has nothing but the gossip key of `member`.
fn intrude(member: &Site, name: &'static str) -> Site {
    let mut site = Site::new(name);
    site.intrude(&member.keys("local")[0], NODE_ID, member);
    site
}

fn member_does_not_change_a_node_without_an_agent() {
    for (id, signal) in [("", "TERM"), (NODE_ID, "TERM"), ("", "KILL"), (NODE_ID, "KILL")] {
        let mut oak = Site::joined("oak", &[]);
        let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
        register_external(&oak, &oak.token("admin"), "db", id);
        wait_for("the instance", || has_external(&ash).then_some(()), || ash.log());

        let intruder = intrude(&oak, "db");
        watch_external(&[&oak, &ash], true, 10);
        oak.wait_for_problem(&["db", "so the leader ignores it"]);
        intruder.agent.as_ref().unwrap().signal(signal);
        watch_external(&[&oak, &ash], true, 40);

        // An agent that starts, and one without servers, leave out the hosts that gossip has as failed.
        ash.restart();
        wait_for("the instance", || has_external(&ash).then_some(()), || ash.log());
        watch_external(&[&oak, &ash], true, 10);
        oak.agent = None;
        watch_external(&[&ash], true, 40);
    }
}

fn removed_host_does_not_delete_a_later_node_with_its_name() {
    let oak = Site::joined("oak", &[]);
    drop(Site::joined("db", &[&oak.invite(&[])]));
    oak.run(&["remove", "db"]).success();
    sleep(60);
    register_external(&oak, &oak.token("admin"), "db", "");
    let _intruder = intrude(&oak, "db");
    watch_external(&[&oak], true, 30);
    oak.wait_for_problem(&["db", "so the leader ignores it"]);
}

/// The intruder knows the node ID, and may even have the address of the host.
fn member_does_not_take_the_name_of_a_host_that_is_down() {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-uses=2"]);
    let [mut ash, elm] = ["ash", "elm"].map(|name| Site::joined(name, &[&invitation]));
    let id = fs::read_to_string(ash.folder.join("data/node-id")).unwrap();
    for (signal, has_same_address) in [("KILL", false), ("TERM", false), ("KILL", true)] {
        let mut agent = ash.agent.take().unwrap();
        agent.signal(signal);
        agent.finish(DEADLINE);
        let mut intruder = Site::new("ash");
        if has_same_address {
            intruder.address = ash.address;
        }
        intruder.intrude(&oak.keys("local")[0], id.trim(), &oak);
        sleep(20);
        watch_name(&[&oak, &elm], WEB, &[&oak, &elm], 60);
        oak.wait_for_problem(&["cannot prove its name", "ash"]);

        if has_same_address {
            intruder.agent = None;
        }
        ash.restart();
        [&oak, &elm].iter().for_each(|site| site.wait_for_name(WEB, &[&oak, &elm, &ash]));
        watch_name(&[&oak, &elm], WEB, &[&oak, &elm, &ash], 40);
        drop(intruder);
        sleep(90);
        oak.wait_for_status(Finished::is_success);
    }
}

fn member_does_not_take_the_vote_of_a_crashed_server() {
    let [oak, elm, mut yew] = servers();
    yew.agent = None;
    let _intruder = intrude(&oak, "yew");
    sleep(20);
    watch_name(&[&oak, &elm], WEB, &[&oak, &elm], 20);
    yew.restart();
    oak.wait_for_name(WEB, &[&oak, &elm, &yew]);
    sleep(30);
    assert_eq!(oak.voters(), 3);
    oak.wait_for_problem(&["cannot prove its name", "yew"]);
}

/// A backup has the token of each host.
fn token_of_a_host_is_not_enough_without_its_key() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    ash.empty_data();
    let key = fs::read_to_string(ash.folder.join("keys/host.key")).unwrap();
    fs::remove_file(ash.folder.join("keys/host.key")).unwrap();
    ash.restart();
    ash.wait_for_status(|status| status.stdout.contains("the servers have stored another key for this host"));
    watch_name(&[&oak], WEB, &[&oak], 10);
    assert!(
        ["agent.pem", "host-secrets.json"].iter().all(|name| !ash.folder.join("data").join(name).exists())
    );

    ash.folder.write("keys/host.key", &key);
    ash.restart();
    oak.wait_for_name(WEB, &[&oak, &ash]);
}

/// `ash` sees the removal, `fir` is off until after it, and `pine` restarts when only the removed server runs.
fn client_agents_refuse_a_removed_server() {
    let [mut oak, mut elm, mut yew] = servers();
    let (admin, invitation) = (oak.token("admin"), oak.invite(&["-uses=3"]));
    let [ash, mut fir, mut pine] = ["ash", "fir", "pine"].map(|name| Site::joined(name, &[&invitation]));
    (yew.agent, fir.agent) = (None, None);
    let remove = || oak.run(&["remove", "yew"]);
    wait_for("the removal", || remove().is_success().then_some(()), || remove().text());
    fir.restart();
    fir.wait_for_name(WEB, &[&oak, &elm, &ash, &fir, &pine]);
    sleep(5);
    (oak.agent, elm.agent) = (None, None);
    pine.restart();

    let data = format!("-data-dir={}", yew.folder.join("data").display());
    run_with_input(&mut yew.command(&["operator", "raft", "recover", &data]), "dc1\n").success();
    yew.restart();
    register_external(&yew, &admin, "false", "");
    watch_external(&[&ash, &fir, &pine], false, 60);
    assert!(has_external(&yew));
    for site in [&ash, &fir, &pine] {
        let write = site.run(&["kv", "put", "-token", &admin, "a", "1"]);
        assert!(!write.is_success(), "{} has written to the removed server", site.name);
    }

    [&mut oak, &mut elm].into_iter().for_each(Site::restart);
    pine.folder.write("data/removed-servers.json", "[\"12");
    pine.restart();
    pine.agent.as_ref().unwrap().wait_for_log("cannot read which servers were removed");
    ash.wait_for_name(WEB, &[&oak, &elm, &ash, &fir, &pine]);
    watch_external(&[&ash, &fir, &pine], false, 30);
}

fn removal_of_a_lost_server_says_what_it_knew_and_where_its_token_works() {
    let [oak, elm, mut yew] = servers();
    let _ash = Site::joined("ash", &[&oak.invite(&[])]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    oak.wait_for_name("web.service.dc2.consul.", &[&far]);
    let printed = oak.run(&["remove", "ash"]).text();
    assert!(printed.contains("Removed ash") && !printed.contains("secrets"), "{printed}");
    assert!(!printed.contains("Warning"), "{printed}");

    yew.agent = None;
    oak.wait_for_name(WEB, &[&oak, &elm]);
    let address = format!("-address={}:8300", yew.address);
    oak.run(&["operator", "raft", "remove-peer", &address]).success();
    links().cut_off(far.address, &[oak.address, elm.address]);
    let printed = oak.run(&["remove", "yew"]).text();
    for text in ["Removed yew", "knows all secrets", "dc2 does not respond"] {
        assert!(printed.contains(text), "{printed}");
    }
}

fn running_datacenter_is_removed() {
    let oak = Site::joined("oak", &[]);
    let admin = format!("-token={}", oak.token("admin"));
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let [far, third] = [("far", "-datacenter=dc2"), ("third", "-datacenter=dc3")]
        .map(|(name, flag)| Site::joined(name, &[&oak.invite(&[flag])]));
    let invitation = oak.invite(&["-datacenter=dc2", "-uses=2"]);
    let fen = Site::joined("fen", &[&invitation]);
    [&ash, &third].into_iter().for_each(|site| site.wait_for_name("web.service.dc2.consul.", &[&far, &fen]));

    for words in [&["remove"][..], &["remove", "-all"], &["remove", "-all", "-datacenter=dc2", "far"]] {
        assert!(oak.run(words).stderr.contains("expected either"), "{words:?}");
    }
    let writer = format!("-token={}", oak.token_with(r#"acl = "write""#));
    for (site, token, datacenter, typed, reason) in [
        (&oak, &admin, "dc2", "yes\n", "nothing was changed"),
        (&oak, &writer, "dc2", "dc2\n", "global-management"),
        (&oak, &admin, "dc9", "dc9\n", "has no invited hosts"),
        (&far, &admin, "dc2", "dc2\n", "cannot remove itself"),
        (&far, &admin, "dc1", "dc1\n", "is the primary datacenter"),
    ] {
        let refused =
            run_with_input(&mut site.command(&["remove", token, "-all", "-datacenter", datacenter]), typed);
        assert!(!refused.is_success() && refused.stderr.contains(reason), "{}", refused.text());
    }
    assert_eq!(oak.request(&fen.token("host"), "GET", "/v1/catalog/nodes", "").0, 200);

    let printed = run_with_input(&mut oak.command(&["remove", "-all", "-datacenter=DC2"]), "dc2\n").success();
    assert!(
        printed.contains("Removed dc2 with 2 hosts") && printed.contains("knows all secrets"),
        "{printed}"
    );
    sleep(60);
    for site in [&oak, &ash, &third] {
        assert!(!site.run(&["catalog", "datacenters"]).success().contains("dc2"), "{}", site.name);
        assert_eq!(site.resolve("web.service.dc2.consul."), [""; 0], "{}", site.name);
        for removed in [&far, &fen] {
            assert_eq!(site.request(&removed.token("host"), "GET", "/v1/catalog/nodes", "").0, 403);
        }
        site.wait_for_status(Finished::is_success);
    }
    assert!(!far.run(&["kv", "put", &admin, "-datacenter=dc1", "a", "1"]).is_success());
    assert_eq!(oak.run(&["invite", "-list"]).success().lines().count(), 1);
    far.wait_for_status(|status| !status.is_success());

    // A new datacenter with this name waits until the former servers have stopped.
    let mut fir = Site::new("fir");
    run(&mut fir.init(&[&oak.invite(&["-datacenter=dc2"])])).success();
    fir.folder.write("web.hcl", r#"service { name = "web" port = 80 }"#);
    fir.restart();
    sleep(20);
    for mut site in [far, fen] {
        site.agent = None;
        site.run(&["reset", "-local", "-force", "-yes", &format!("-dir={}", site.folder.display())])
            .success();
    }
    sleep(120);
    [&ash, &third].into_iter().for_each(|site| site.wait_for_name("web.service.dc2.consul.", &[&fir]));
}
