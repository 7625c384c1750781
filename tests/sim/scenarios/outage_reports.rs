//! Tests what `lictor status`, DNS and errors say about lost datacenters, and about the primary role.

use hickory_proto::{op::ResponseCode, rr::RecordType};
use serde_json::Value;

use super::{
    lost_datacenters::second_datacenter,
    regions::{copy_admin_token, move_role, wait_for_code},
};
use crate::{
    simulator::links::links,
    site::{Site, servers, sleep},
    support::{DEADLINE, Finished, exchange_tcp, host::Host, query, run, run_cli, wait_for},
};

scenarios![
    // With this seed, a follower hears of the returning primary datacenter later than its leader.
    lost_primary_is_one_row_on_each_host_even_after_restarts: 2608664681..2608664682,
    lost_primary_stays_a_problem_after_a_forced_move,
    primary_without_a_leader_is_one_row,
    lost_primary_of_a_setup_by_hand_is_one_row_even_if_gossip_forgets_it,
    invited_datacenter_is_known_everywhere_until_it_is_removed,
    hub_reaches_spokes_that_cannot_reach_each_other,
    datacenter_that_only_gossip_misses_is_used_and_reported,
    problem_of_a_failed_request_ends_without_another_one,
    two_primaries_by_hand_are_a_problem_until_one_gives_way,
    datacenters_without_access_control_conflict_only_by_their_settings,
    invited_primary_without_the_authority_is_a_problem,
    planned_move_leaves_one_note_and_the_first_datacenter_can_go,
    survivors_find_each_other_without_the_first_datacenter,
    page_gets_a_local_token_only_without_the_primary,
    init_names_the_translation_of_wan_addresses,
];

/// Lets gossip forget failed servers after two minutes instead of three days.
const FORGETFUL: &str = r#"reconnect_timeout_wan = "2m""#;
const LOST: &str = "primary_unreachable";

/// Returns the code and the text of each problem and note in the JSON of `lictor status`.
fn parse_rows(output: &str) -> Vec<[String; 2]> {
    let status: Value = serde_json::from_str(output).expect(output);
    let row = |problem: &Value| ["Code", "Text"].map(|key| problem[key].as_str().unwrap().to_string());
    status["Problems"].as_array().unwrap().iter().map(row).collect()
}

fn rows(site: &Site) -> Vec<[String; 2]> {
    parse_rows(&site.run(&["status", "-format=json"]).stdout)
}

fn rows_by_hand(host: &Host) -> Vec<[String; 2]> {
    parse_rows(&run_cli(host, &["status", "-format=json"]).0)
}

/// Checks that there is exactly one row, with this code and these words. Returns its text.
#[track_caller]
fn only_row(rows: Vec<[String; 2]>, code: &str, words: &[&str]) -> String {
    let [[found, text]] = &rows[..] else { panic!("expected only {code}: {rows:#?}") };
    assert!(found == code && words.iter().all(|word| text.contains(word)), "{found}: {text}");
    text.clone()
}

/// Checks each second that these hosts have no rows with other codes.
#[track_caller]
fn watch_rows(sites: &[&Site], allowed: &[&str], secs: u64) {
    for elapsed in 0..secs {
        for site in sites {
            let rows = rows(site);
            let is_allowed = rows.iter().all(|[code, _]| allowed.contains(&code.as_str()));
            assert!(is_allowed, "at {} after {elapsed} s: {rows:#?}", site.name);
        }
        sleep(1);
    }
}

fn since(text: &str) -> chrono::NaiveDateTime {
    chrono::NaiveDateTime::parse_and_remainder(text.split_once("since ").unwrap().1, "%F %T").unwrap().0
}

fn response_code(site: &Site, name: &str) -> ResponseCode {
    let packet = query(name, RecordType::A).to_vec().unwrap();
    exchange_tcp((site.address, 8600).into(), &packet, DEADLINE).unwrap().response_code
}

fn switch_off(site: &mut Site) {
    links().absent.insert(site.address.into());
    site.agent = None;
}

