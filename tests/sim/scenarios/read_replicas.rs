//! Servers with the setting `read_replica`.

use std::time::Duration;

use serde_json::json;

use super::servers::recover;
use crate::support::{
    host::{Host, NAMES, ONE_OF_THREE, addresses, three_servers, vote_after_one_second},
    run_cli,
    system::thread,
    wait_for,
};

scenarios![
    read_replica_answers_and_votes_only_without_the_setting,
    voter_with_the_setting_warns_until_an_operator_removes_its_vote,
    servers_that_all_have_the_setting_create_a_datacenter,
    read_replica_outlives_the_voters_and_can_recover_the_datacenter,
];

const REPLICA: &[&str] = &["-server", "-read-replica"];
const ONE_OF_THREE_WITH_SETTING: &[&str] = &["-server", "-bootstrap-expect=3", "-read-replica"];
/// Longer than a new server needs to get a vote.
const PROMOTION_TIME: Duration = Duration::from_secs(6);
const WARNING: &str = "this server has read_replica, but keeps the vote that it already has";
const UNTIL_OUTAGE: &str = "until autopilot removes it during an outage";

/// Waits until the servers have these roles. The leader counts as a voter.
fn wait_for_peers(host: &Host, expected: &str) {
    let are_expected = || (host.peers().replace("leader", "voter") == expected).then_some(());
    wait_for(expected, are_expected, || format!("{}\n{}", host.peers(), host.log()));
}

/// Waits until `lictor status` has this exit code and these texts, with single spaces. Returns its output.
fn wait_for_status(host: &Host, code: i32, texts: &[&str]) -> String {
    let status = || {
        let (output, _, found) = run_cli(host, &["status"]);
        let output = Vec::from_iter(output.split_whitespace()).join(" ");
        (found == code && texts.iter().all(|text| output.contains(text))).then_some(output)
    };
    wait_for(&format!("{texts:?}"), status, || format!("{:?}", run_cli(host, &["status"])))
}

fn read_replica_answers_and_votes_only_without_the_setting() {
    let (mut hosts, mut yew) = (NAMES.map(Host::new), Host::new("yew"));
    let join = addresses(&hosts);
    hosts[..2].iter_mut().for_each(|host| host.start(&join, ONE_OF_THREE));
    yew.start(&join, REPLICA);
    thread::park_timeout(PROMOTION_TIME);
    wait_for_status(&hosts[0], 1, &["2 of 3 alive, NO LEADER"]);
    hosts[2].start(&join, ONE_OF_THREE);
    let ash = &hosts[0];
    wait_for_peers(ash, "ash voter, elm voter, oak voter, yew learner");
    vote_after_one_second(ash);
    thread::park_timeout(PROMOTION_TIME);
    wait_for_peers(ash, "ash voter, elm voter, oak voter, yew learner");
    yew.register_web();
    yew.wait_for_web();
    let status = wait_for_status(&yew, 0, &["Servers 3 of 3 alive", "Read replicas 1 of 1 alive"]);
    assert!(
        !status.contains("Problem") && !status.contains("Note") && !yew.log().contains(WARNING),
        "{status}"
    );

    let id = yew.get("/v1/agent/self")["Config"]["NodeID"].as_str().unwrap().to_string();
    let state = ash.get("/v1/operator/autopilot/state");
    assert_eq!(
        json!([state["Healthy"], state["FailureTolerance"], state["ReadReplicas"]]),
        json!([true, 1, [id]])
    );
    let own = &state["Servers"][&id];
    assert_eq!(
        json!([own["ReadReplica"], own["NodeType"], own["Status"], own["Meta"]["read_replica"]]),
        json!([true, "read-replica", "non-voter", "true"])
    );
    let peers = ash.get("/v1/operator/raft/configuration");
    let marked = peers["Servers"].as_array().unwrap().iter().filter(|peer| peer["ReadReplica"] == true);
    assert_eq!(Vec::from_iter(marked.map(|peer| &peer["Node"])), ["yew"]);
    let (status, error) = ash.request("POST", &format!("/v1/operator/raft/transfer-leader?id={id}"), "");
    assert!(status == 500 && error.contains("read replica"), "{status} {error}");

    yew.kill();
    wait_for_status(ash, 1, &["Servers 3 of 3 alive"]);
    wait_for_peers(ash, "ash voter, elm voter, oak voter");
    yew.start(&join, REPLICA);
    wait_for_peers(ash, "ash voter, elm voter, oak voter, yew learner");
    yew.kill();
    yew.start(&join, &["-server"]);
    ash.wait_for_voters(&["ash", "elm", "oak", "yew"]);

    yew.kill();
    yew.start(&join, REPLICA);
    let address = format!("-address={}:8300", yew.address);
    wait_for_status(ash, 0, &["Servers 4 of 4 alive", WARNING, UNTIL_OUTAGE, &address]);

    yew.kill();
    wait_for_peers(ash, "ash voter, elm voter, oak voter");
    yew.start(&join, REPLICA);
    wait_for_peers(ash, "ash voter, elm voter, oak voter, yew learner");
    thread::park_timeout(PROMOTION_TIME);
    wait_for_peers(ash, "ash voter, elm voter, oak voter, yew learner");
}

