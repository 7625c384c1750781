//! A restored backup runs at the same time as the datacenter that has written it.

use std::{fs, net::Ipv4Addr};

use serde_json::json;

use super::{
    invited_hosts::reset,
    lost_datacenters::second_datacenter,
    stranded::{mesh_roots, save},
};
use crate::{
    simulator::{links::links, seed},
    site::{Program, Site, servers, sleep, watch_name},
    support::{Finished, Folder, fresh_address, run, wait_for},
};

scenarios![
    trial_has_its_own_secrets_and_contacts_nothing_of_production,
    trial_needs_a_spare_machine_without_other_configuration,
    restore_is_refused_beside_servers_that_have_moved,
    restore_waits_for_an_election_of_the_original,
    restored_server_on_hold_attracts_no_host_until_it_takes_over: 0..3,
    root_moves_stranded_hosts_back_to_production: 0..4,
    replaced_server_returns_with_one_of_its_hosts: 0..3,
    server_changes_its_set_only_with_force,
    root_moves_a_secondary_datacenter_between_primary_sets: 0..4,
    secondary_servers_change_their_primary_set_one_by_one: 0..3,
    secondary_server_reports_a_primary_set_that_only_it_reaches,
    hosts_of_a_secondary_datacenter_rejoin_their_own_servers,
    rejoin_changes_nothing_unless_the_server_accepts_the_host,
    invitation_falls_back_to_its_addresses_if_its_name_has_a_dead_server,
];

const WEB: &str = "web.service.consul.";
const TWO_SETS: &str = "a second set of servers";
const TWO_PRIMARY_SETS: &str = "the primary datacenter has a second set";

/// A datacenter with one server and two client agents, and its backup.
struct Production {
    oak: Site,
    ash: Site,
    fir: Site,
    backup: Backup,
}

struct Backup {
    path: String,
    admin: String,
    _folder: Folder,
}

impl Production {
    fn start() -> Production {
        let oak = Site::joined("oak", &[]);
        let [ash, fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
        sleep(15);
        Production { backup: Backup::of(&oak), oak, ash, fir }
    }
}

impl Backup {
    fn of(server: &Site) -> Backup {
        let folder = Folder::new();
        let admin = server.token("admin");
        Backup { path: save(server, &admin, &folder), admin, _folder: folder }
    }

    fn restore(&self, site: Site, flags: &[&str]) -> Site {
        let site = site.join(&[&["-restore", &self.path], flags].concat());
        site.folder.write("keys/admin.token", &self.admin);
        site
    }

    #[track_caller]
    fn is_refused(&self) {
        let spare = Site::new("spare");
        let refused = run(&mut spare.init(&["-restore", &self.path]));
        let names_flags = refused.stderr.contains("-trial") && refused.stderr.contains("-take-over");
        assert!(!refused.is_success() && names_flags, "{}", refused.text());
        assert_eq!(fs::read_dir(&spare.folder).unwrap().count(), 0);
    }

    /// Waits until a write through a host succeeds, and checks that this server has it.
    #[track_caller]
    fn assert_follows(&self, host: &Site, server: &Site) {
        let path = format!("/v1/kv/{}", fastrand::u64(..));
        let write = || host.request(&self.admin, "PUT", &path, "1");
        wait_for("a write", || (write().0 == 200).then_some(()), || write().1 + &host.log());
        assert_eq!(
            server.request(&self.admin, "GET", &path, "").0,
            200,
            "{} follows other servers",
            host.name
        );
    }

