//! Creates each situation in which an instance is missing in DNS, with real agents, and checks that `lictor explain` and
//! the web page name the reason.

use crate::support::{Agent, Folder, browser::page_text, host::Host, run_cli, wait_for};

/// Failures are detected sooner than with the defaults.
const FAST_GOSSIP: &str =
    r#"-hcl=gossip_lan { probe_interval = "100ms" probe_timeout = "50ms" gossip_interval = "50ms" }"#;
const ROOT: &str = "11111111-0000-4000-8000-000000000000";
const READER: &str = "22222222-0000-4000-8000-000000000000";
/// All requests are permitted, except those with the token `READER`.
const ACCESS_CONTROL: &str = r#"-hcl=acl {
    enabled = true
    default_policy = "allow"
    tokens { initial_management = "11111111-0000-4000-8000-000000000000" }
}"#;

/// Checks that `lictor explain` and the web page name a reason. See [`wait_for_reason`].
fn check_reason(agent: &Agent, name: &str, reason: &str, has_records: bool) {
    wait_for_reason(agent, name, reason, has_records);
    page_text(&format!("http://{}/ui/?name={name}", agent.http()), reason);
}

/// Waits until the explanation of a name contains a text. `has_records`: whether the name has records, which determines
/// the exit code.
fn wait_for_reason(agent: &Agent, name: &str, reason: &str, has_records: bool) {
    let explain = || run_cli(agent, &["explain", name]);
    let has_reason = || explain().0.contains(reason).then_some(());
    wait_for(reason, has_reason, || format!("{:?}\n{}", explain(), agent.log()));
    let (output, errors, code) = explain();
    assert_eq!((errors.as_str(), code), ("", i32::from(!has_records)), "{output}");
}

#[test]
fn reason_for_each_missing_instance_is_named() {
    let [mut server, mut client, mut other] = ["oak", "ash", "elm"].map(Host::unsecured);
    let join = [server.address];
    server.start(&join, &["-server", "-bootstrap-expect=1", "-ui", FAST_GOSSIP, ACCESS_CONTROL]);
    server.wait_for_log("agent running!");
    let create = |words: &[&str]| {
        let (_, errors, code) = run_cli(&server, &[&["acl"], words, &["-token", ROOT]].concat());
        (code == 0).then_some(()).ok_or(errors)
    };
    // The leader may still be creating the first token.
    let rules = r#"service "api" { policy = "read" }"#;
    let policy = ["policy", "create", "-name=reader", "-rules", rules];
    wait_for("a policy", || create(&policy).ok(), || server.log());
    create(&["token", "create", "-policy-name=reader", "-secret", READER]).unwrap();
    let services = format!(
        r#"-hcl=services = [
            {{ id = "web-1", name = "web", port = 80, tags = ["v1"] }},
            {{ id = "web-2", name = "web", port = 81, check {{ name = "queue", ttl = "1h", notes = "x" }} }},
            {{ id = "web-3", name = "web", port = 82 }},
            {{ id = "api-1", name = "api", port = 83, token = "{READER}" }},
        ]"#
    );
    client.start(&join, &["-ui", FAST_GOSSIP, ACCESS_CONTROL, &services]);
    other.start(&join, &[FAST_GOSSIP, ACCESS_CONTROL, r#"-hcl=service { name = "web" port = 90 }"#]);
    for host in [&client, &other] {
        host.wait_for_log("agent running!");
    }

    let failed = client.request("PUT", "/v1/agent/check/fail/service:web-2?note=queue%20is%20full", "");
    assert_eq!(failed, (200, String::new()));
    let check_fails = r#"left out: the check "queue" is critical: queue is full"#;
    for agent in [&other, &server] {
        wait_for_reason(agent, "web.service.consul", check_fails, true);
    }
    check_reason(&client, "web.service.consul", check_fails, true);

    client.run(&["maint", "-enable", "-service=web-3", "-reason=new disk"]);
    check_reason(&server, "web", "left out: it is in maintenance mode: new disk", true);

    let wrong_tag = "left out: it does not have the tag v2, only v1";
    check_reason(&client, "v2.web.service.consul", wrong_tag, false);

    let refused =
        "left out: the servers refuse its registration with the token of the service: Permission denied";
    check_reason(&client, "api.service.consul", refused, false);
    let elsewhere = "no instance of the service api is registered; if an agent should register one";
    wait_for_reason(&server, "api.service.consul", elsewhere, false);

    other.kill();
    check_reason(&client, "web.service.consul", "left out: its node elm has failed", true);

    server.kill();
    check_reason(&client, "web.service.consul", "Note: no server with a leader has responded for ", true);
    let text = page_text(&format!("http://{}/ui/", client.http()), "This agent has reached no leader for ");
    // The client's replica of the catalog lacks the output of checks.
    assert!(text.is_none_or(|text| text.contains("Failing now") && !text.contains("no output")));
    // The agent runs this check itself, so it has the output without a server.
    wait_for_reason(&client, "web.service.consul", check_fails, true);
}

#[test]
fn aliases_do_not_reveal_hidden_addresses() {
    let folder = Folder::new();
    let zone = "@ SOA ns hostmaster 1 2 3 4 5\n@ NS ns\nopen CNAME api.service.consul.\n\
                closed CNAME next\nnext CNAME vault.service.consul.\n";
    std::fs::write(folder.join("corp.example.zone"), zone).unwrap();
    let config = format!(
        r#"-hcl=lictor {{ dns {{ zones = [{:?}] }} }}
        services = [
            {{ name = "api", address = "192.0.2.1" }},
            {{ name = "vault", address = "192.0.2.99" }},
            {{ name = "direct", address = "vault.service.consul" }},
            {{ name = "indirect", address = "closed.corp.example" }},
        ]"#,
        &*folder
    );
    let agent = Agent::start(&["-dev", ACCESS_CONTROL, &config]);
    let run = |words: &[&str], token: &str| run_cli(&agent, &[words, &["-token", token]].concat());
    let policy = ["acl", "policy", "create", "-name=p", "-rules", r#"service "vault" { policy = "deny" }"#];
    wait_for("a policy", || (run(&policy, ROOT).2 == 0).then_some(()), || agent.log());
    assert_eq!(run(&["acl", "token", "create", "-policy-name=p", "-secret", READER], ROOT).2, 0);
    let explain = |name: &str, token: &str| run_cli(&agent, &["explain", "-token", token, name]).0;
    let shows = |name, token, text| {
        wait_for(text, || explain(name, token).contains(text).then_some(()), || explain(name, token))
    };
    shows("open.corp.example", READER, "192.0.2.1");
    for name in ["closed.corp.example", "direct", "indirect"] {
        shows(name, ROOT, "192.0.2.99");
        let output = explain(name, READER);
        assert!(output.contains("NOERROR") && !output.contains("192.0.2.99"), "{output}");
    }
}