fn voter_with_the_setting_warns_until_an_operator_removes_its_vote() {
    let mut hosts = three_servers();
    let join = addresses(&hosts);
    hosts[2].kill();
    hosts[2].start(&join, &["-server", "-non-voting-server"]);
    let [ash, _, oak] = &hosts;
    let address = format!("-address={}:8300", oak.address);
    let status = wait_for_status(
        ash,
        0,
        &["Servers 3 of 3 alive", "read_replica_votes oak", "add another voter first"],
    );
    assert!(!status.contains("Read replicas"), "{status}");
    thread::park_timeout(PROMOTION_TIME);
    assert_eq!(oak.log().matches(WARNING).count(), 1, "{}", oak.log());
    if ash.wait_for_voters(&NAMES) == "oak" {
        oak.transfer_leadership();
    }

    ash.run(&["operator", "raft", "remove-peer", &address]);
    thread::park_timeout(PROMOTION_TIME);
    wait_for_peers(ash, "ash voter, elm voter, oak learner");
    let texts = ["Servers 2 of 2 alive", "Read replicas 1 of 1 alive", "only two servers vote"];
    assert!(!wait_for_status(ash, 1, &texts).contains(WARNING));
}

fn servers_that_all_have_the_setting_create_a_datacenter() {
    let mut hosts = NAMES.map(Host::new);
    let join = addresses(&hosts);
    hosts.iter_mut().for_each(|host| host.start(&join, ONE_OF_THREE_WITH_SETTING));
    hosts[0].wait_for_voters(&NAMES);
    vote_after_one_second(&hosts[0]);
    let status = wait_for_status(&hosts[0], 0, &["Servers 3 of 3 alive", WARNING]);
    assert!(!status.contains(UNTIL_OUTAGE), "{status}");

    hosts[2].kill();
    hosts[0].wait_for_voters(&["ash", "elm"]);
    hosts[2].start(&join, ONE_OF_THREE_WITH_SETTING);
    hosts[0].wait_for_voters(&NAMES);
}

fn read_replica_outlives_the_voters_and_can_recover_the_datacenter() {
    let [mut ash, mut yew, mut fir] = ["ash", "yew", "fir"].map(Host::new);
    ash.start(&[], &["-server", "-bootstrap"]);
    yew.start(&[ash.address], REPLICA);
    ash.register_web();
    ash.wait_for_write("a");
    wait_for_peers(&ash, "ash voter, yew learner");
    yew.wait_for_keys(&["a".into()]);
    ash.kill();

    // This client agent can get its replica only from the read replica.
    fir.start(&[yew.address], &[]);
    for host in [&yew, &fir] {
        host.wait_for_web();
        assert_eq!(host.stale_keys(), Some(vec!["a".into()]), "{}", host.name);
    }
    wait_for_status(&yew, 1, &["Servers 0 of 1 alive, NO LEADER", "Read replicas 1 of 1 alive"]);
    assert!(!yew.put("b"));

    yew.kill();
    let (output, code) = recover(&yew.data, "dc1");
    assert_eq!(code, 0, "{output}");
    yew.start(&[], REPLICA);
    fir.wait_for_write("b");
    yew.wait_for_keys(&["a".into(), "b".into()]);
    yew.wait_for_log("remove the key, because no other server votes");
}
