//! `lictor cert`: who gets a certificate, and how it stays valid through time, outages, rotations and restores.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    sync::atomic::Ordering::Relaxed,
};

use serde_json::{Value, json};

use super::stranded::{restore_in_place, save};
use crate::{
    certificates::Files,
    simulator::right_time,
    site::{Site, sleep},
    support::{
        Agent, DEADLINE, Finished, Folder, Process, host::Host, lictor_path, machine, piped, run, wait_for,
    },
};

scenarios![
    only_an_exact_name_or_a_token_gets_a_certificate,
    commands_can_be_repeated_and_undone,
    certificates_stay_valid_for_a_year_with_outages_and_rotations,
    failed_or_stopped_renewal_is_a_problem_and_the_files_stay,
    rotation_keeps_the_old_root_until_the_live_hosts_have_renewed,
    restore_keeps_the_root_and_a_trial_gets_its_own,
    backup_from_before_the_first_use_replaces_no_root_by_itself,
    server_that_does_not_renew_delays_a_rotation_only_for_a_while,
    first_root_needs_the_domains_of_the_own_configuration,
    root_needs_access_control_and_upgraded_servers,
    servers_that_were_secured_by_hand_create_no_root,
    root_user_refuses_a_directory_that_others_can_change,
    root_user_obeys_no_file_that_others_can_change,
];

const DAY_SECS: i64 = 24 * 60 * 60;
const NOT_RENEWED: &str = "`lictor cert issue` is not renewed";
const OUTDATED: &str = "the trust store of this host";

/// A host with a certificate for `api`, which also trusts the root.
struct Serving {
    site: Site,
    files: Files,
    renewal: Option<Process>,
}

impl Serving {
    fn start(name: &'static str, invitation: &str) -> Serving {
        let site = Site::joined(name, &[invitation]);
        site.run(&["cert", "issue", "api"]).success();
        site.run(&["cert", "trust"]).success();
        let mut serving = Serving { files: Files::of(&site.folder), site, renewal: None };
        serving.start_renewal();
        serving
    }

    fn start_renewal(&mut self) {
        self.renewal = Some(Process::start(&mut self.site.command(&["cert", "renew", "-foreground"])));
    }

    fn certificate(&self) -> String {
        self.files.read("api/cert.pem")
    }

    /// Verifies the certificate at the time of its host.
    fn verify(&self, roots: &str) -> Result<(), String> {
        let now_secs = chrono::DateTime::<chrono::Utc>::from(right_time()).timestamp();
        self.files.verify(
            "api",
            roots,
            now_secs + machine(&self.site.address.to_string()).clock.load(Relaxed),
        )
    }

    fn log(&self) -> String {
        self.renewal.as_ref().map(Process::log).unwrap_or_default()
    }
}

fn set_day(sites: &[&Site], day: i64) {
    sites.iter().for_each(|site| machine(&site.address.to_string()).clock.store(day * DAY_SECS, Relaxed));
}

fn root_at(site: &Site) -> String {
    site.run(&["cert", "root"]).success()
}

/// Checks each second that each host accepts the certificate of each other one.
#[track_caller]
fn watch(hosts: &[&Serving], secs: u64) {
    for _ in 0..secs {
        for (server, client) in
            hosts.iter().flat_map(|server| hosts.iter().map(move |client| (server, client)))
        {
            let result = server.verify(&client.files.roots());
            assert_eq!(result, Ok(()), "{} at {}: {}", server.site.name, client.site.name, server.log());
        }
        sleep(1);
    }
}

#[track_caller]
fn assert_refused(finished: Finished, text: &str) {
    assert!(!finished.is_success() && finished.stderr.contains(text), "{}", finished.text());
}

