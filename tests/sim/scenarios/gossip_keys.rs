//! The gossip keys of a datacenter from `lictor init` come from its servers, which replace them after each removal.

use std::{collections::BTreeSet, sync::atomic::Ordering::Relaxed};

use crate::{
    simulator::links::links,
    site::{Site, servers, sleep, watch_name},
    support::{DEADLINE, Finished, Folder, machine, wait_for},
};

scenarios![
    removal_changes_the_keys_of_all_datacenters,
    hosts_that_have_missed_a_change_catch_up,
    host_without_descriptors_fails_during_a_change_and_returns,
    server_that_loses_large_packets_gets_the_new_key,
    secondary_datacenter_that_was_cut_off_catches_up_without_a_gap,
    client_agents_stay_together_if_the_servers_are_lost_during_a_change,
    change_waits_for_three_late_hosts_of_a_secondary_datacenter,
    change_waits_for_two_minutes_at_most,
    hosts_that_cannot_be_tested_do_not_delay_a_change,
    restarted_server_keeps_waiting_for_late_hosts,
    two_late_hosts_and_a_removed_one_do_not_delay_a_change,
    keyring_changes_the_stored_keys,
    hosts_follow_the_restore_of_an_older_backup,
    ephemeral_hosts_change_the_key_once_a_day,
];

const WEB: &str = "web.service.consul.";

/// Removes a host, and returns the output.
fn remove_any(server: &Site) -> String {
    drop(Site::joined("any", &[&server.invite(&[])]));
    server.run(&["remove", "any"]).success()
}

#[track_caller]
fn wait_for_same_keys(server: &Site, others: &[&Site]) {
    let have_them = || others.iter().all(|site| site.keys("local") == server.keys("local"));
    wait_for("the keys", || have_them().then_some(()), || others.iter().map(|site| site.log()).collect());
}

fn removal_changes_the_keys_of_all_datacenters() {
    let [oak, elm, yew] = servers();
    let invitation = oak.invite(&["-uses=2"]);
    let [ash, thief] = ["ash", "thief"].map(|name| Site::joined(name, &[&invitation]));
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let fen = Site::joined("fen", &[&oak.invite(&["-datacenter=dc2"])]);
    sleep(15);
    let all_keys =
        || [(&ash, "local"), (&fen, "local"), (&oak, "remote")].map(|(site, pool)| site.keys(pool)).concat();
    let former = all_keys();
    assert_eq!(BTreeSet::from_iter(&former).len(), 3, "each pool has one key of its own");

    // This keeps the agent from learning of its removal, and from leaving.
    links().blocked_ports.insert((thief.address.into(), 8300));
    let printed = oak.run(&["remove", "thief"]).success();
    assert!(printed.contains("The gossip key has changed") && !printed.contains("keyring"), "{printed}");
    sleep(1);
    assert!(all_keys().len() == 3 && all_keys().iter().all(|key| !former.contains(key)));
    assert_eq!(thief.keys("local"), former[..1]);
    links().blocked_ports.clear();
    watch_name(&[&oak, &elm, &ash], WEB, &[&oak, &elm, &yew, &ash], 40);
    watch_name(&[&far, &fen], WEB, &[&far, &fen], 1);
    assert_eq!(thief.keys("local"), former[..1]);

    assert!(!oak.run(&["members"]).success().contains("thief"));

    let mut intruder = Site::new("other");
    intruder.intrude(&former[0], "5d1f3c2e-7a41-4b6e-9c0d-2f8e6a4b1c90", &oak);
    sleep(5);
    let address = format!("-http-addr={}:8500", intruder.address);
    assert!(!intruder.run(&["join", &address, &oak.address.to_string()]).is_success());
    intruder.run(&["event", &address, "-name=stolen"]).success();
    sleep(5);
    assert!(!ash.request(&oak.token("admin"), "GET", "/v1/event/list", "").1.contains("stolen"));
    [&oak, &ash, &fen].iter().for_each(|site| site.wait_for_status(Finished::is_success));
}

fn hosts_that_have_missed_a_change_catch_up() {
    let [oak, elm, mut yew] = servers();
    let invitation = oak.invite(&["-uses=3"]);
    let [mut ash, mut fir, ivy] = ["ash", "fir", "ivy"].map(|name| Site::joined(name, &[&invitation]));
    let mut far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    (ash.agent, yew.agent, far.agent) = (None, None, None);
    fir.empty_data();
    links().cut_off(ivy.address, &[oak.address, elm.address]);
    sleep(60);
    for _ in 0..2 {
        let former = oak.keys("local").remove(0);
        remove_any(&oak);
        assert!(!oak.keys("local").contains(&former));
    }

    links().heal();
    [&mut ash, &mut fir, &mut yew, &mut far].into_iter().for_each(Site::restart);
    let all = [&oak, &elm, &yew, &ash, &fir, &ivy];
    all.iter().for_each(|site| site.wait_for_name(WEB, &all));
    wait_for_same_keys(&oak, &all);
    ash.wait_for_name("web.service.dc2.consul.", &[&far]);
    assert_eq!(far.keys("remote"), oak.keys("remote"));
    [&oak, &far].iter().for_each(|site| site.wait_for_status(Finished::is_success));
}

