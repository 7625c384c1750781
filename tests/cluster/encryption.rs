//! Tests of agents with encrypted gossip: replacing keys, and keyring files.

use std::fs;

use serde_json::{Value, json};

use crate::support::{Agent, Folder, cli, fresh_address, run, spawn, wait_for};

const ONE: &str = "AQEBAQEBAQEBAQEBAQEBAQ==";
const OTHER: &str = "AgICAgICAgICAgICAgICAg==";

fn start(name: &str, arguments: &[&str]) -> Agent {
    spawn(fresh_address(), name, arguments).running()
}

/// Returns the names of the members that are alive.
fn alive(agent: &Agent) -> Vec<String> {
    let members = agent.get("/v1/agent/members");
    let members = members.as_array().unwrap().iter().filter(|member| member["Status"] == 1);
    members.map(|member| member["Name"].as_str().unwrap().to_string()).collect()
}

fn wait_for_alive(agent: &Agent, expected: &[&str]) {
    let state = || format!("{:?}\n{}", alive(agent), agent.log());
    wait_for(&format!("{expected:?}"), || (alive(agent) == expected).then_some(()), state);
}

/// Runs `lictor keyring`. Returns its output and exit code.
fn keyring(agent: &Agent, words: &[&str]) -> (String, i32) {
    let output = run(cli(agent.http(), &["keyring"]).args(words));
    (output.text(), output.code.unwrap())
}

fn lan(agent: &Agent) -> Value {
    agent.get("/v1/operator/keyring?local-only")[0].clone()
}

#[test]
fn banner_says_that_a_key_is_not_enforced() {
    let oak = start("oak", &["-encrypt", ONE, "-hcl=encrypt_verify_incoming = false"]);
    assert!(oak.log().contains("Protection: gossip key (optional)\n"), "{}", oak.log());
}

#[test]
fn one_command_replaces_the_key_on_all_agents() {
    // With the short times of `-dev`, a slow machine would be enough to make a member fail.
    let times = r#"-hcl=gossip_lan { probe_interval = "1s", probe_timeout = "500ms", suspicion_mult = 6 }"#;
    let oak = start("oak", &["-encrypt", ONE, times]);
    assert!(oak.log().contains("Protection: gossip key\n"), "{}", oak.log());
    let join = format!("-retry-join={}", oak.address);
    let elm = start("elm", &["-encrypt", ONE, times, &join]);
    for agent in [&oak, &elm] {
        wait_for_alive(agent, &["elm", "oak"]);
    }
    let (said, code) = keyring(&elm, &["-list"]);
    assert!(code == 0 && said.ends_with(&format!("dc1 (LAN):\n  {ONE} [2/2]\n")), "{said}");
    for step in [["-install", OTHER], ["-use", OTHER], ["-remove", ONE]] {
        assert_eq!(keyring(&elm, &step).1, 0, "{step:?}");
    }
    assert_eq!(lan(&oak)["PrimaryKeys"], json!({OTHER: 1}));
    let (said, _) = keyring(&oak, &["-list-primary"]);
    assert!(said.ends_with(&format!("dc1 (LAN):\n  {OTHER} [2/2]\n")), "{said}");
    for agent in [&oak, &elm] {
        wait_for_alive(agent, &["elm", "oak"]);
        assert_eq!(agent.metric("consul_serf_member_failed"), 0.0, "{}", agent.log());
    }

    // The old key is no longer accepted. This is logged once, not for each packet.
    let late = start("late", &["-encrypt", ONE]);
    let (status, refused) = late.request("PUT", &format!("/v1/agent/join/{}", oak.address), "");
    assert_eq!(status, 500, "{refused}");
    // Both agents have created a datacenter, so their WAN pools may reject messages for another reason.
    let rejected = "encrypted with a key that is not in the keyring";
    oak.wait_for_log(rejected);
    late.request("PUT", &format!("/v1/agent/join/{}", oak.address), "");
    assert_eq!(oak.log().matches(rejected).count(), 1, "{}", oak.log());
    assert_eq!(alive(&late), ["late"]);
    wait_for_alive(&oak, &["elm", "oak"]);
}

/// The keyring file is used instead of the key in the configuration.
#[test]
fn keyring_file_overrides_the_configured_key() {
    let folder = Folder::new();
    let data = format!("-data-dir={}", folder.join("data").display());
    let words = |key: &'static str| {
        ["-disable-keyring-file=false".into(), "-encrypt".into(), key.into(), data.clone()]
    };
    let begin = |key| {
        let words: Vec<String> = words(key).to_vec();
        start("oak", &words.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let oak = begin(ONE);
    for step in [["-install", OTHER], ["-use", OTHER]] {
        assert_eq!(keyring(&oak, &step).1, 0, "{step:?}");
    }
    let file = folder.join("data/serf/local.keyring");
    let stored = fs::read_to_string(&file).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&stored).unwrap(), json!([OTHER, ONE]));
    drop(oak);

    const THIRD: &str = "AwMDAwMDAwMDAwMDAwMDAw==";
    let oak = begin(THIRD);
    assert_eq!(lan(&oak)["PrimaryKeys"], json!({OTHER: 1}));
    assert!(oak.log().contains("the configured gossip key is not used"), "{}", oak.log());
    assert!(!oak.log().contains(THIRD), "a key is in the log");
    drop(oak);

    fs::write(&file, "[\"a2V5\"]").unwrap();
    let words: Vec<String> = words(ONE).to_vec();
    let mut broken = spawn(fresh_address(), "oak", &words.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(broken.exit_code(), Some(1));
    let expected = format!("Failed to configure keyring: {}: key 1 of 1: key size must be", file.display());
    broken.wait_for_log(&expected);
    drop(broken);

    fs::remove_dir_all(folder.join("data/serf")).unwrap();
    let none = start("oak", &["-encrypt", ONE, &data]);
    assert_eq!(lan(&none)["PrimaryKeys"], json!({ONE: 1}));
    assert!(!file.exists(), "dev mode writes no keyring file");
    drop(none);
}