fn only_an_exact_name_or_a_token_gets_a_certificate() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&["-services=web,a*"])]);
    let files = Files::of(&ash.folder);
    let refused = ash.run(&["cert", "issue", "web", "api"]);
    assert!(!refused.is_success() && !files.0.exists(), "{}", refused.text());
    let advice = refused.stderr.split('`').find_map(|part| part.strip_prefix("sudo lictor ")).unwrap();
    oak.run(&Vec::from_iter(advice.split(' '))).success();
    assert!(ash.run(&["cert", "issue", "web", "api"]).success().contains("*.api.service.dc1.consul"));

    // The servers check the names, too. Rules are case-sensitive, and DNS is not.
    let token = oak.token_with(r#"service_prefix "" { policy = "write" } service "db" { policy = "deny" }"#);
    let request = rcgen::CertificateParams::default().serialize_request(&rcgen::KeyPair::generate().unwrap());
    let body = json!({"Request": request.unwrap().pem().unwrap()}).to_string();
    let sign = |token: &str, name: &str| {
        ash.request(token, "PUT", &format!("/v1/certificates/sign/{name}"), &body).0
    };
    for (name, status) in [
        ("mail", 200),
        ("DB", 403),
        ("mail,db", 403),
        ("x.db", 400),
        ("*", 400),
        ("_tcp", 400),
        ("consul", 400),
    ] {
        assert_eq!(sign(&token, name), status, "{name}");
    }
    assert_eq!(sign("anonymous", "mail"), 403);

    // A renewal uses the token of the first request.
    assert!(!refused.stderr.contains("keys/admin.token"), "{}", refused.stderr);
    assert!(ash.run(&["cert", "issue", "mail", "-token", &token]).success().contains("The token is stored"));
    files.make_due("mail");
    assert!(ash.run(&["cert", "renew"]).success().contains("Renewed the certificate mail."));
    let removed = ash.token("host");
    oak.run(&["remove", "ash"]).success();
    assert_eq!(oak.request(&removed, "PUT", "/v1/certificates/sign/web", &body).0, 403);
}

fn commands_can_be_repeated_and_undone() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &["-trust", &oak.invite(&["-services=api,web"])]);
    let files = Files::of(&ash.folder);
    assert_eq!(files.roots(), root_at(&oak));
    let changes = |line: &str| {
        let words = Vec::from_iter(["cert"].into_iter().chain(line.split(' ')).chain(["-format=json"]));
        serde_json::from_str::<Value>(&ash.run(&words).stdout).unwrap()["Changed"] == true
    };
    for line in ["issue api", "issue api web", "trust -undo", "trust"] {
        assert_eq!([changes(line), changes(line)], [true, false], "{line}");
    }
    let listed: Value = serde_json::from_str(&ash.run(&["cert", "list", "-format=json"]).stdout).unwrap();
    assert_eq!(listed["Certificates"][0]["Names"][4], "web.service.consul");
    let mode = |name: &str| fs::metadata(files.0.join("api").join(name)).unwrap().mode() & 0o777;
    assert_eq!(
        ["cert.pem", "key.pem", "combined.pem", "settings.json"].map(mode),
        [0o644, 0o400, 0o400, 0o600]
    );

    fs::write(files.0.join("api/current/cert.pem"), "junk").unwrap();
    assert!(changes("issue api web"));
    fs::remove_file(files.0.join("api/current/key.pem")).unwrap();
    for line in ["issue api web", "issue api -undo", "trust -undo"] {
        assert_eq!([changes(line), changes(line)], [true, false], "{line}");
    }
    assert!(!files.0.exists());

    assert!(changes("issue api") && changes("trust"));

    // A reset that cannot remove the certificates fails before the host leaves.
    let reset = ["reset", "-yes", &format!("-dir={}", ash.folder.display())];
    let lock = files.0.join(".lock");
    fs::remove_file(&lock).and_then(|()| fs::create_dir(&lock)).unwrap();
    assert_refused(ash.run(&reset), ".lock");
    ash.run(&["members"]).success();
    fs::remove_dir(&lock).unwrap();

    ash.agent = None;
    ash.run(&reset).success();
    assert!(!files.0.exists());
}