fn switch_on(site: &mut Site) {
    links().absent.remove(&site.address.into());
    site.restart();
}

fn forgetful(name: &'static str, arguments: &[&str]) -> Site {
    let mut site = Site::new(name);
    run(&mut site.init(arguments)).success();
    site.folder.write("own.hcl", FORGETFUL);
    site.complete(arguments);
    site
}

/// Returns the only servers of `dc1`, `dc2` and `dc3`.
fn three_datacenters() -> [Site; 3] {
    let oak = forgetful("oak", &[]);
    let far = forgetful("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let sea = forgetful("sea", &[&oak.invite(&["-datacenter=dc3"])]);
    sleep(30);
    [oak, far, sea]
}

/// Starts the only server of a datacenter that is set up by hand.
fn start_by_hand(host: &mut Host, datacenter: &str, hcl: &str) {
    let hcl = format!("-hcl={FORGETFUL} {hcl}");
    host.start(&[], &["-server", "-bootstrap-expect=1", &format!("-datacenter={datacenter}"), &hcl]);
    host.wait_for_log("agent running!");
}

fn joining(other: &Host, primary: &str) -> String {
    format!(r#"retry_join_wan = ["{}"] primary_datacenter = "{primary}""#, other.address)
}

fn lost_primary_is_one_row_on_each_host_even_after_restarts() {
    let mut oak = Site::joined("oak", &[]);
    let admin = oak.token("admin");
    let mut sites = second_datacenter(&oak);
    sites[3].wait_for_name("web.service.dc1.consul.", &[&oak]);
    sleep(60);
    switch_off(&mut oak);
    watch_rows(&[&sites[0], &sites[3]], &[LOST], 30);
    let words =
        ["datacenter dc1", "cannot change", "valid until", "`lictor operator primary move -force dc2`"];
    let start = since(&only_row(rows(&sites[3]), LOST, &words));
    let check = |sites: &[Site]| {
        for site in sites {
            let text = only_row(rows(site), LOST, &words);
            assert!(
                (since(&text) - start).num_seconds().abs() <= 10 && !text.contains("hosts cannot"),
                "{text}"
            );
            assert_eq!(site.run(&["status"]).code, Some(1));
        }
    };
    let write = |site: &Site| site.request(&admin, "PUT", "/v1/acl/policy", r#"{"Name": "new"}"#).1;
    let error = write(&sites[3]);
    assert!(error.ends_with("(primary datacenter dc1)"), "{error}");
    sleep(300);
    check(&sites);

    sites.iter_mut().for_each(|site| site.agent = None);
    sites.iter_mut().for_each(Site::restart);
    for pause in [15, 120] {
        sleep(pause);
        check(&sites);
    }
    assert_eq!(write(&sites[0]), "Remote DC has no server currently reachable (primary datacenter dc1)");

    switch_on(&mut oak);
    watch_rows(&[&sites[3]], &[LOST, "catalog_lags"], 60);
    sites.iter().for_each(|site| site.wait_for_status(Finished::is_success));
}

/// Gossip still reaches the former primary datacenter, as it does in the first minute of a loss.
fn lost_primary_stays_a_problem_after_a_forced_move() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    copy_admin_token(&oak, &far);
    sleep(30);
    links().blocked_ports.extend([&oak, &far].map(|server| (server.address.into(), 8300)));
    wait_for_code(&far, LOST);
    move_role(&far, &["-force", "dc2"]);
    for _ in 0..30 {
        let rows = rows(&far);
        let is_reported =
            |[code, text]: &[String; 2]| code == "datacenter_unreachable" && text.contains("dc1");
        assert!(rows.iter().any(is_reported), "{rows:#?}");
        sleep(1);
    }
}

fn primary_without_a_leader_is_one_row() {
    let [oak, mut elm, mut yew] = servers();
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    sleep(30);
    switch_off(&mut elm);
    watch_rows(&[&far], &[], 60);
    switch_off(&mut yew);
    sleep(300);
    only_row(rows(&far), LOST, &["have no leader"]);
    let error = far.request(&oak.token("admin"), "PUT", "/v1/acl/policy", r#"{"Name": "new"}"#).1;
    assert!(error.contains("No cluster leader (primary datacenter dc1)"), "{error}");
}

fn lost_primary_of_a_setup_by_hand_is_one_row_even_if_gossip_forgets_it() {
    let [mut oak, mut far] = ["oak", "far"].map(Host::new);
    start_by_hand(&mut oak, "dc1", r#"primary_datacenter = "dc1""#);
    far.primary = Some("dc1");
    start_by_hand(&mut far, "dc2", &joining(&oak, "dc1"));
    sleep(60);
    oak.kill();
    for pause in [25, 600] {
        sleep(pause);
        only_row(rows_by_hand(&far), LOST, &["datacenter dc1", "`lictor snapshot restore FILE`"]);
    }
    let error = far.request("PUT", "/v1/acl/policy", r#"{"Name": "new"}"#).1;
    assert_eq!(error, "No path to datacenter (primary datacenter dc1)");
}

fn invited_datacenter_is_known_everywhere_until_it_is_removed() {
    const NAME: &str = "web.service.dc3.consul.";
    let [oak, far, mut sea] = three_datacenters();
    let admin = oak.token("admin");
    switch_off(&mut sea);
    sleep(600);
    assert!(!far.run(&["members", "-wan", "-token", &admin]).success().contains("sea"));

    // This client agent has never seen the lost datacenter.
    let bay = Site::joined("bay", &[&oak.invite(&["-datacenter=dc2"])]);
    let mut sites = [oak, far, bay];
    let check = |site: &Site| {
        assert_eq!(response_code(site, NAME), ResponseCode::ServFail, "at {}", site.name);
        assert_eq!(response_code(site, "web.service.dc9.consul."), ResponseCode::NXDomain);
        assert!(site.run(&["catalog", "datacenters"]).success().contains("dc3"));
        let error = site.request(&admin, "GET", "/v1/catalog/nodes?dc=dc3", "").1;
        assert!(error.ends_with("Remote DC has no server currently reachable (datacenter dc3)"), "{error}");
        only_row(rows(site), "datacenter_not_joined", &["datacenter dc3", "lictor remove"])
    };
    let before = sites.each_ref().map(check);
    sites.iter_mut().for_each(Site::restart);
    for pause in [15, 700] {
        sleep(pause);
        assert_eq!(sites.each_ref().map(check), before);
    }

    sites[0].run(&["remove", "-datacenter=dc3", "-all", "-yes"]).success();
    for site in &sites {
        site.wait_for_status(Finished::is_success);
        let is_missing = || (response_code(site, NAME) == ResponseCode::NXDomain).then_some(());
        wait_for("NXDOMAIN", is_missing, || site.log());
    }
}

/// The spokes declare each other failed, and the gossip of the hub briefly believes them.
fn hub_reaches_spokes_that_cannot_reach_each_other() {
    let oak = Site::joined("oak", &[]);
    let admin = oak.token("admin");
    let names = ["far", "sea", "fen", "fig", "bay", "elm"];
    let spokes = names.map(|name| Site::joined(name, &[&oak.invite(&[&format!("-datacenter={name}")])]));
    sleep(30);
    let addresses = spokes.each_ref().map(|site| site.address);
    links().cut(&addresses, &addresses);
    for elapsed in 0..600 {
        for name in names {
            let (status, text) = oak.request(&admin, "GET", &format!("/v1/catalog/services?dc={name}"), "");
            assert_eq!(status, 200, "after {elapsed} s: {text}");
        }
        sleep(1);
    }
    assert!(!oak.log().contains("a member failed"), "the hub has believed a spoke");
    watch_rows(&[&oak], &[], 1);
    links().heal();
    sleep(60);
    watch_rows(&spokes.each_ref(), &[], 1);
}

fn datacenter_that_only_gossip_misses_is_used_and_reported() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    sleep(30);
    links().blocked_ports.insert((far.address.into(), 8302));
    for elapsed in 0..240 {
        let (status, text) = oak.request(&oak.token("admin"), "GET", "/v1/catalog/services?dc=dc2", "");
        assert_eq!(status, 200, "after {elapsed} s: {text}");
        sleep(1);
    }
    only_row(rows(&oak), "datacenter_not_in_gossip", &["datacenter dc2", "8302"]);
    links().blocked_ports.clear();
    sleep(30);
    oak.wait_for_status(Finished::is_success);
}

fn problem_of_a_failed_request_ends_without_another_one() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    sleep(30);
    links().blocked_ports.insert((far.address.into(), 8300));
    for _ in 0..5 {
        assert_eq!(oak.request(&oak.token("admin"), "GET", "/v1/catalog/services?dc=dc2", "").0, 500);
        sleep(5);
    }
    only_row(rows(&oak), "datacenter_unreachable", &["dc2"]);
    links().blocked_ports.clear();
    sleep(20);
    watch_rows(&[&oak], &[], 1);
}

fn two_primaries_by_hand_are_a_problem_until_one_gives_way() {
    let [mut oak, mut far] = ["oak", "far"].map(Host::new);
    start_by_hand(&mut oak, "dc1", r#"primary_datacenter = "dc1""#);
    for primary in ["dc1", "dc2", "dc1"] {
        far.primary = Some(primary);
        start_by_hand(&mut far, "dc2", &joining(&oak, primary));
        sleep(60);
        for host in [&oak, &far] {
            if primary == "dc2" {
                only_row(rows_by_hand(host), "two_primaries", &["dc1 and dc2"]);
            } else {
                assert!(rows_by_hand(host).is_empty(), "{:?}", rows_by_hand(host));
            }
        }
        assert_eq!(far.get("/v1/agent/self")["Config"]["PrimaryDatacenter"], primary);
        far.kill();
    }
}

fn datacenters_without_access_control_conflict_only_by_their_settings() {
    let [mut oak, mut far] = ["oak", "far"].map(Host::unsecured);
    start_by_hand(&mut oak, "dc1", "");
    start_by_hand(&mut far, "dc2", &format!(r#"retry_join_wan = ["{}"]"#, oak.address));
    sleep(90);
    for host in [&mut oak, &mut far] {
        assert_eq!(host.get("/v1/catalog/datacenters").as_array().unwrap().len(), 2);
        assert!(rows_by_hand(host).is_empty(), "{:?}", rows_by_hand(host));
        host.kill();
    }
    start_by_hand(&mut oak, "dc1", r#"primary_datacenter = "dc1""#);
    start_by_hand(&mut far, "dc2", &joining(&oak, "dc2"));
    sleep(60);
    only_row(rows_by_hand(&oak), "two_primaries", &["dc1 and dc2"]);
}

/// A restore leaves out the authority of a secondary datacenter, so the catalog equals one that 0.3.0 has written.
fn invited_primary_without_the_authority_is_a_problem() {
    let oak = Site::joined("oak", &[]);
    let admin = oak.token("admin");
    let mut far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    sleep(30);
    let snapshot = far.folder.join("dc2.snap").display().to_string();
    far.run(&["snapshot", "save", "-token", &admin, &snapshot]).success();
    drop(oak);
    far.empty_data();
    let tokens = format!(r#"acl {{ tokens {{ initial_management = "{admin}" }} }}"#);
    far.folder.write("own.hcl", &format!(r#"primary_datacenter = "dc2" bootstrap_expect = 1 {tokens}"#));
    far.restart();
    sleep(30);
    far.run(&["snapshot", "restore", "-token", &admin, "-force", &snapshot]).success();
    sleep(30);
    far.wait_for_problem(&["primary_without_authority", "cannot invite hosts"]);
}

fn planned_move_leaves_one_note_and_the_first_datacenter_can_go() {
    const NOTE: &str = "primary_setting_ignored";
    let mut oak = Site::joined("oak", &[]);
    let admin = format!("-token={}", oak.token("admin"));
    let mut sites = second_datacenter(&oak);
    sleep(60);
    oak.run(&["operator", "primary", "move", "-yes", "dc2"]).success();
    watch_rows(&[&oak, &sites[3]], &[NOTE], 60);
    for site in sites.iter().chain([&oak]) {
        only_row(rows(site), NOTE, &["moved to dc2"]);
        site.run(&["status"]).success();
    }

    // The former primary datacenter now depends on its successor.
    links().cut_off(oak.address, &sites.each_ref().map(|site| site.address));
    sleep(30);
    oak.wait_for_problem(&["the primary datacenter dc2", "move -force dc1"]);

    switch_off(&mut oak);
    sites[0].run(&["remove", &admin, "-datacenter=dc1", "-all", "-yes"]).success();
    sleep(60);
    sites.iter_mut().for_each(Site::restart);
    sleep(90);
    for site in &sites {
        only_row(rows(site), NOTE, &[]);
        assert_eq!(response_code(site, "web.service.dc1.consul."), ResponseCode::NXDomain);
    }
}

fn survivors_find_each_other_without_the_first_datacenter() {
    let [mut oak, far, sea] = three_datacenters();
    let admin = format!("-token={}", oak.token("admin"));
    switch_off(&mut oak);
    far.run(&["operator", "primary", "move", &admin, "-force", "-yes", "dc2"]).success();
    watch_rows(&[&far], &["primary_setting_ignored", "datacenter_unreachable"], 60);
    links().cut_off(sea.address, &[far.address]);
    sleep(600);
    links().heal();
    sleep(60);
    sea.wait_for_name("web.service.dc2.consul.", &[&far]);
}

fn page_gets_a_local_token_only_without_the_primary() {
    let mut oak = Site::joined("oak", &[]);
    let admin = format!("-token={}", oak.token("admin"));
    let _far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let bay = Site::joined("bay", &[&oak.invite(&["-datacenter=dc2"])]);
    let is_local = |flag: &str| {
        let finished = bay.run(&["ui", &admin, flag]);
        let output = finished.success();
        let code = output.split_once("#code=").unwrap().1.lines().next().unwrap();
        let redeemed =
            bay.request("", "POST", "/v1/agent/sign-in/redeem", &format!(r#"{{"Code": "{code}"}}"#)).1;
        let redeemed: Value = serde_json::from_str(&redeemed).expect(&redeemed);
        let read = |path| bay.request(redeemed["SecretID"].as_str().unwrap(), "GET", path, "").1;
        assert!(read("/v1/catalog/services").contains("web"));
        let token: Value = serde_json::from_str(&read("/v1/acl/token/self")).unwrap();
        assert_eq!(token["Local"], output.contains("valid only in this datacenter"), "{output}");
        token["Local"] == true
    };
    assert!(!is_local("-ttl=1h"));
    switch_off(&mut oak);
    assert!(is_local("-ttl=1h"));
    let refused = bay.run(&["ui", &admin, "-read-only"]);
    assert!(refused.stderr.contains("while the primary datacenter dc1 is unavailable"), "{}", refused.text());

    switch_on(&mut oak);
    sleep(60);
    assert!(!is_local("-read-only"));
    switch_off(&mut oak);
    sleep(240);
    assert!(is_local("-read-only"));
}

fn init_names_the_translation_of_wan_addresses() {
    let oak = Site::new("oak");
    let finished = run(&mut oak.init(&[&format!("-advertise-wan={}", oak.address)]));
    assert!(finished.is_success() && finished.text().contains("translate_wan_addrs"), "{}", finished.text());
    let config = std::fs::read_to_string(oak.folder.join("lictor.hcl")).unwrap();
    assert!(config.contains("# translate_wan_addrs = true"), "{config}");
}
