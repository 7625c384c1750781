//! The first server boots from an image of the time when it was the only voter, and so elects itself.

use std::{fs, time::Duration};

use serde_json::{Value, json};

use super::{rotation::rotate, servers::recover};
use crate::{
    simulator::{links::links, seed},
    site::{Site, servers, sleep, watch_name},
    support::{
        Finished, Folder, copy_folder,
        host::Host,
        machine, run,
        system::{Instant, thread},
        try_request, wait_for,
    },
};

scenarios![
    image_starts_again_from_the_leader: 0..12,
    booted_image_confirms_no_write_before_the_others_reach_it: 0..4,
    only_voter_holds_all_but_stale_reads_and_only_after_a_boot,
    image_that_has_run_alone_starts_again: 0..2,
    server_without_a_quorum_refuses_the_image: 0..2,
    image_with_bootstrap_creates_no_second_datacenter,
    recovered_server_keeps_its_data_when_the_lost_ones_return,
    servers_that_have_left_return_to_the_only_voter,
    voter_that_was_removed_while_dead_follows_a_compacted_log,
    voter_refuses_an_image_with_a_compacted_log,
    image_from_before_a_rotation_is_reported_until_it_rejoins: 0..2,
];

const WEB: &str = "web.service.consul.";
const REFUSAL: &str = "refuses the leader at";

/// Three servers, of which `oak` is switched off and has its early image on its disk.
struct Scene {
    oak: Site,
    elm: Site,
    yew: Site,
    admin: String,
    /// A token that only the image still has.
    deleted_token: String,
}

/// What has happened to `oak` while it was alone.
struct Past {
    /// Whether the image has the tokens of the other servers. Otherwise it ignores them as a leader.
    has_admitted_others: bool,
    /// Whether the original restarts after the image was taken. The image then reuses its log IDs.
    restarts: bool,
}

impl Scene {
    fn new(past: Past) -> Scene {
        let mut oak = Site::joined("oak", &[]);
        let admin = oak.token("admin");
        let token = oak.administer("/v1/acl/token", &json!({"Policies": [{"Name": "global-management"}]}));
        let invitation = oak.invite(&["-server", "-uses=2"]);
        let others = ["elm", "yew"].map(Site::new);
        for site in others.iter().filter(|_| past.has_admitted_others) {
            run(&mut site.init(&[&invitation])).success();
        }
        let image = Folder::new();
        sleep(3);
        copy_folder(&oak.folder.join("data"), &image.join("data"));
        if past.restarts {
            oak.restart();
        }

        let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
        assert_eq!(oak.request(&admin, "DELETE", &path, "").0, 200);
        oak.administer("/v1/kv/confirmed", &json!(1));
        let [elm, yew] = others.map(|site| site.join(&[&invitation]));
        wait_for("three voters", || (oak.voters() == 3).then_some(()), || oak.log());
        sleep(2);
        oak.empty_data();
        copy_folder(&image.join("data"), &oak.folder.join("data"));
        Scene { oak, elm, yew, admin, deleted_token: token["SecretID"].as_str().unwrap().into() }
    }

    /// Lets the image run alone until its log is the longest. Each start raises its term.
    fn run_image_alone(&mut self, starts: usize) {
        links().cut_off(self.oak.address, &[self.elm.address, self.yew.address]);
        for _ in 0..starts {
            self.oak.restart();
            self.oak.administer("/v1/kv/image", &json!(0));
        }
        for number in 0..150 {
            self.oak.administer("/v1/kv/image", &json!(number));
        }
        links().heal();
    }

    #[track_caller]
    fn assert_real_data(&self, site: &Site) {
        let read = |token: &str, key: &str| site.request(token, "GET", &format!("/v1/kv/{key}?stale"), "").0;
        let statuses = [
            read(&self.admin, "confirmed"),
            read(&self.admin, "image"),
            read(&self.deleted_token, "confirmed"),
        ];
        assert_eq!(statuses, [200, 404, 403], "at {}", site.name);
    }