fn host_without_descriptors_fails_during_a_change_and_returns() {
    let [oak, elm, yew] = servers();
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let all = [&oak, &elm, &yew, &ash];
    oak.wait_for_name(WEB, &all);
    sleep(15);
    let host = machine(&ash.address.to_string());
    host.set_descriptors_free(false);
    remove_any(&oak);
    oak.wait_for_name(WEB, &[&oak, &elm, &yew]);
    oak.wait_for_status(|status| !status.is_success() && status.stdout.contains("ash"));

    host.set_descriptors_free(true);
    wait_for_same_keys(&oak, &all);
    all.iter().for_each(|site| site.wait_for_name(WEB, &all));
    oak.wait_for_status(Finished::is_success);
}

/// Found by the seed 8105037 of `random::faults`.
fn server_that_loses_large_packets_gets_the_new_key() {
    let [oak, elm, yew] = servers();
    let all = [&oak, &elm, &yew];
    drop(Site::joined("any", &[&oak.invite(&[])]));
    sleep(15);
    let former = yew.keys("local");
    links().narrow.insert(yew.address.into());
    // This entry stops the replication to that server, so it must fetch the key.
    oak.administer("/v1/kv/large", &Vec::from_iter((0..2000).map(|_| fastrand::u32(..))).into());
    oak.run(&["remove", "any"]).success();
    wait_for_same_keys(&oak, &all);
    assert_ne!(yew.keys("local"), former);
    watch_name(&[&oak], WEB, &all, 40);
}

fn secondary_datacenter_that_was_cut_off_catches_up_without_a_gap() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let invitation = oak.invite(&["-datacenter=dc2", "-uses=2"]);
    let [fen, thief] = ["fen", "thief"].map(|name| Site::joined(name, &[&invitation]));
    sleep(15);
    let former = thief.keys("local");
    links().cut_off(far.address, &[oak.address]);
    oak.run(&["remove", "-datacenter=dc2", "thief"]).success();
    sleep(90);

    links().heal();
    wait_for("the new key", || (far.keys("local").len() == 2).then_some(()), || far.log());
    // The change must end without the primary datacenter.
    links().cut_off(far.address, &[oak.address]);
    for _ in 0..30 {
        for site in [&far, &fen] {
            let found = site.resolve(WEB);
            assert!([&far, &fen].iter().all(|host| found.contains(&host.address.to_string())), "{found:?}");
        }
        sleep(1);
    }
    assert!(far.keys("local") != former && fen.keys("local") == far.keys("local"));
    assert_eq!(thief.keys("local"), former);
}

fn client_agents_stay_together_if_the_servers_are_lost_during_a_change() {
    let mut oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-uses=3"]);
    let [ash, elm, _thief] = ["ash", "elm", "thief"].map(|name| Site::joined(name, &[&invitation]));
    links().blocked_ports.insert((elm.address.into(), 8300));
    oak.request(&oak.token("admin"), "DELETE", "/v1/acl/host/dc1/thief", "");
    wait_for("the new key", || (ash.keys("local").len() == 2).then_some(()), || ash.log());
    oak.agent = None;
    sleep(60);
    assert_eq!(elm.keys("local").len(), 1);
    for site in [&ash, &elm] {
        let found = site.resolve(WEB);
        assert!([&ash, &elm].iter().all(|host| found.contains(&host.address.to_string())), "{found:?}");
    }

    links().heal();
    oak.restart();
    sleep(30);
    wait_for_same_keys(&oak, &[&ash, &elm]);
    elm.wait_for_name(WEB, &[&oak, &ash, &elm]);
}

/// Returns three hosts that take part in gossip, but cannot fetch a key.
fn late_hosts(invitation: &str) -> [Site; 3] {
    let hosts = ["ash", "fir", "ivy"].map(|name| Site::joined(name, &[invitation]));
    sleep(15);
    for host in &hosts {
        links().without_new_connections.extend([8300, 8301].map(|port| (host.address.into(), port)));
    }
    hosts
}

fn change_waits_for_three_late_hosts_of_a_secondary_datacenter() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let [ash, fir, ivy] = late_hosts(&oak.invite(&["-datacenter=dc2", "-uses=3"]));
    let all = [&far, &ash, &fir, &ivy];
    let former = far.keys("local").remove(0);
    assert!(remove_any(&oak).contains("The gossip key has not changed yet"));
    watch_name(&all, WEB, &all, 20);
    assert_eq!(far.keys("local")[0], former);

    // A wait that has begun also covers the last host.
    links().without_new_connections.retain(|(host, _)| *host == ivy.address);
    watch_name(&all, WEB, &all, 30);
    assert_eq!(far.keys("local")[0], former);

    links().without_new_connections.clear();
    watch_name(&all, WEB, &all, 35);
    assert!(all.iter().all(|site| !site.keys("local").contains(&former)));
}

