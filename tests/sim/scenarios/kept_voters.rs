//! One of three invited servers fails, and keeps its vote.

use serde_json::json;

use crate::{
    simulator::seed,
    site::{Site, servers, sleep},
    support::wait_for,
};

scenarios![
    rebooted_server_restores_the_quorum,
    replacement_takes_the_place_of_a_dead_voter: 0..2,
    dead_voter_counts_until_an_operator_takes_it_out: 0..4,
];

/// Returns three voters, of which the last one has been dead for a minute.
fn with_dead_voter() -> [Site; 3] {
    let [oak, elm, mut yew] = servers();
    sleep(2);
    yew.agent = None;
    sleep(60);
    assert_eq!(oak.voters(), 3);
    elm.wait_for_problem(&["2 of 3 alive", "yew", "does not respond"]);
    [oak, elm, yew]
}

fn rebooted_server_restores_the_quorum() {
    let [mut oak, mut elm, mut yew] = servers();
    sleep(2);
    yew.run(&["maint", "-shutdown"]).success();
    yew.stop();
    sleep(45);
    // Gossip then does not know the server any more.
    elm.agent = None;
    oak.restart();
    elm.restart();
    sleep(300);
    elm.agent = None;
    yew.restart();
    assert_eq!(oak.administer("/v1/kv/key", &json!(1)), true);
    oak.wait_for_name("web.service.consul.", &[&oak, &yew]);
}

/// The replacement is a new host, or the same one without its data.
fn replacement_takes_the_place_of_a_dead_voter() {
    let [oak, mut elm, mut yew] = with_dead_voter();
    let _replacement = if seed().is_multiple_of(2) {
        Site::joined("fir", &[&oak.invite(&["-server"])])
    } else {
        yew.empty_data();
        yew.restart();
        yew
    };
    oak.wait_for_status(|status| status.is_success() && oak.voters() == 3);
    sleep(2);
    elm.agent = None;
    assert_eq!(oak.administer("/v1/kv/key", &json!(1)), true);
}

fn dead_voter_counts_until_an_operator_takes_it_out() {
    let [oak, elm, yew] = with_dead_voter();
    let reset = |site: &Site, flag: &str| {
        site.run(&["reset", "-yes", "-delete-backups", flag, &format!("-dir={}", site.folder.display())])
    };
    for refused in [oak.run(&["remove", "elm"]), reset(&elm, "-force=false")] {
        assert!(!refused.is_success() && refused.stderr.contains("no quorum"), "{}", refused.text());
    }
    let removal = match seed() % 4 {
        0 => oak.run(&["remove", "yew"]),
        1 => oak.run(&["force-leave", "yew"]),
        2 => oak.run(&["force-leave", "-prune", "yew"]),
        _ => reset(&yew, "-force"),
    };
    removal.success();
    wait_for("two voters", || (elm.voters() == 2).then_some(()), || oak.log());
    reset(&elm, "-force=false").success();
    assert_eq!(oak.administer("/v1/kv/key", &json!(1)), true);
}