fn certificates_stay_valid_for_a_year_with_outages_and_rotations() {
    let mut oak = Site::joined("oak", &[]);
    let ash = Serving::start("ash", &oak.invite(&["-services=api,web"]));
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    sleep(15);
    let mut fen = Serving::start("fen", &oak.invite(&["-datacenter=dc2", "-services=api,web"]));
    let first_root = ash.files.roots();

    let mut renewals = 0;
    for day in (6..370).step_by(6) {
        let former = fen.certificate();
        match day {
            // The primary datacenter is lost during a renewal.
            60 => oak.agent = None,
            72 => {
                oak.restart();
                // Wait out the backoff of the failed renewals before the clocks jump by six days.
                sleep(70);
            }
            // A host is off for longer than its certificate lasts.
            180 => (fen.renewal, fen.site.agent) = (None, None),
            228 => {
                fen.site.restart();
                fen.start_renewal();
            }
            120 | 300 => {
                let mut rotation = Process::start(&mut oak.command(&["rotate", "-yes"]));
                while !rotation.has_ended() {
                    watch(&[&ash, &fen], 1);
                }
                assert!(rotation.finish(DEADLINE).success().contains("trusts its leaked key"));
            }
            _ => {}
        }
        set_day(&[&oak, &ash.site, &far, &fen.site], day);
        let is_off = (180..228).contains(&day);
        let is_renewed = || (is_off || fen.verify(&first_root).is_ok()).then_some(());
        wait_for("a valid certificate", is_renewed, || fen.log());
        watch(&[&ash, &fen][..if is_off { 1 } else { 2 }], 8);
        assert_eq!(ash.verify(&first_root), Ok(()), "day {day}");
        renewals += usize::from(fen.certificate() != former);
    }
    assert!((25..=31).contains(&renewals), "{renewals}");
    assert_eq!([ash.files.roots(), fen.files.roots()], [root_at(&oak), root_at(&far)]);
    assert_ne!(fen.files.roots(), first_root);
    assert_eq!(
        fs::read_dir(fen.files.0.join("api")).unwrap().count(),
        8,
        "two versions, four links and two records"
    );
    oak.wait_for_status(Finished::is_success);
}

fn failed_or_stopped_renewal_is_a_problem_and_the_files_stay() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Serving::start("ash", &oak.invite(&["-services=api,web"]));
    let former = ash.certificate();
    set_day(&[&oak, &ash.site], 9);
    sleep(120);
    oak.wait_for_status(Finished::is_success);
    assert_eq!(ash.certificate(), former);

    oak.run(&["hosts", "-services=web", "ash"]).success();
    set_day(&[&oak, &ash.site], 11);
    oak.wait_for_problem(&[NOT_RENEWED, "-add-services"]);
    assert_eq!(ash.certificate(), former);
    oak.run(&["hosts", "-add-services=api", "ash"]).success();
    oak.wait_for_status(Finished::is_success);

    // A certificate that the host would take for expired or not yet valid replaces nothing.
    let renewed = ash.certificate();
    ash.renewal = None;
    set_day(&[&ash.site], 8);
    assert_refused(ash.site.run(&["cert", "renew"]), "clocks");
    assert!(renewed != former && ash.certificate() == renewed);
    set_day(&[&ash.site], 11);
    ash.site.run(&["cert", "renew"]).success();

    set_day(&[&oak, &ash.site], 23);
    oak.wait_for_problem(&[NOT_RENEWED, "overdue"]);
}

