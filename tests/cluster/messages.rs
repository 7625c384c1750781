//! Tests that commands and logs name the cause while an operator sets up a secured datacenter.

use crate::support::{Agent, host::Host, run_cli, security::ROOT, wait_for};

#[test]
fn missing_servers_are_named_and_each_leader_is_logged() {
    let [mut oak, mut elm, mut fir] = ["oak", "elm", "fir"].map(Host::new);
    let join = [oak.address];
    oak.start(&[], &["-server", "-bootstrap-expect=2"]);
    fir.start(&join, &[]);
    fir.wait_for_log("found a server");
    for agent in [&oak, &fir] {
        let status = || run_cli(agent, &["status"]);
        let text = "1 of 2 alive, NO LEADER: bootstrap_expect = 2 waits for 1 more";
        let found =
            wait_for(text, || Some(status()).filter(|it| it.0.contains(text)), || format!("{:?}", status()));
        assert_eq!(found.2, 1);
    }
    let row = "Protection: access control (default policy deny), gossip key, TLS between agents (incoming and outgoing)";
    assert!(oak.log().contains(row), "{}", oak.log());
    elm.start(&join, &["-server", "-bootstrap-expect=2"]);
    elm.wait_for_log("New leader elected");
    let leader = oak.wait_for_voters(&["elm", "oak"]);
    assert!(oak.get("/v1/status/bootstrap").is_null());
    oak.transfer_leadership();
    for host in [&oak, &elm] {
        for name in [&*leader, if leader == "oak" { "elm" } else { "oak" }] {
            host.wait_for_log(&format!("New leader elected: leader={name} term="));
        }
    }

    let other_key = "-encrypt=AQEBAQEBAQEBAQEBAQEBAQ==";
    for (flag, cause) in
        [("-encrypt=", "this agent sends without a key"), (other_key, "another gossip encryption key")]
    {
        let agent = Agent::spawn(&["-dev", flag, &format!("-retry-join={}", oak.address)], &[]);
        agent.wait_for_log(cause);
    }
}

/// There are more services than one comparison with the catalog repeats.
#[test]
fn reload_does_not_warn_about_the_tokens_that_it_sets() {
    let acl = format!(
        r#"acl {{ enabled = true default_policy = "deny" tokens {{ initial_management = "{ROOT}" }} }}"#
    );
    let services: String = (0..40).map(|at| format!("service {{ name = \"web-{at}\" }}\n")).collect();
    let agent = Agent::start_with(&["-dev"], &[("acl.hcl", &acl), ("web.hcl", &services)]);
    let reload = || run_cli(&agent, &["reload", "-token", ROOT]);
    let is_blocked = || reload().1.contains("blocked by access control: service web-39").then_some(());
    wait_for("a warning", is_blocked, || format!("{:?}", reload()));
    agent.folder.write("tokens.hcl", &format!(r#"acl {{ tokens {{ default = "{ROOT}" }} }}"#));
    agent.folder.write("api.hcl", r#"service { name = "api" }"#);
    assert_eq!(reload(), ("Configuration reload triggered\n".into(), String::new(), 0));
    assert!(!agent.log().contains("\"service api\""), "{}", agent.log());
}