    fn assert_healed(&self) {
        let Scene { oak, elm, yew, .. } = self;
        wait_for("the vote of oak", || (oak.voters() == 3).then_some(()), || oak.log());
        for site in [oak, elm, yew] {
            site.wait_for_status(Finished::is_success);
            self.assert_real_data(site);
        }
        assert_eq!([oak, elm, yew].map(logs_aside), [1, 0, 0]);
    }

    fn term(&self) -> Value {
        let own: Value =
            serde_json::from_str(&self.elm.request(&self.admin, "GET", "/v1/agent/self", "").1).unwrap();
        own["Stats"]["raft"]["term"].clone()
    }
}

fn logs_aside(site: &Site) -> usize {
    let names = fs::read_dir(site.folder.join("data")).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().starts_with("raft.incomplete-")).count()
}

/// The image is still a voter. Or it was removed, and the leader would send it a snapshot.
fn image_starts_again_from_the_leader() {
    let restarts = seed() % 2 == 1;
    let is_removed = seed() % 4 >= 2;
    let mut scene = Scene::new(Past { has_admitted_others: false, restarts });
    sleep(30);
    let ash = Site::joined("ash", &[&scene.elm.invite(&["-token", &scene.admin])]);
    if is_removed {
        for _ in 0..4 {
            assert_eq!(scene.elm.request(&scene.admin, "PUT", "/v1/kv/large", &"x".repeat(400_000)).0, 200);
        }
        let address = format!("-address={}:8300", scene.oak.address);
        scene.elm.run(&["operator", "raft", "remove-peer", "-token", &scene.admin, &address]).success();
    }
    scene.oak.restart();
    if is_removed {
        // The others have forgotten it, and the image has never known them.
        scene.elm.run(&["join", "-token", &scene.admin, &scene.oak.address.to_string()]).success();
    }
    let keys = Vec::from_iter((0..40).map(|number| format!("/v1/kv/during/{number}")));
    for key in &keys {
        assert_eq!(ash.request(&scene.admin, "PUT", key, "1").0, 200);
    }
    scene.assert_healed();
    for key in &keys {
        assert_eq!(scene.oak.request(&scene.admin, "GET", &format!("{key}?stale"), "").0, 200, "{key}");
    }
    ash.wait_for_name(WEB, &[&scene.oak, &scene.elm, &scene.yew, &ash]);

    let printed = scene
        .oak
        .run(&["reset", "-yes", "-keep-backups", &format!("-dir={}", scene.oak.folder.display())])
        .success();
    assert!(!printed.contains("Moved") && logs_aside(&scene.oak) == 0, "{printed}");
}

/// Starts an agent, waits until it answers a stale read, and sends a request for a key. Returns its success and its duration.
fn first_request(site: &mut Site, token: &str, method: &str) -> (bool, Duration) {
    site.agent = None;
    let command = &mut site.command(&["agent", &format!("-config-dir={}", site.folder.display())]);
    site.agent = Some(crate::support::Process::start(command));
    let send = |method, query| {
        try_request((site.address, 8500).into(), method, &format!("/v1/kv/first?token={token}{query}"), "")
    };
    while send("GET", "&stale").is_err() {
        thread::park_timeout(Duration::from_millis(5));
    }
    let start = Instant::now();
    (send(method, "").is_ok_and(|(status, _)| status == 200), start.elapsed())
}

fn booted_image_confirms_no_write_before_the_others_reach_it() {
    let mut scene = Scene::new(Past { has_admitted_others: seed() % 2 == 1, restarts: false });
    sleep(30);
    machine(&scene.oak.address.to_string()).disk.boot();
    let (is_confirmed, _) = first_request(&mut scene.oak, &scene.admin, "PUT");
    scene.assert_healed();
    let is_stored = scene.elm.request(&scene.admin, "GET", "/v1/kv/first", "").0 == 200;
    assert!(is_stored || !is_confirmed, "a confirmed write is lost");
}