    /// Waits until these hosts of `dc2` write to a primary server, and until their datacenter copies its tokens.
    #[track_caller]
    fn assert_primary(&self, hosts: &[&Site], server: &Site) {
        let token = server.administer("/v1/acl/token", &json!({"Policies": [{"Name": "global-management"}]}));
        let secret = token["SecretID"].as_str().unwrap();
        for host in hosts {
            let write = || host.request(secret, "PUT", "/v1/kv/a?dc=dc1", "1");
            wait_for("a write", || (write().0 == 200).then_some(()), || write().1 + &host.log());
            let tokens = || host.request(&self.admin, "GET", "/v1/acl/tokens", "").1;
            wait_for("the copy of a token", || tokens().contains(secret).then_some(()), || host.log());
        }
        server.wait_for_name("web.service.dc2.consul.", hosts);
    }
}

/// Returns the machine for a restore. Every third seed gives it the name of the lost server.
fn spare() -> Site {
    Site::new(if seed() % 3 == 1 { "oak" } else { "elm" })
}

/// Removes the lost server with every third seed.
fn remove_lost_server(restored: &Site) {
    if seed().is_multiple_of(3) {
        restored.run(&["remove", "oak"]).success();
    }
}

fn reboot(server: &mut Site) {
    server.agent = None;
    sleep(60);
    server.restart();
}

#[track_caller]
pub fn rejoin(host: &mut Site, server: &Site) {
    host.run(&["rejoin", &server.address.to_string()]).success();
    host.restart();
}

fn trial_has_its_own_secrets_and_contacts_nothing_of_production() {
    let Production { mut oak, ash, fir, .. } = Production::start();
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let database = Program::listen((Ipv4Addr::new(10, 0, 7, 4), 5432).into());
    oak.run(&["operator", "external-checks", "-allow", "10.0.7.0/24"]).success();
    oak.run(&["services", "register", "-external", "-name=db", "-address=10.0.7.4", "-tcp=10.0.7.4:5432"])
        .success();
    oak.administer("/v1/kv/colour", &json!(7));
    oak.create_session(&ash, &[]);
    oak.run(&["intention", "create", "-token", &oak.token("admin"), "web", "db"]).success();
    // By then, the client agent knows the key of that server.
    sleep(10);
    let refused = ash.run(&["rejoin", &far.address.to_string()]);
    assert!(refused.stderr.contains("another datacenter"), "{}", refused.text());
    let backup = Backup::of(&oak);
    backup.is_refused();
    let roots = mesh_roots(&oak);

    // Production is down, and listeners have taken the ports of three of its hosts.
    oak.agent = None;
    let mut hosts = [fir, far];
    hosts.iter_mut().for_each(|host| host.agent = None);
    links().cut_off(ash.address, &[oak.address, hosts[0].address]);
    sleep(1);
    let ports = |host: &Site| [8300, 8301, 8302].map(|port| Program::listen((host.address, port).into()));
    let mut listeners = Vec::from_iter(hosts.iter().chain([&oak]).flat_map(ports));
    assert!(database.connections() > 0, "production has run the check");
    listeners.push(database);

    let mut trial = Site::new("elm");
    let flags = ["-restore", &backup.path, "-trial"];
    let printed = run(&mut trial.init(&flags)).success();
    assert!(printed.contains("Keys      1") && printed.contains("those of production"), "{printed}");
    trial.complete(&flags);
    sleep(200);
    assert_eq!(listeners.into_iter().map(|listener| listener.connections()).sum::<usize>(), 0);
    assert_eq!(trial.run(&["kv", "get", "colour"]).success(), "7\n");
    assert!(trial.run(&["intention", "list", "-token", &trial.token("admin")]).success().contains("web"));
    assert!(run(&mut trial.init(&flags[..2])).stderr.contains("still has a trial"));
    assert!(!trial.log().contains("upload again"));
    assert!(trial.resolve(WEB).contains(&ash.address.to_string()));
    trial.wait_for_name("consul.service.consul.", &[&trial]);
    for file in ["keys/ca.pem", "keys/admin.token", "data/datacenter.json", "data/serf/local.keyring"] {
        assert_ne!(
            fs::read(trial.folder.join(file)).unwrap(),
            fs::read(oak.folder.join(file)).unwrap(),
            "{file}"
        );
    }
    let root_id =
        |roots: &str| serde_json::from_str::<serde_json::Value>(roots).unwrap()["ActiveRootID"].to_string();
    assert!(!mesh_roots(&trial).contains(&root_id(&roots)));
    assert!(!ash.run(&["join", &trial.address.to_string()]).is_success());

    links().heal();
    hosts.iter_mut().chain([&mut oak]).for_each(Site::restart);
    backup.assert_follows(&ash, &oak);
    assert_eq!(oak.request(&trial.token("admin"), "GET", "/v1/kv/colour", "").0, 403);
    let printed = reset(&trial, &["-yes", "-force"]).success();
    assert!(printed.contains("the only server") && !printed.contains("lictor remove"), "{printed}");
    oak.wait_for_name(WEB, &[&oak, &ash, &hosts[0]]);
}

fn trial_needs_a_spare_machine_without_other_configuration() {
    let oak = Site::joined("oak", &[]);
    let backup = Backup::of(&oak);
    let refused = run(&mut oak.init(&["-restore", &backup.path, "-trial"]));
    assert!(!refused.is_success() && refused.stderr.contains("spare machine"), "{}", refused.text());
    assert!(run(&mut Site::new("oak").init(&["-restore", &backup.path, "-trial"])).stderr.contains("-node"));
    let trial = Site::new("elm");
    trial.folder.write("transfers.hcl", "");
    let refused = run(&mut trial.init(&["-restore", &backup.path, "-trial"]));
    assert!(!refused.is_success() && refused.stderr.contains("transfers.hcl"), "{}", refused.text());
    assert!(run(&mut trial.init(&["-take-over"])).stderr.contains("not a restored server"));
    assert_eq!(fs::read_dir(&trial.folder).unwrap().count(), 1);
}

fn restore_is_refused_beside_servers_that_have_moved() {
    let oak = Site::roaming("oak").join(&[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let backup = Backup::of(&oak);
    oak.set_host_address(Some(fresh_address()));
    ash.wait_for_name(WEB, &[&oak, &ash]);
    backup.is_refused();
}

fn restore_waits_for_an_election_of_the_original() {
    let [oak, _elm, mut yew] = servers();
    let backup = Backup::of(&oak);
    drop(oak);
    yew.agent = None;
    sleep(5);
    yew.start();
    backup.is_refused();
}

/// A firewall hides production's server from the restored one at first, so the hosts have been called.
fn restored_server_on_hold_attracts_no_host_until_it_takes_over() {
    let Production { mut oak, ash, mut fir, backup } = Production::start();
    let elm = spare();
    links().cut_off(elm.address, &[oak.address]);
    let mut elm = backup.restore(elm, &[]);
    remove_lost_server(&elm);
    sleep(30);
    links().heal();
    oak.wait_for_problem(&[TWO_SETS, &elm.address.to_string(), "lictor rejoin"]);
    elm.wait_for_problem(&[TWO_SETS, &oak.address.to_string(), "-take-over"]);

    oak.agent = None;
    elm.restart();
    // Without its data, this host would follow any server that calls it.
    fir.empty_data();
    fir.restart();
    reboot(&mut oak);
    [&ash, &fir].iter().for_each(|host| backup.assert_follows(host, &oak));

    drop(oak);
    run(&mut elm.init(&["-take-over"])).success();
    sleep(30);
    [&ash, &fir].iter().for_each(|host| backup.assert_follows(host, &elm));
    elm.wait_for_status(|status| {
        status.stdout.contains("leader") && !status.stdout.contains("foreign_server")
    });
}

/// A drill takes the hosts during a reboot of production, as with 0.3.0. With the seed 3, it also replaces their authority.
fn root_moves_stranded_hosts_back_to_production() {
    let Production { mut oak, mut ash, mut fir, backup } = Production::start();
    let drill = backup.restore(spare(), &["-take-over"]);
    remove_lost_server(&drill);
    reboot(&mut oak);
    [&ash, &fir].iter().for_each(|host| backup.assert_follows(host, &drill));
    let is_rotated = seed() % 4 == 3;
    if is_rotated {
        super::rotation::rotate(&drill);
    }

    rejoin(&mut ash, &oak);
    backup.assert_follows(&ash, &oak);
    reboot(&mut oak);
    backup.assert_follows(&ash, &oak);

    drop(drill);
    sleep(60);
    if seed() % 3 < 2 {
        // Neither the calls of production nor a join make a host forget a removal.
        fir.run(&["join", &oak.address.to_string()]);
        assert_ne!(fir.request(&backup.admin, "PUT", "/v1/kv/a", "1").0, 200);
    }
    fir.agent = None;
    rejoin(&mut fir, &oak);
    if seed() % 3 == 2 && !is_rotated {
        // Both sets still have the same gossip key, so production knows the drill as a failed member.
        oak.run(&["remove", "elm"]).success();
    }
    [&oak, &ash, &fir].iter().for_each(|host| host.wait_for_name(WEB, &[&oak, &ash, &fir]));
    [&oak, &ash, &fir].iter().for_each(|host| host.wait_for_status(Finished::is_success));
}

fn replaced_server_returns_with_one_of_its_hosts() {
    let Production { mut oak, mut ash, mut fir, backup } = Production::start();
    oak.agent = None;
    ash.agent = None;
    sleep(30);
    let elm = backup.restore(spare(), &[]);
    backup.assert_follows(&fir, &elm);
    remove_lost_server(&elm);
    sleep(30);

    oak.restart();
    ash.restart();
    oak.wait_for_problem(&[TWO_SETS, &elm.address.to_string()]);
    fir.wait_for_problem(&[TWO_SETS, &oak.address.to_string()]);
    fir.restart();
    sleep(40);
    backup.assert_follows(&fir, &elm);

    rejoin(&mut ash, &elm);
    backup.assert_follows(&ash, &elm);
    ash.restart();
    fir.wait_for_name(WEB, &[&elm, &ash, &fir]);
    watch_name(&[&elm, &fir], WEB, &[&elm, &ash, &fir], 40);
    backup.assert_follows(&ash, &elm);

    oak.agent = None;
    reset(&oak, &["-yes", "-local", "-force"]).success();
    run(&mut elm.init(&["-take-over"])).success();
    if seed() % 3 == 2 {
        elm.run(&["remove", "oak"]).success();
    }
    [&elm, &ash, &fir].iter().for_each(|host| host.wait_for_status(Finished::is_success));
}

fn server_changes_its_set_only_with_force() {
    let mut oak = Site::joined("oak", &[]);
    let backup = Backup::of(&oak);
    let elm = backup.restore(Site::new("elm"), &["-take-over"]);
    let address = elm.address.to_string();
    assert!(oak.run(&["rejoin", &address]).stderr.contains("With -force"));
    oak.run(&["rejoin", "-force", &address]).success();
    oak.restart();
    wait_for("two voters", || (elm.voters() == 2).then_some(()), || oak.log());
    backup.assert_follows(&oak, &elm);
    let mut entries = fs::read_dir(oak.folder.join("data")).unwrap();
    assert!(entries.any(|entry| entry.unwrap().file_name().to_string_lossy().starts_with("raft.abandoned")));
}

/// With the seed 3, the restored server replaces all secrets before the datacenter returns to the original.
fn root_moves_a_secondary_datacenter_between_primary_sets() {
    let oak = Site::joined("oak", &[]);
    let mut far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    oak.administer("/v1/kv/own?dc=dc2", &json!(1));
    let backup = Backup::of(&oak);
    let elm = backup.restore(spare(), &["-take-over"]);
    remove_lost_server(&elm);
    far.wait_for_problem(&[TWO_PRIMARY_SETS, &elm.address.to_string(), "lictor rejoin"]);

    rejoin(&mut far, &elm);
    backup.assert_primary(&[&far], &elm);
    far.wait_for_problem(&[TWO_PRIMARY_SETS, &oak.address.to_string()]);

    // The original does not get the server back while the chosen set is away.
    links().cut_off(elm.address, &[far.address]);
    far.restart();
    sleep(70);
    assert_ne!(far.request(&backup.admin, "PUT", "/v1/kv/a?dc=dc1", "1").0, 200);
    links().heal();
    backup.assert_primary(&[&far], &elm);
    if seed() % 4 == 3 {
        super::rotation::rotate(&elm);
    }

    rejoin(&mut far, &oak);
    backup.assert_primary(&[&far], &oak);
    assert_eq!(far.request(&backup.admin, "GET", "/v1/kv/own", "").0, 200);
    drop(elm);
    [&oak, &far].iter().for_each(|host| host.wait_for_status(Finished::is_success));
    assert!(!fs::read_to_string(far.folder.join("data/host-secrets.json")).unwrap().contains("reinstated"));
}

/// With the seed 0, the original has the newest secrets. With the seed 2, both sets have the same gossip keys.
fn secondary_servers_change_their_primary_set_one_by_one() {
    let oak = Site::joined("oak", &[]);
    let mut hosts = second_datacenter(&oak);
    sleep(30);
    let backup = Backup::of(&oak);
    let elm = backup.restore(spare(), &["-take-over"]);
    for name in ["ash", "fir", "yew"].into_iter().filter(|_| seed().is_multiple_of(3)) {
        drop(Site::joined(name, &[&oak.invite(&[])]));
        oak.run(&["remove", name]).success();
        sleep(20);
    }
    hosts[3].wait_for_problem(&[TWO_PRIMARY_SETS]);
    for server in &mut hosts[..3] {
        rejoin(server, &elm);
        sleep(40);
        assert_eq!(server.keys("remote"), elm.keys("remote"));
    }
    backup.assert_primary(&hosts.each_ref(), &elm);
    drop(oak);
    hosts.iter().for_each(|host| host.wait_for_status(Finished::is_success));
}

fn secondary_server_reports_a_primary_set_that_only_it_reaches() {
    let oak = Site::joined("oak", &[]);
    let mut far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let elm = Site::new("elm");
    links().cut_off(elm.address, &[oak.address]);
    let elm = Backup::of(&oak).restore(elm, &[]);
    elm.run(&["remove", "oak"]).success();
    rejoin(&mut far, &elm);
    sleep(120);
    far.wait_for_problem(&[TWO_PRIMARY_SETS, &oak.address.to_string()]);
}

fn hosts_of_a_secondary_datacenter_rejoin_their_own_servers() {
    let oak = Site::joined("oak", &[]);
    let [mut far, mut fen, fig, mut bay] = second_datacenter(&oak);
    let third = Site::joined("box", &[&oak.invite(&["-datacenter=dc3"])]);
    sleep(20);
    super::rotation::rotate(&oak);
    for (host, server) in [(&far, &third), (&bay, &oak)] {
        let refused = host.run(&["rejoin", &server.address.to_string()]);
        assert!(refused.stderr.contains("another datacenter"), "{}", refused.text());
    }
    rejoin(&mut bay, &fig);
    rejoin(&mut fen, &fig);
    rejoin(&mut far, &oak);
    let hosts = [&far, &fen, &fig, &bay];
    Backup::of(&oak).assert_primary(&hosts, &oak);
    hosts.iter().for_each(|host| host.wait_for_status(Finished::is_success));
}

fn rejoin_changes_nothing_unless_the_server_accepts_the_host() {
    let oak = Site::joined("oak", &[]);
    let backup = Backup::of(&oak);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    let session = oak.create_session(&ash, &[]);
    let older = backup.restore(Site::new("elm"), &["-take-over"]);
    let stranger = Site::joined("yew", &[]);
    for (address, reason) in [
        (older.address, "invite it again"),
        (stranger.address, "another certificate authority"),
        (fresh_address(), ":8300: "),
    ] {
        let refused = ash.run(&["rejoin", &address.to_string()]);
        assert!(!refused.is_success() && refused.stderr.contains(reason), "{}", refused.text());
        assert!(!ash.folder.join("data/rejoin.json").exists());
    }

    // A host that already follows these servers does not leave.
    rejoin(&mut ash, &oak);
    watch_name(&[&oak], WEB, &[&oak, &ash], 20);
    assert!(oak.has_session(&session));

    ash.empty_data();
    fs::create_dir(ash.folder.join("data")).unwrap();
    rejoin(&mut ash, &oak);
    backup.assert_follows(&ash, &oak);
}

fn invitation_falls_back_to_its_addresses_if_its_name_has_a_dead_server() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[&format!("-dns-name={}", fresh_address())])]);
    oak.wait_for_name(WEB, &[&oak, &ash]);
}