fn change_waits_for_two_minutes_at_most() {
    let oak = Site::joined("oak", &[]);
    let _late = late_hosts(&oak.invite(&["-uses=3"]));
    let former = oak.keys("local").remove(0);
    // The command waits for 25 s.
    remove_any(&oak);
    sleep(85);
    assert_eq!(oak.keys("local")[0], former);
    sleep(20);
    assert!(!oak.keys("local").contains(&former));
}

fn restarted_server_keeps_waiting_for_late_hosts() {
    let mut oak = Site::joined("oak", &[]);
    let _late = late_hosts(&oak.invite(&["-uses=3"]));
    let former = oak.keys("local").remove(0);
    remove_any(&oak);
    oak.restart();
    sleep(20);
    assert_eq!(oak.keys("local")[0], former);
}

fn two_late_hosts_and_a_removed_one_do_not_delay_a_change() {
    let oak = Site::joined("oak", &[]);
    let _late = late_hosts(&oak.invite(&["-uses=3"]));
    let former = oak.keys("local").remove(0);
    oak.request(&oak.token("admin"), "DELETE", "/v1/acl/host/dc1/ivy", "");
    sleep(12);
    assert!(!oak.keys("local").contains(&former));
}

fn hosts_that_cannot_be_tested_do_not_delay_a_change() {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-uses=3"]);
    let _hosts = ["ash", "fir", "ivy"].map(|name| Site::joined(name, &[&invitation]));
    links().without_new_connections.extend([(std::net::IpAddr::from(oak.address), 8301)]);
    let former = oak.keys("local").remove(0);
    remove_any(&oak);
    assert!(!oak.keys("local").contains(&former));
}

fn keyring_changes_the_stored_keys() {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-uses=2"]);
    let [ash, mut fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&invitation]));
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    fir.agent = None;
    sleep(30);
    let (admin, former, new) = (
        format!("-token={}", oak.token("admin")),
        far.keys("local").remove(0),
        oak.run(&["keygen"]).success(),
    );
    let keyring = |site: &Site, words: &[&str]| site.run(&[&["keyring", &admin], words].concat());
    assert!(keyring(&ash, &["-list"]).success().contains(&format!("{former} [1/1]")));
    assert!(keyring(&far, &["-use", new.trim()]).stderr.contains("Requested key is not in the keyring"));
    assert!(keyring(&ash, &["-remove", &former]).stderr.contains("Removing the primary key is not allowed"));

    for (site, step, key) in
        [(&ash, "-install", new.trim()), (&far, "-use", new.trim()), (&oak, "-remove", &former)]
    {
        keyring(site, &[step, key]).success();
    }
    sleep(10);
    fir.restart();
    fir.wait_for_name(WEB, &[&oak, &ash, &fir]);
    wait_for_same_keys(&oak, &[&ash, &fir, &far]);
    assert_eq!([oak.keys("local"), oak.keys("remote")], [[new.trim()]; 2]);
}

fn hosts_follow_the_restore_of_an_older_backup() {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-uses=2"]);
    let [ash, fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&invitation]));
    let (admin, backups) = (format!("-token={}", oak.token("admin")), Folder::new());
    let snapshot = backups.join("a.snap").display().to_string();
    oak.run(&["snapshot", "save", &admin, &snapshot]).success();
    remove_any(&oak);
    drop(oak);
    sleep(60);

    let elm = Site::joined("elm", &["-restore", &snapshot]);
    assert_ne!(elm.keys("local"), ash.keys("local"));
    ash.run(&["join", &elm.address.to_string()]).success();
    wait_for_same_keys(&elm, &[&ash, &fir]);
    elm.run(&["remove", &admin, "oak"]).success();
    [&ash, &fir].iter().for_each(|site| site.wait_for_name(WEB, &[&elm, &ash, &fir]));
    fir.wait_for_status(Finished::is_success);
}

fn ephemeral_hosts_change_the_key_once_a_day() {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-ephemeral", "-uses=2"]);
    let mut keys = vec![oak.keys("local")];
    for name in ["ash", "elm"] {
        let mut agent = Site::joined(name, &[&invitation]).agent.take().unwrap();
        agent.signal("TERM");
        agent.finish(DEADLINE);
        sleep(60);
        keys.push(oak.keys("local"));
    }
    assert!(keys[0] != keys[1] && keys[1] == keys[2]);
    machine(&oak.address.to_string()).clock.store(86_400, Relaxed);
    wait_for("the daily change", || (oak.keys("local")[0] != keys[2][0]).then_some(()), || oak.log());
}
