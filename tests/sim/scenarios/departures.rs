//! Commands that run while a server leaves or the leader changes. Of two servers, neither can be removed without its vote.

use serde_json::json;

use crate::{
    simulator::{links::links, seed},
    site::{Site, servers, sleep},
    support::{DEADLINE, Process, wait_for},
};

scenarios![
    status_waits_for_an_election: 0..3,
    status_does_not_call_a_restarted_server_silent: 0..3,
    status_names_the_leader_that_has_answered,
    reset_waits_for_an_election,
    reset_counts_only_voters_that_respond: 0..4,
    reset_of_a_removed_server_prints_no_warning,
    quorum_returns_with_a_server_that_has_left: 0..2,
    leaving_server_votes_until_it_is_removed: 0..4,
    reset_keeps_the_data_of_a_server_that_was_not_removed,
    simultaneous_resets_keep_one_server: 0..2,
];

/// Returns a leader and a follower.
fn two_servers() -> [Site; 2] {
    let oak = Site::joined("oak", &[]);
    let elm = Site::joined("elm", &[&oak.invite(&["-server"])]);
    wait_for("two voters", || (elm.voters() == 2).then_some(()), || oak.log());
    sleep(1);
    [oak, elm]
}

/// Returns a leader and two followers. Their votes are committed, so they can do without it.
fn three_servers() -> [Site; 3] {
    let sites = servers();
    let leader = sites[0].agent.as_ref().unwrap();
    sites[1..].iter().for_each(|site| leader.wait_for_log(&format!("({}:8300) a vote", site.address)));
    sites
}

fn start_reset(site: &Site) -> Process {
    Process::start(&mut site.command(&[
        "reset",
        "-yes",
        "-delete-backups",
        &format!("-dir={}", site.folder.display()),
    ]))
}

/// Lets two servers lose their leader. They elect one again when the links are healed.
fn end_leadership(oak: &Site, elm: &Site) {
    links().cut_off(oak.address, &[elm.address]);
    let has_no_leader = |site: &Site| site.request("", "GET", "/v1/status/leader", "").1.trim() == r#""""#;
    wait_for("no leader", || (has_no_leader(oak) && has_no_leader(elm)).then_some(()), || elm.log());
}

#[track_caller]
fn assert_leads_alone(oak: &Site) {
    assert_eq!(oak.administer("/v1/kv/key", &json!(1)), true);
    assert_eq!(oak.voters(), 1);
}

fn status_waits_for_an_election() {
    let [oak, elm] = two_servers();
    end_leadership(&oak, &elm);
    links().heal();
    let printed = elm.run(&["status"]).text();
    assert!(printed.contains("leader") && !printed.to_lowercase().contains("no leader"), "{printed}");
    assert!(!printed.contains("does not respond"), "{printed}");
}

fn status_does_not_call_a_restarted_server_silent() {
    let [oak, mut elm, _yew] = three_servers();
    elm.stop();
    oak.wait_for_problem(&["does not respond"]);
    elm.restart();
    elm.agent.as_ref().unwrap().wait_for_log("agent running!");
    let printed = elm.run(&["status"]).text();
    assert!(printed.contains("leader oak") && !printed.contains("does not respond"), "{printed}");
}

fn reset_waits_for_an_election() {
    let [oak, elm] = two_servers();
    end_leadership(&oak, &elm);
    let mut reset = start_reset(&elm);
    sleep(2);
    links().heal();
    reset.finish(DEADLINE).success();
    assert_leads_alone(&oak);
}

fn status_names_the_leader_that_has_answered() {
    let [oak, elm, _yew] = three_servers();
    oak.agent.as_ref().unwrap().signal("STOP");
    let printed = elm.run(&["status"]).text();
    assert!(printed.contains("leader elm") || printed.contains("leader yew"), "{printed}");
}

/// Gossip needs some seconds to notice the failure.
fn reset_counts_only_voters_that_respond() {
    let [oak, elm, yew] = three_servers();
    let (failing, signal) =
        [(&oak, "KILL"), (&oak, "STOP"), (&yew, "KILL"), (&yew, "STOP")][seed() as usize % 4];
    failing.agent.as_ref().unwrap().signal(signal);
    let refused = start_reset(&elm).finish(DEADLINE);
    assert!(refused.stderr.contains("there would be no quorum"), "{}", refused.text());
    assert_eq!(elm.request(&oak.token("admin"), "PUT", "/v1/kv/key", "").0, 200);
}

fn reset_of_a_removed_server_prints_no_warning() {
    let [oak, _elm, yew] = three_servers();
    oak.run(&["remove", "yew"]).success();
    let finished = start_reset(&yew).finish(DEADLINE);
    assert!(finished.is_success() && !finished.text().contains("Warning"), "{}", finished.text());
}

/// If the leader began to remove the server, only the failed one could complete that.
fn quorum_returns_with_a_server_that_has_left() {
    let [oak, mut elm, yew] = three_servers();
    yew.agent.as_ref().unwrap().signal(["KILL", "STOP"][seed() as usize % 2]);
    sleep(1);
    assert!(elm.run(&["leave"]).stderr.contains("may lack a quorum"));
    elm.restart();
    assert_eq!(oak.administer("/v1/kv/key", &json!(1)), true);
}

/// Either server may win the election after the pause.
fn leaving_server_votes_until_it_is_removed() {
    let [oak, elm] = two_servers();
    let leader = oak.agent.as_ref().unwrap();
    leader.signal("STOP");
    let mut leave = Process::start(&mut elm.command(&["leave"]));
    sleep(2 + 2 * (seed() % 4));
    leader.signal("CONT");
    let left = leave.finish(DEADLINE);
    assert_eq!(left.text(), "Graceful leave complete\n");
    sleep(1);
    assert_leads_alone(&oak);
}

fn reset_keeps_the_data_of_a_server_that_was_not_removed() {
    let [oak, mut elm] = two_servers();
    // The leader learns only from gossip that a server leaves.
    links().blocked_ports.insert((elm.address.into(), 8301));
    links().blocked_ports.insert((oak.address.into(), 8301));
    let refused = start_reset(&elm).finish(DEADLINE);
    assert!(!refused.is_success() && refused.stderr.contains("keeps its data"), "{}", refused.text());

    links().heal();
    elm.complete(&[]);
    assert_eq!(oak.administer("/v1/kv/key", &json!(0)), true);
    start_reset(&elm).finish(DEADLINE).success();
    assert_leads_alone(&oak);
}

fn simultaneous_resets_keep_one_server() {
    let mut sites = two_servers();
    let admin = sites[0].token("admin");
    sites[0].administer("/v1/kv/key", &json!(7));
    let resets = sites.each_ref().map(start_reset);
    let results = resets.map(|mut reset| reset.finish(2 * DEADLINE));
    assert!(!results.iter().all(|result| result.is_success()), "{results:?}");

    let mut kept = Vec::from_iter(sites.iter_mut().filter(|site| site.folder.join("data/raft").exists()));
    kept.iter_mut().for_each(|site| site.restart());
    let has_key = || (kept[0].request(&admin, "GET", "/v1/kv/key", "").0 == 200).then_some(());
    wait_for("the key", has_key, || kept[0].log());
}
