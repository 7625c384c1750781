//! Follows "Replace all servers" in `docs/operate/recovery.md`, with new addresses and several hosts in the other datacenter.

use crate::{
    exceptions::Exception,
    site::{Site, sleep},
    support::{Finished, Folder, run, wait_for},
};

scenarios![
    other_datacenter_joins_a_restored_primary_with_newer_keys,
    other_datacenter_joins_a_restored_primary_with_older_keys,
    removed_server_that_a_client_agent_brings_back_leaves_again,
];

/// Returns three servers and a client agent of `dc2`.
pub fn second_datacenter(primary: &Site) -> [Site; 4] {
    let far = Site::joined("far", &[&primary.invite(&["-datacenter=dc2"])]);
    primary.wait_for_name("web.service.dc2.consul.", &[&far]);
    let invitation = primary.invite(&["-datacenter=dc2", "-server", "-uses=2"]);
    let [fen, fig] = ["fen", "fig"].map(|name| Site::joined(name, &[&invitation]));
    [far, fen, fig, Site::joined("bay", &[&primary.invite(&["-datacenter=dc2"])])]
}

fn other_datacenter_joins_a_restored_primary_with_newer_keys() {
    restore_primary(false);
}

fn other_datacenter_joins_a_restored_primary_with_older_keys() {
    restore_primary(true);
}

/// Each removal changes the gossip keys. One happens after the snapshot, at the lost server or at the new one.
fn restore_primary(is_snapshot_older: bool) {
    let (oak, backups) = (Site::joined("oak", &[]), Folder::new());
    let (admin, snapshot) =
        (format!("-token={}", oak.token("admin")), backups.join("dc1").display().to_string());
    let others = second_datacenter(&oak);
    sleep(60);
    oak.run(&["snapshot", "save", &admin, &snapshot]).success();
    if is_snapshot_older {
        drop(Site::joined("ash", &[&oak.invite(&[])]));
        oak.run(&["remove", "ash"]).success();
        sleep(60);
    }
    drop(oak);

    let elm = Site::joined("elm", &["-restore", &snapshot]);
    if !is_snapshot_older {
        elm.run(&["remove", &admin, "oak"]).success();
    }
    sleep(240);
    assert_ne!(elm.keys("remote"), others[0].keys("remote"));
    let status = elm.run(&["status", &admin]);
    assert!(
        !status.is_success() && status.text().contains("datacenter dc2; run `lictor join -wan`"),
        "{}",
        status.text()
    );

    run(&mut elm.init(&["-take-over"])).success();
    others[0].run(&["force-leave", &admin, "-wan", "oak.dc1"]).success();
    for server in &others[..3] {
        let join = || server.run(&["join", &admin, "-wan", &elm.address.to_string()]);
        let changes_keys = elm.keys("remote").len() > 1;
        let attempt = join();
        if Exception::JoinDuringNewKeys.excuses(changes_keys && !attempt.is_success()) {
            sleep(5);
            join().success();
        } else {
            attempt.success();
        }
        sleep(fastrand::u64(..90));
    }
    if is_snapshot_older {
        elm.run(&["remove", &admin, "oak"]).success();
        // The snapshot lacks the entry that blocks the certificate of ash.
        others[0].wait_for_problem(&["dc2 has changes that dc1 lacks"]);
        others[0].run(&["operator", "primary", "confirm", "-yes", &admin]).success();
    }
    sleep(120);
    elm.wait_for_name("web.service.dc2.consul.", &others.each_ref());
    elm.wait_for_status(Finished::is_success);
    for site in &others {
        site.wait_for_name("web.service.dc1.consul.", &[&elm]);
        site.wait_for_status(Finished::is_success);
        assert_eq!(site.keys("local"), others[0].keys("local"));
    }
    others[..3].iter().for_each(|server| assert_eq!(server.keys("remote"), elm.keys("remote")));
}

fn removed_server_that_a_client_agent_brings_back_leaves_again() {
    let oak = Site::joined("oak", &[]);
    let [far, fen, fig, bay] = second_datacenter(&oak);
    drop([far, fen, fig]);
    for name in ["far", "fen", "fig"] {
        oak.run(&["remove", "-datacenter=dc2", name]).success();
    }
    sleep(240);
    let new = Site::joined("new", &[&oak.invite(&["-datacenter=dc2"])]);
    let join = || bay.run(&["join", &new.address.to_string()]);
    wait_for("the join", || join().is_success().then_some(()), || join().text());
    new.wait_for_name("web.service.consul.", &[&new, &bay]);
    new.wait_for_status(Finished::is_success);
    assert!(new.run(&["members", "-status=left"]).success().contains("far"));
}
