//! What a host can still do with the gossip key, also after its removal.

use std::{fs, net::Ipv4Addr};

use hickory_proto::rr::RecordType;
use serde_json::json;

use crate::{
    simulator::links::links,
    site::{Site, servers, sleep},
    support::{DEADLINE, Finished, Process, exchange_tcp, query, run, run_with_input, wait_for},
};

scenarios![
    member_does_not_change_a_node_without_an_agent,
    removed_host_does_not_delete_a_later_node_with_its_name,
    client_agents_refuse_a_removed_server,
    removal_of_a_lost_server_says_what_it_knew_and_where_its_token_works,
    running_datacenter_is_removed,
];

const WEB: &str = "web.service.consul.";
const EXTERNAL: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 7);
const NODE_ID: &str = "5d1f3c2e-7a41-4b6e-9c0d-2f8e6a4b1c90";

fn resolve(site: &Site, name: &str) -> Vec<String> {
    let packet = query(name, RecordType::A).to_vec().unwrap();
    let response = exchange_tcp((site.address, 8600).into(), &packet, DEADLINE).unwrap();
    response.answers.iter().map(|it| it.data.to_string()).collect()
}

fn has_external(site: &Site) -> bool {
    resolve(site, WEB).contains(&EXTERNAL.to_string())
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
    let secrets = fs::read_to_string(member.folder.join("secrets.hcl")).unwrap();
    let key = secrets.lines().find(|line| line.starts_with("encrypt")).unwrap().split('"').nth(1).unwrap();
    let mut site = Site::new(name);
    let flags = [
        format!("-node={name}"),
        format!("-node-id={NODE_ID}"),
        format!("-encrypt={key}"),
        format!("-retry-join={}", member.address),
        format!("-bind={}", site.address),
        format!("-client={}", site.address),
        site.folder.data_flag(),
    ];
    site.agent = Some(Process::start(site.command(&["agent"]).args(flags)));
    site
}

fn restart(site: &mut Site) {
    site.start();
    site.agent.as_ref().unwrap().wait_for_log("Log data will now stream");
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
        restart(&mut ash);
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

/// `ash` sees the removal, `fir` is off until after it, and `pine` restarts when only the removed server runs.
fn client_agents_refuse_a_removed_server() {
    let [mut oak, mut elm, mut yew] = servers();
    let (admin, invitation) = (oak.token("admin"), oak.invite(&["-uses=3"]));
    let [ash, mut fir, mut pine] = ["ash", "fir", "pine"].map(|name| Site::joined(name, &[&invitation]));
    (yew.agent, fir.agent) = (None, None);
    let remove = || oak.run(&["remove", "yew"]);
    wait_for("the removal", || remove().is_success().then_some(()), || remove().text());
    restart(&mut fir);
    fir.wait_for_name(WEB, &[&oak, &elm, &ash, &fir, &pine]);
    sleep(5);
    (oak.agent, elm.agent) = (None, None);
    restart(&mut pine);

    let data = format!("-data-dir={}", yew.folder.join("data").display());
    run_with_input(&mut yew.command(&["operator", "raft", "recover", &data]), "dc1\n").success();
    restart(&mut yew);
    register_external(&yew, &admin, "false", "");
    watch_external(&[&ash, &fir, &pine], false, 60);
    assert!(has_external(&yew));
    for site in [&ash, &fir, &pine] {
        let members = site.run(&["members"]).success();
        assert!(members.lines().any(|line| line.starts_with("yew") && line.contains("alive")), "{members}");
        let write = site.run(&["kv", "put", "-token", &admin, "a", "1"]);
        assert!(!write.is_success(), "{} has written to the removed server", site.name);
    }

    [&mut oak, &mut elm].into_iter().for_each(restart);
    pine.folder.write("data/removed-servers.json", "[\"12");
    restart(&mut pine);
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
    wait_for("two voters", || (oak.voters() == 2).then_some(()), || oak.log());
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
        assert_eq!(resolve(site, "web.service.dc2.consul."), [""; 0], "{}", site.name);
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
    restart(&mut fir);
    sleep(20);
    for mut site in [far, fen] {
        site.agent = None;
        site.run(&["reset", "-local", "-force", "-yes", &format!("-dir={}", site.folder.display())])
            .success();
    }
    sleep(120);
    [&ash, &third].into_iter().for_each(|site| site.wait_for_name("web.service.dc2.consul.", &[&fir]));
}
