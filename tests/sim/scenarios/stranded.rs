//! No removal, rotation, restore or wrong clock strands a good host.

use std::sync::atomic::Ordering::Relaxed;

use crate::{
    simulator::{disk::Syncs, links::links},
    site::{Site, servers, sleep, watch_name},
    support::{Finished, Folder, fresh_address, machine, wait_for},
};

scenarios![
    hosts_with_a_blocked_port_or_a_hanging_disk_stay_during_a_removal,
    first_server_returns_without_its_data_after_a_removal_and_a_rotation,
    hosts_that_were_off_find_servers_that_were_replaced_twice,
    address_of_a_replaced_server_does_not_fill_the_log,
    only_server_boots_with_an_early_date,
    all_hosts_boot_in_1970,
    second_datacenter_works_for_a_year_without_the_primary_one,
    primary_datacenter_is_restored_at_its_old_address,
];

const WEB: &str = "web.service.consul.";
const DAY_SECS: i64 = 24 * 60 * 60;

pub fn set_clock(site: &Site, days: i64) {
    machine(&site.address.to_string()).clock.store(days * DAY_SECS, Relaxed);
}

pub fn mesh_roots(site: &Site) -> String {
    let read = || site.request("", "GET", "/v1/connect/ca/roots", "");
    wait_for("the roots", || Some(read()).filter(|(status, _)| *status == 200), || site.log()).1
}

/// Saves a snapshot of a host's datacenter, and returns its path.
pub fn save(site: &Site, token: &str, folder: &Folder) -> String {
    let path = folder.join("a.snap").display().to_string();
    site.run(&["snapshot", "save", "-token", token, &path]).success();
    path
}

/// Replaces the first server by one with its name and its address, and with the data of a snapshot.
pub fn restore_in_place(lost: Site, snapshot: &str, token: &str) -> Site {
    let site = Site { address: lost.address, ..Site::new(lost.name) };
    drop(lost);
    sleep(60);
    let site = site.join(&["-restore", snapshot]);
    site.folder.write("keys/admin.token", token);
    site
}

fn remove_any(server: &Site) {
    drop(Site::joined("any", &[&server.invite(&[])]));
    server.run(&["remove", "any"]).success();
}

fn hosts_with_a_blocked_port_or_a_hanging_disk_stay_during_a_removal() {
    let [oak, elm, yew] = servers();
    let [ash, fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    drop(Site::joined("any", &[&oak.invite(&[])]));
    sleep(30);
    let former = ash.keys("local");
    links().blocked_ports.extend([&ash, &yew].map(|site| (site.address.into(), 8300)));
    machine(&fir.address.to_string()).disk.set_syncs(Syncs::Hang);
    oak.run(&["remove", "any"]).success();
    watch_name(&[&oak], WEB, &[&oak, &elm, &yew, &ash, &fir], 40);
    assert!(ash.keys("local") != former && ash.keys("local") == oak.keys("local"));
    machine(&fir.address.to_string()).disk.set_syncs(Syncs::Work);
    wait_for("the saved key", || (fir.keys("local") == oak.keys("local")).then_some(()), || fir.log());
}

fn address_of_a_replaced_server_does_not_fill_the_log() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    let mut far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let [elm, yew] = ["elm", "yew"].map(|name| Site::joined(name, &[&oak.invite(&["-server"])]));
    let admin = oak.token("admin");
    sleep(30);
    drop(oak);
    sleep(30);
    elm.run(&["remove", "-token", &admin, "oak"]).success();
    ash.restart();
    far.restart();
    sleep(60);
    let warnings = || [&ash, &far].map(|site| site.log().matches("Join cluster failed").count());
    let before = warnings();
    sleep(120);
    assert!(!before.contains(&0), "{before:?}");
    assert_eq!(warnings(), before);
    far.wait_for_name("web.service.dc1.consul.", &[&elm, &yew, &ash]);

    drop((elm, yew));
    sleep(120);
    assert!(warnings()[0] > before[0], "the addresses are needed again");
}

fn first_server_returns_without_its_data_after_a_removal_and_a_rotation() {
    let [mut oak, elm, yew] = servers();
    remove_any(&oak);
    for rotates in [false, true] {
        if rotates {
            elm.run(&["rotate", "-yes", "-token", &oak.token("admin")]).success();
        }
        oak.empty_data();
        oak.restart();
        sleep(30);
        oak.wait_for_name(WEB, &[&oak, &elm, &yew]);
        wait_for("three voters", || (oak.voters() == 3).then_some(()), || oak.log());
        elm.wait_for_status(Finished::is_success);
    }
}