fn only_voter_holds_all_but_stale_reads_and_only_after_a_boot() {
    let mut oak = Site::joined("oak", &[]);
    let admin = oak.token("admin");
    for (method, has_booted) in [("PUT", false), ("PUT", true), ("GET", true), ("GET", false), ("PUT", false)]
    {
        if has_booted {
            machine(&oak.address.to_string()).disk.boot();
        }
        let (is_confirmed, time) = first_request(&mut oak, &admin, method);
        assert!(is_confirmed && (time > Duration::from_millis(500)) == has_booted, "{time:?}");
    }
}

/// The term of the image is equal to that of the leader, or higher.
fn image_that_has_run_alone_starts_again() {
    let mut scene = Scene::new(Past { has_admitted_others: true, restarts: false });
    sleep(5);
    let term = scene.term();
    scene.run_image_alone([1, 5][seed() as usize % 2]);
    scene.assert_healed();
    assert_eq!(scene.term(), term, "the image causes no election");
}

/// The image adds `elm` to its own configuration. It has the same vote and log IDs as the original, or a higher term.
fn server_without_a_quorum_refuses_the_image() {
    let mut scene = Scene::new(Past { has_admitted_others: true, restarts: true });
    scene.yew.agent = None;
    scene.run_image_alone([1, 5][seed() as usize % 2]);
    scene.elm.wait_for_status(|status| !status.is_success() && status.text().contains(REFUSAL));
    scene.oak.wait_for_problem(&[REFUSAL]);
    sleep(20);
    assert_eq!(scene.elm.request(&scene.admin, "GET", "/v1/kv/confirmed?stale", "").0, 200);
    assert_eq!([scene.oak.voters(), scene.elm.voters()], [1, 3]);
    scene.yew.restart();
    scene.assert_healed();
}

fn image_with_bootstrap_creates_no_second_datacenter() {
    let first = ["-server", "-bootstrap-expect=1"];
    let [mut oak, mut elm, mut yew] = ["oak", "elm", "yew"].map(Host::new);
    oak.start(&[], &first);
    oak.wait_for_write("a");
    let image = Folder::new();
    sleep(3);
    copy_folder(&oak.data, &image.join("data"));
    oak.wait_for_write("b");
    elm.start(&[oak.address], &["-server"]);
    yew.start(&[oak.address], &["-server"]);
    oak.wait_for_voters(&["elm", "oak", "yew"]);
    sleep(2);
    oak.kill();
    elm.wait_for_voters(&["elm", "yew"]);

    fs::remove_dir_all(&oak.data).unwrap();
    copy_folder(&image.join("data"), &oak.data);
    oak.start(&[], &first);
    elm.wait_for_voters(&["elm", "oak", "yew"]);
    oak.wait_for_keys(&["a".into(), "b".into()]);
}

fn recovered_server_keeps_its_data_when_the_lost_ones_return() {
    let [mut oak, mut elm, mut yew] = servers();
    let admin = oak.token("admin");
    sleep(2);
    oak.agent = None;
    sleep(3);
    assert_eq!(elm.request(&admin, "PUT", "/v1/kv/lost", "1").0, 200);
    sleep(3);
    elm.agent = None;
    yew.agent = None;
    assert_eq!(recover(&oak.folder.join("data"), "dc1").1, 0);
    oak.restart();
    oak.administer("/v1/kv/recovered", &json!(1));

    elm.restart();
    yew.restart();
    oak.wait_for_problem(&[REFUSAL]);
    elm.wait_for_problem(&[REFUSAL]);
    sleep(20);
    assert_eq!([&oak, &elm, &yew].map(logs_aside), [0; 3]);
    assert_eq!(oak.voters(), 1);
    assert_eq!(elm.request(&admin, "GET", "/v1/kv/lost?stale", "").0, 200);

    for site in [&mut elm, &mut yew] {
        site.agent = None;
        fs::remove_dir_all(site.folder.join("data/raft")).unwrap();
    }
    elm.restart();
    yew.restart();
    oak.wait_for_status(|status| status.is_success() && oak.voters() == 3);
    assert_eq!(elm.request(&admin, "GET", "/v1/kv/recovered?stale", "").0, 200);
}

