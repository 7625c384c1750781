//! The primary datacenter returns with older data, and a secondary one does not go back with it unless an operator wants that.

use std::fs;

use super::{
    regions::{
        Token, WEB_IN_DC1, WEB_IN_DC2, accepts_host, allows_web, assert_fails, assert_united, confirm,
        copy_admin_token, eventually, isolate, move_role, problem, regions, try_move, wait_for_code,
        wait_for_name, wait_for_output, wait_for_primary,
    },
    stranded::{restore_in_place, save},
};
use crate::{
    simulator::{links::links, seed},
    site::{Site, sleep, watch_name},
    support::{Finished, Folder, copy_folder},
};

scenarios![
    secondary_keeps_its_newer_data_until_an_operator_confirms,
    waiting_secondary_can_take_the_role_with_its_newer_data,
    restored_primary_lists_exactly_the_writes_since_its_restore: 0..2,
    secondary_does_not_wait_if_it_would_lose_nothing,
    secondary_waits_for_an_older_disk_whose_index_has_overtaken_its_copy,
    restore_into_a_running_primary_reaches_all_datacenters,
    backup_from_before_a_move_does_not_bring_the_role_back,
];

const WAITS: &str = "primary_has_older_data";

/// Two datacenters. Since the backup of `dc1`, a host has joined `dc2`, a token was revoked, and an intention was deleted.
struct Changed {
    oak: Site,
    far: Site,
    fen: Site,
    revoked: Token,
    snapshot: String,
    _backups: Folder,
}

impl Changed {
    fn start() -> Changed {
        let [oak, far] = regions();
        let revoked = Token::create(&oak, "revoked");
        oak.run(&["intention", "create", "web", "db"]).success();
        let backups = Folder::new();
        let snapshot = save(&oak, &oak.token("admin"), &backups);
        let fen = Site::joined("fen", &[&oak.invite(&["-datacenter=dc2"])]);
        copy_admin_token(&oak, &fen);
        oak.run(&["intention", "delete", "web", "db"]).success();
        revoked.revoke(&oak);
        revoked.wait_until_stored(&far, false);
        Changed { oak, far, fen, revoked, snapshot, _backups: backups }
    }

    /// Replaces the server of `dc1` by one from the backup.
    fn replace_server(self) -> Changed {
        Changed { oak: restore_in_place(self.oak, &self.snapshot, &self.far.token("admin")), ..self }
    }

    /// Checks each second that `dc2` has all three changes.
    #[track_caller]
    fn watch_changes(&self, secs: u64) {
        for _ in 0..secs {
            watch_name(&[&self.far, &self.fen], WEB_IN_DC2, &[&self.far, &self.fen], 1);
            assert!(
                !self.revoked.works(&self.far) && !self.revoked.works(&self.fen),
                "the revoked token works"
            );
            assert!(!allows_web(&self.far), "the deleted intention applies");
        }
    }

    /// Checks that both datacenters work together, with the global data of the backup or without. The new host always stays.
    #[track_caller]
    fn assert_settled(&self, has_gone_back: bool) {
        assert_united(&[&self.oak, &self.far]);
        for server in [&self.oak, &self.far] {
            self.revoked.wait_until_stored(server, has_gone_back);
            assert_eq!(allows_web(server), has_gone_back, "{}", server.name);
            assert!(accepts_host(server, &self.fen), "{}", server.name);
            wait_for_name(server, WEB_IN_DC2, &[&self.far, &self.fen]);
        }
    }
}

fn secondary_keeps_its_newer_data_until_an_operator_confirms() {
    let mut changed = Changed::start().replace_server();
    changed.watch_changes(20);
    let Changed { oak, far, fen, .. } = &changed;
    let text = wait_for_code(far, WAITS);
    assert!(
        text.contains("operator primary confirm") && text.contains("operator primary move -force"),
        "{text}"
    );
    assert!(wait_for_code(oak, "datacenter_waits").contains("dc2"));

    // The datacenters still serve each other, even the host that the backup lacks.
    wait_for_name(oak, WEB_IN_DC2, &[far, fen]);
    wait_for_name(fen, WEB_IN_DC1, &[oak]);
    wait_for_output(oak, &["kv", "put", "-datacenter=dc2", "a", "1"], Finished::is_success);
    fen.run(&["kv", "put", "-datacenter=dc1", "a", "1"]).success();
    for host in [oak, fen] {
        let written = host.run(&["acl", "policy", "create", "-name", host.name]);
        assert!(written.is_success() && written.stderr.contains("dc2"), "no warning: {written:?}");
    }

    assert!(far.run(&["ui"]).success().contains("valid only in this datacenter"));

    changed.far.restart();
    wait_for_code(&changed.far, WAITS);
    changed.watch_changes(10);
    changed.oak.run(&["operator", "primary", "confirm", "-datacenter=dc2", "-yes"]).success();
    changed.assert_settled(true);
    assert_eq!(changed.oak.run(&["acl", "policy", "create", "-name=quiet"]).stderr, "");
}

fn waiting_secondary_can_take_the_role_with_its_newer_data() {
    let changed = Changed::start().replace_server();
    wait_for_code(&changed.far, WAITS);
    assert_fails(&try_move(&changed.far, &["dc2"]), "dc2 has changes that the primary datacenter lacks");
    move_role(&changed.far, &["-force", "dc2"]);
    changed.watch_changes(20);
    wait_for_primary(&[&changed.oak, &changed.far], "dc2");
    confirm(&changed.oak);
    changed.assert_settled(false);
}