fn rotation_keeps_the_old_root_until_the_live_hosts_have_renewed() {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-services=api,web", "-uses=2"]);
    let [mut ash, fir] = ["ash", "fir"].map(|name| Serving::start(name, &invitation));
    let leaked = ash.site.token("host");
    let old_root = fir.files.roots();

    ash.renewal = None;
    let mut rotation = Process::start(&mut oak.command(&["rotate", "-yes"]));
    wait_for("both roots", || (fir.files.roots().matches("BEGIN").count() == 2).then_some(()), || fir.log());
    watch(&[&ash, &fir], 60);
    let (status, text) = oak.request(&leaked, "PUT", "/v1/certificates/sign/api", "{}");
    assert!(status == 403 && text.contains("rotation"), "{text}");
    ash.start_renewal();
    watch(&[&ash, &fir], 60);
    rotation.finish(DEADLINE).success();
    assert!(fir.files.roots() == root_at(&oak) && fir.files.roots() != old_root);

    // A host that does not renew cannot keep the leaked key valid.
    ash.renewal = None;
    Process::start(&mut oak.command(&["rotate", "-yes"])).finish(10 * DEADLINE).success();
    oak.wait_for_problem(&[NOT_RENEWED, OUTDATED]);
    assert!(ash.verify(&fir.files.roots()).is_err());
    ash.start_renewal();
    oak.wait_for_status(Finished::is_success);
    watch(&[&ash, &fir], 1);
}

fn restore_keeps_the_root_and_a_trial_gets_its_own() {
    let oak = Site::joined("oak", &[]);
    let admin = oak.token("admin");
    let [early, late] = [Folder::new(), Folder::new()];
    let before_first_use = save(&oak, &admin, &early);
    let root = root_at(&oak);
    for flag in ["-all=false", "-all"] {
        oak.run(&["snapshot", "restore", flag, &before_first_use]).success();
        assert_eq!(root_at(&oak), root, "{flag}");
    }
    let snapshot = save(&oak, &admin, &late);
    assert_ne!(root_at(&Site::joined("elm", &["-restore", &snapshot, "-trial"])), root);
    assert_eq!(root_at(&restore_in_place(oak, &snapshot, &admin)), root);
}

fn backup_from_before_the_first_use_replaces_no_root_by_itself() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&["-services=api,web"])]);
    let admin = oak.token("admin");
    let folder = Folder::new();
    let snapshot = save(&oak, &admin, &folder);
    ash.run(&["cert", "issue", "api"]).success();
    ash.run(&["cert", "trust"]).success();
    let files = Files::of(&ash.folder);
    let root = files.roots();

    let oak = restore_in_place(oak, &snapshot, &admin);
    ash.wait_for_status(Finished::is_success);
    files.make_due("api");
    assert_refused(ash.run(&["cert", "renew"]), "`lictor cert root` creates one");
    let new_root = root_at(&oak);
    assert_refused(ash.run(&["cert", "renew"]), "the trusted one has not signed");
    assert_eq!(files.roots(), root);
    oak.wait_for_problem(&[OUTDATED]);
    ash.run(&["cert", "trust", "-undo"]).success();
    ash.run(&["cert", "trust"]).success();
    assert_eq!(files.roots(), new_root);
    oak.wait_for_status(Finished::is_success);
}

fn server_that_does_not_renew_delays_a_rotation_only_for_a_while() {
    let oak = Site::joined("oak", &[]);
    oak.run(&["cert", "issue", "api", "-token", &oak.token("admin")]).success();
    Process::start(&mut oak.command(&["rotate", "-yes"])).finish(10 * DEADLINE).success();
    oak.wait_for_problem(&[NOT_RENEWED]);
}