fn servers_that_have_left_return_to_the_only_voter() {
    let [oak, mut elm, mut yew] = servers();
    for site in [&yew, &elm] {
        sleep(2);
        site.run(&["leave"]).success();
    }
    assert_eq!(oak.voters(), 1);
    for (site, voters) in [(&mut yew, 2), (&mut elm, 3)] {
        site.restart();
        wait_for("its vote", || (oak.voters() == voters).then_some(()), || site.log());
        assert_eq!(logs_aside(site), 0);
    }
}

/// Writes until a snapshot has replaced the present log of the first server, and restarts it from that.
fn compact_log(site: &mut Site) {
    let value = "x".repeat(500_000);
    for _ in 0..36 {
        assert_eq!(site.request(&site.token("admin"), "PUT", "/v1/kv/large", &value).0, 200);
    }
    sleep(3);
    site.restart();
}

fn voter_that_was_removed_while_dead_follows_a_compacted_log() {
    let [mut oak, elm, mut yew] = servers();
    sleep(2);
    yew.agent = None;
    let address = format!("-address={}:8300", yew.address);
    oak.run(&["operator", "raft", "remove-peer", "-token", &oak.token("admin"), &address]).success();
    elm.run(&["leave"]).success();
    assert_eq!(oak.voters(), 1);
    compact_log(&mut oak);
    yew.restart();
    wait_for("its vote", || (oak.voters() == 2).then_some(()), || yew.log());
    assert_eq!(logs_aside(&yew), 0);
}

/// The last configuration in the snapshot of the image is recent, because it has added `elm` without a vote.
fn voter_refuses_an_image_with_a_compacted_log() {
    let mut scene = Scene::new(Past { has_admitted_others: true, restarts: false });
    scene.yew.agent = None;
    scene.run_image_alone(5);
    scene.oak.wait_for_problem(&[REFUSAL]);
    scene.elm.agent = None;
    compact_log(&mut scene.oak);
    scene.elm.restart();
    sleep(30);
    assert!(scene.elm.run(&["status"]).text().contains(REFUSAL));
    assert_eq!(scene.elm.request(&scene.admin, "GET", "/v1/kv/confirmed?stale", "").0, 200);
}

/// With the seed 1, the operator leaves `raft` in the data directory.
fn image_from_before_a_rotation_is_reported_until_it_rejoins() {
    let mut oak = Site::joined("oak", &[]);
    let image = Folder::new();
    sleep(3);
    copy_folder(&oak.folder.join("data"), &image.join("data"));
    let authority = oak.folder.join("keys/ca.pem");
    let former_authority = fs::read(&authority).unwrap();
    let [elm, yew] = ["elm", "yew"].map(|name| Site::joined(name, &[&oak.invite(&["-server"])]));
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    wait_for("three voters", || (oak.voters() == 3).then_some(()), || oak.log());
    rotate(&oak);
    let admin = oak.token("admin");
    let current_authority = fs::read(&authority).unwrap();

    oak.empty_data();
    sleep(50);
    assert!(!elm.run(&["status"]).text().contains("before a rotation"));
    copy_folder(&image.join("data"), &oak.folder.join("data"));
    fs::write(&authority, former_authority).unwrap();
    oak.restart();
    ash.restart();
    ash.wait_for_problem(&[&format!("answers at {}", oak.address), "before a rotation", "lictor rejoin"]);
    watch_name(&[&elm, &yew, &ash], WEB, &[&elm, &yew, &ash], 10);
    assert_eq!(ash.request(&admin, "PUT", "/v1/kv/confirmed", "1").0, 200);

    oak.agent = None;
    if seed().is_multiple_of(2) {
        fs::remove_dir_all(oak.folder.join("data/raft")).unwrap();
    }
    fs::write(&authority, current_authority).unwrap();
    oak.run(&["rejoin", &elm.address.to_string()]).success();
    oak.restart();
    [&elm, &oak].iter().for_each(|site| site.wait_for_status(Finished::is_success));
    assert_eq!(oak.request(&admin, "GET", "/v1/kv/confirmed?stale", "").0, 200);
}