/// The restored server repeats indexes that `dc2` has copied, and lacks a token that it has never deleted.
/// With an odd seed, its backup is from an earlier leadership than that copy.
fn restored_primary_lists_exactly_the_writes_since_its_restore() {
    let [mut oak, far] = regions();
    oak.run(&["acl", "policy", "create", "-name=tightened"]).success();
    oak.run(&["intention", "create", "web", "mail"]).success();
    let revoked = Token::create(&oak, "revoked");
    let backups = Folder::new();
    let snapshot = save(&oak, &oak.token("admin"), &backups);
    if seed() % 2 == 1 {
        oak.restart();
        assert_united(&[&oak, &far]);
    }
    for number in 0..100 {
        oak.run(&["kv", "put", "filler", &number.to_string()]).success();
    }
    Token::create(&oak, "newer").wait_until_stored(&far, true);

    let oak = restore_in_place(oak, &snapshot, &far.token("admin"));
    wait_for_code(&far, WAITS);
    oak.run(&["acl", "policy", "update", "-name=tightened", r#"-rules=operator = "deny""#]).success();
    oak.run(&["intention", "create", "-deny", "web", "db"]).success();
    oak.run(&["config", "delete", "-kind=service-intentions", "-name=mail"]).success();
    revoked.revoke(&oak);
    move_role(&far, &["-force", "dc2"]);
    wait_for_code(&oak, "writes_lost");
    let shown = oak.run(&["operator", "primary", "show"]).success();
    let expected = [
        "primary role: 4\n",
        "changed the policy",
        "created the config entry service-intentions/db",
        "deleted the config entry service-intentions/mail",
        &format!("deleted the token {}", revoked.accessor),
    ];
    assert!(expected.iter().all(|text| shown.contains(text)), "{shown}");
}

/// The backup has a lower index than the copy in `dc2`, but the same global data, apart from the hosts of `dc2`.
fn secondary_does_not_wait_if_it_would_lose_nothing() {
    let [oak, far] = regions();
    let mut stolen = Site::joined("stolen", &[&far.invite(&[])]);
    let backups = Folder::new();
    let snapshot = save(&oak, &oak.token("admin"), &backups);
    Token::create(&oak, "brief").revoke(&oak);
    let fen = Site::joined("fen", &[&far.invite(&[])]);
    stolen.agent = None;
    far.run(&["remove", "stolen"]).success();

    let oak = restore_in_place(oak, &snapshot, &far.token("admin"));
    let has_caught_up = || {
        assert_eq!(problem(&far, WAITS), None);
        assert!(!far.keys("local").contains(&stolen.keys("local")[0]), "the stolen key has returned");
        accepts_host(&oak, &fen) && oak.keys("remote") == far.keys("remote")
    };
    eventually("the hosts of dc2", has_caught_up, || far.log());
    assert_united(&[&oak, &far]);
    assert!(!accepts_host(&oak, &stolen) && !accepts_host(&far, &stolen));
}

/// The server keeps its datacenter ID, and has a higher index than before when the link returns.
fn secondary_waits_for_an_older_disk_whose_index_has_overtaken_its_copy() {
    let [mut oak, far] = regions();
    let revoked = Token::create(&oak, "revoked");
    revoked.wait_until_stored(&far, true);
    let image = Folder::new();
    copy_folder(&oak.folder.join("data"), &image);
    revoked.revoke(&oak);
    revoked.wait_until_stored(&far, false);

    isolate(&[&oak]);
    oak.empty_data();
    fs::create_dir(oak.folder.join("data")).unwrap();
    copy_folder(&image, &oak.folder.join("data"));
    oak.restart();
    for number in 0..20 {
        oak.administer("/v1/kv/counter", &number.into());
    }
    Token::create(&oak, "later");
    links().heal();
    wait_for_code(&far, WAITS);
    assert!(!revoked.works(&far));
    confirm(&far);
    assert_united(&[&oak, &far]);
}

fn restore_into_a_running_primary_reaches_all_datacenters() {
    let changed = Changed::start();
    let oak = &changed.oak;
    oak.run(&["snapshot", "restore", "-acls", &changed.snapshot]).success();
    changed.assert_settled(true);

    // A whole restore also reaches a datacenter that was cut off at that time.
    changed.revoked.revoke(oak);
    isolate(&[oak]);
    oak.run(&["snapshot", "restore", "-all", &changed.snapshot]).success();
    sleep(5);
    links().heal();
    changed.assert_settled(true);
}

fn backup_from_before_a_move_does_not_bring_the_role_back() {
    let changed = Changed::start();
    move_role(&changed.oak, &["dc2"]);
    changed.oak.run(&["snapshot", "restore", "-all", &changed.snapshot]).success();
    changed.watch_changes(5);
    changed.assert_settled(false);

    // The new primary datacenter has never invited a server from that backup.
    let changed = changed.replace_server();
    changed.watch_changes(20);
    wait_for_primary(&[&changed.oak, &changed.far], "dc2");
    wait_for_output(&changed.oak, &["status"], |status| {
        status.stdout.contains("lictor invite -datacenter dc1")
    });
}
