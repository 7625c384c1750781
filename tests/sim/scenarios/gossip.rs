//! Gossip between agents while packets are lost, and while encryption is turned on.

use std::{net::Ipv4Addr, time::Duration};

use crate::{
    simulator::links::{Quality, links},
    support::{Agent, fresh_address, security::GOSSIP_KEY, system::thread, wait_for},
};

scenarios![
    only_disconnected_hosts_fail_and_not_those_with_packet_loss,
    encryption_can_be_turned_on_without_an_outage,
];

const MINUTE: Duration = Duration::from_secs(60);

/// Starts the client agent with this number, which joins all addresses.
fn start(at: usize, addresses: &[Ipv4Addr], config: &str) -> Agent {
    let config = format!(
        r#"node_name = "host-{at}", node_id = "00000000-0000-0000-0000-00000000000{at}", retry_join = {:?}, retry_interval = "1s"
           gossip_lan {{ probe_interval = "1s", probe_timeout = "500ms", gossip_interval = "200ms", suspicion_mult = 4 }}
           telemetry {{ prometheus_retention_time = "1h" }}
           {config}"#,
        Vec::from_iter(addresses.iter().map(Ipv4Addr::to_string)),
    );
    let flags = ["-dev", "-server=false", "-bootstrap=false", &format!("-node=host-{at}")];
    Agent::start_at(addresses[at], &flags, &[("a.hcl", &config)])
}

/// Waits until each agent lists this many members as alive, and the others as failed.
fn wait_for_members(agents: &[Agent], alive: usize, failed: usize) {
    for agent in agents {
        let members = || agent.get("/v1/agent/members");
        let count = |status| members().as_array().unwrap().iter().filter(|it| it["Status"] == status).count();
        let is_right = || ((count(1), count(4)) == (alive, failed)).then_some(());
        wait_for(&format!("{alive} living members"), is_right, || format!("{}\n{}", members(), agent.log()));
    }
}

fn assert_no_failure(agents: &[Agent]) {
    agents.iter().for_each(|agent| assert!(!agent.log().contains("member failed"), "{}", agent.log()));
}

fn only_disconnected_hosts_fail_and_not_those_with_packet_loss() {
    let (addresses, config) = ([(); 5].map(|()| fresh_address()), format!("encrypt = {GOSSIP_KEY:?}"));
    let mut agents = Vec::from_iter((0..5).map(|at| start(at, &addresses, &config)));
    wait_for_members(&agents, 5, 0);

    // One host receives nothing from another. The other hosts confirm that both are alive.
    links().cut(&addresses[1..2], &addresses[2..3]);
    thread::park_timeout(MINUTE);
    links().cuts.clear();
    links().poor = addresses.map(|it| (it.into(), Quality { loss_percent: 20, delay_millis_max: 0 })).into();
    thread::park_timeout(MINUTE / 2);
    links().poor.clear();
    assert_no_failure(&agents);

    links().cut_off(addresses[4], &addresses);
    wait_for_members(&agents[..4], 4, 1);
    links().cuts.clear();
    wait_for_members(&agents, 5, 0);

    agents.pop();
    wait_for_members(&agents, 4, 1);
    agents.push(start(4, &addresses, &config));
    wait_for_members(&agents, 5, 0);
}

/// Follows the three steps of the manual. Each restarts all agents, one after the other.
fn encryption_can_be_turned_on_without_an_outage() {
    let addresses = [(); 5].map(|()| fresh_address());
    let mut agents = Vec::from_iter((0..4).map(|at| start(at, &addresses, "")));
    wait_for_members(&agents, 4, 0);
    for (incoming, outgoing) in [(false, false), (false, true), (true, true)] {
        let config = format!(
            "encrypt = {GOSSIP_KEY:?}, encrypt_verify_incoming = {incoming}, encrypt_verify_outgoing = {outgoing}"
        );
        for at in 0..4 {
            agents[at].put_ok("/v1/agent/leave", "");
            agents[at].exit_code();
            agents[at] = start(at, &addresses, &config);
            wait_for_members(&agents, 4, 0);
            assert_no_failure(&agents);
        }
    }
    for agent in &agents {
        assert_eq!(agent.get("/v1/agent/self")["Stats"]["serf_lan"]["encrypted"], "true");
        let (_, metrics) = agent.request("GET", "/v1/agent/metrics?format=prometheus", "");
        let refused =
            Vec::from_iter(metrics.lines().filter(|it| it.starts_with("lictor_gossip_refused_total")));
        assert!(!refused.is_empty() && refused.iter().all(|line| line.ends_with(" 0")), "{refused:?}");
    }
    let (status, text) =
        start(4, &addresses, "").request("PUT", &format!("/v1/agent/join/{}", addresses[0]), "");
    assert_eq!(status, 500, "an agent without encryption cannot join: {text}");
}