fn hosts_that_were_off_find_servers_that_were_replaced_twice() {
    let mut servers = servers();
    let oak = &servers[0];
    // This host stays on, and administers. The first one that is off knows no other client agent.
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    ash.agent = None;
    let ivy = Site::joined("ivy", &[&oak.invite(&[])]);
    ivy.folder.write("keys/admin.token", &oak.token("admin"));
    let mut fir = Site::roaming("fir").join(&[&oak.invite(&[])]);
    let mut far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let last = Site::new("s6");
    let by_name = oak.invite(&[&format!("-dns-name={}", last.address)]);
    sleep(10);
    (fir.agent, far.agent) = (None, None);

    let successors = ["s1", "s2", "s3", "s4", "s5"].map(Site::new).into_iter().chain([last]);
    for (round, next) in successors.enumerate() {
        let next = next.join(&[&ivy.invite(&["-server"])]);
        wait_for("four voters", || (next.voters() == 4).then_some(()), || next.log());
        let former = std::mem::replace(&mut servers[round % 3], next);
        let removed = ivy.run(&["remove", former.name]);
        assert!(removed.is_success(), "{removed:?}");
        assert_eq!(removed.stderr.contains("all servers in the invitation"), round >= 2, "{removed:?}");
    }

    fir.set_host_address(Some(fresh_address()));
    [&mut ash, &mut fir, &mut far].into_iter().for_each(Site::restart);
    let late = Site::joined("late", &[&by_name]);
    sleep(30);
    let all = Vec::from_iter(servers.iter().chain([&ash, &fir, &ivy, &late]));
    [&ash, &fir, &far].iter().for_each(|site| site.wait_for_name("web.service.dc1.consul.", &all));
    ash.wait_for_name("web.service.dc2.consul.", &[&far]);
    ivy.wait_for_status(Finished::is_success);
}

fn only_server_boots_with_an_early_date() {
    let mut oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let roots = mesh_roots(&oak);
    oak.agent = None;
    set_clock(&oak, -200);
    oak.restart();
    sleep(30);
    ash.define(&serde_json::json!({"name": "db"}));
    oak.wait_for_name("db.service.consul.", &[&ash]);
    oak.wait_for_problem(&["clock_differs", "is probably behind"]);
    assert!(mesh_roots(&oak) == roots && !oak.log().contains("received a certificate"));
    set_clock(&oak, 0);
    oak.wait_for_status(Finished::is_success);
}

fn all_hosts_boot_in_1970() {
    let mut all = Vec::from(servers());
    all.push(Site::joined("ash", &[&all[0].invite(&[])]));
    let roots = mesh_roots(&all[0]);
    let days = crate::support::system::wall_clock().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs()
        as i64
        / DAY_SECS;
    all.iter_mut().for_each(|site| site.agent = None);
    for site in &mut all {
        set_clock(site, -days);
        site.restart();
    }
    all[3].define(&serde_json::json!({"name": "db"}));
    all[1].wait_for_name("db.service.consul.", &[&all[3]]);
    all[0].wait_for_problem(&["clock_differs", "is probably behind"]);
    all.iter().for_each(|site| set_clock(site, 0));
    all[0].wait_for_status(Finished::is_success);
    assert_eq!(mesh_roots(&all[0]), roots);
}

fn second_datacenter_works_for_a_year_without_the_primary_one() {
    let oak = Site::joined("oak", &[]);
    let join =
        |name, role: &[&str]| Site::joined(name, &[&oak.invite(&[&["-datacenter=dc2"], role].concat())]);
    let mut all = [join("far", &[]), join("fig", &["-server"]), join("fox", &["-server"]), join("fen", &[])];
    wait_for("three voters", || (all[0].voters() == 3).then_some(()), String::new);
    let admin = oak.token("admin");
    drop(oak);
    all.iter().for_each(|site| set_clock(site, 12));
    sleep(60);
    all[0].wait_for_problem(&["dc1 has been unavailable"]);
    assert!(
        !all[0].run(&["status"]).text().contains("HTTPS"),
        "the datacenter renews that certificate itself"
    );
    assert!(all[0].request(&admin, "GET", "/v1/agent/metrics", "").1.contains(".https.cert.expiry"));

    all.iter_mut().for_each(|site| site.agent = None);
    for site in &mut all {
        set_clock(site, 400);
        site.restart();
    }
    all[3].define(&serde_json::json!({"name": "db"}));
    all.iter().for_each(|site| site.wait_for_name("db.service.consul.", &[&all[3]]));
    all[0].wait_for_problem(&["intermediate certificate is valid until 2030-12-31"]);
}

fn primary_datacenter_is_restored_at_its_old_address() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let [fig, fox] =
        ["fig", "fox"].map(|name| Site::joined(name, &[&oak.invite(&["-datacenter=dc2", "-server"])]));
    let backups = Folder::new();
    let admin = oak.token("admin");
    let snapshot = save(&oak, &admin, &backups);
    remove_any(&oak);
    links().cut_off(oak.address, &[far.address, fig.address, fox.address]);
    let oak = restore_in_place(oak, &snapshot, &admin);
    let explained = oak.run(&["explain", "web.service.dc2.consul"]).text();
    assert!(explained.contains("SERVFAIL"), "{explained}");

    links().heal();
    oak.wait_for_name("web.service.dc2.consul.", &[&far, &fig, &fox]);
    // The snapshot lacks the entry that blocks the removed host.
    far.wait_for_problem(&["dc2 has changes that dc1 lacks"]);
    far.run(&["operator", "primary", "confirm", "-yes", "-token", &admin]).success();
    [&oak, &far].iter().for_each(|site| site.wait_for_status(Finished::is_success));
}