fn first_root_needs_the_domains_of_the_own_configuration() {
    let oak = Site::joined("oak", &["-domain=com"]);
    let other = Folder::new();
    let mut command = oak.command(&["cert", "trust", "-token", &oak.token("host")]);
    command.arg(format!("-http-addr={}:8500", oak.address)).env("LICTOR_DIR", &*other);
    assert_refused(run(&mut command), r#"valid for names below "com""#);
    assert_eq!(Files::of(&other).roots(), "");
    oak.run(&["cert", "trust"]).success();
}

fn root_needs_access_control_and_upgraded_servers() {
    let folder = Folder::new();
    let open = Agent::start(&["-dev"]);
    let address = format!("-http-addr={}", open.http());
    for words in [&["issue", "api"][..], &["trust"], &["root"]] {
        let mut command = piped(lictor_path());
        command.arg("cert").args(words).arg(&address).env("LICTOR_DIR", &*folder);
        assert_refused(run(&mut command), "access control is disabled");
    }

    let mut oak = Site { command_version: Some(9), ..Site::new("oak") }.join(&[]);
    assert_refused(oak.run(&["cert", "root"]), "upgrade");
    oak.command_version = None;
    oak.restart();
    wait_for("a root", || oak.run(&["cert", "root"]).is_success().then_some(()), || oak.log());
}

fn servers_that_were_secured_by_hand_create_no_root() {
    let mut oak = Host::new("oak");
    oak.start(&[], &["-server", "-bootstrap-expect=1"]);
    oak.wait_for_log("agent running!");
    oak.wait_for_write("ready");
    let (status, text) = oak.request("PUT", "/v1/certificates/roots", "");
    assert!(status == 400 && text.contains("secured by hand"), "{status} {text}");
}

/// Root would run a `-command` that another user has stored there. Other users skip this check.
fn root_user_refuses_a_directory_that_others_can_change() {
    let oak = Site::joined("oak", &[]);
    oak.run(&["cert", "trust"]).success();
    let directory = Files::of(&oak.folder).0;
    let is_root = fs::metadata(&directory).unwrap().uid() == 0;
    for (path, mode) in [(&*directory, 0o757), (&*directory, 0o1777), (&*oak.folder, 0o757)] {
        let former = fs::metadata(path).unwrap().permissions();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        let renewal = oak.run(&["cert", "renew"]);
        let is_refused = !renewal.is_success() && renewal.stderr.contains("another user can change this");
        assert_eq!(is_refused, is_root, "{path:?} with {mode:o}: {}", renewal.text());
        fs::set_permissions(path, former).unwrap();
    }
    oak.run(&["cert", "renew"]).success();
}

fn root_user_obeys_no_file_that_others_can_change() {
    const OTHER_USER: u32 = 12345;
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&["-services=api,web"])]);
    let files = Files::of(&ash.folder);
    ash.run(&["cert", "trust"]).success();
    if fs::metadata(&files.0).unwrap().uid() != 0 {
        // Only root can give files away.
        return;
    }
    let issue = ["cert", "issue", "api", "-owner", &OTHER_USER.to_string()];
    ash.run(&issue).success();
    let give = |name: &str, user| chown(files.0.join(name), Some(user), None).unwrap();

    for (name, advice) in [
        ("api", "-owner USER"),
        ("api/settings.json", "-owner USER"),
        ("api/current", "-owner USER"),
        ("api/current/state.json", "-owner USER"),
        ("trust.json", "cert trust -undo"),
    ] {
        ash.run(&["cert", "renew"]).success();
        give(name, OTHER_USER);
        assert_refused(ash.run(&["cert", "renew"]), advice);
        assert!(ash.run(&["cert", "list"]).success().contains(advice), "{name}");
        give(name, 0);
    }

    // The other user changes the certificate, so that a reload is due.
    give("api", OTHER_USER);
    let marker = ash.folder.join("marker");
    let settings = json!({"services": ["api"], "command": format!("touch {}", marker.display())});
    fs::write(files.0.join("api/settings.json"), settings.to_string()).unwrap();
    fs::write(files.0.join("api/state.json"), "{}").unwrap();
    assert_refused(ash.run(&["cert", "renew"]), "-owner USER");
    assert_refused(ash.run(&issue), "-owner USER");
    oak.wait_for_problem(&[NOT_RENEWED, "-owner USER"]);

    // The other user can delete the record, or make it unreadable for the agent.
    fs::remove_file(files.0.join("api/state.json")).unwrap();
    assert!(ash.run(&["cert", "list"]).success().contains("-owner USER"));

    fs::remove_dir_all(files.0.join("api")).unwrap();
    ash.run(&issue).success();
    oak.wait_for_status(Finished::is_success);
    assert!(!marker.exists());
}
