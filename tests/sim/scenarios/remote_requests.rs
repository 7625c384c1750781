//! Tests of requests to another datacenter through the HTTP API and the command line. `north` has a server and a client
//! agent, `south` has a server.

use serde_json::{Value, json};

use crate::support::{Agent, host::Host, run_cli, wait_for};

scenarios![requests_reach_the_other_datacenter_through_any_agent,];

struct Datacenters {
    oak: Host,
    /// The client agent.
    elm: Host,
    /// The server of `south`.
    yew: Host,
}

impl Datacenters {
    fn start() -> Datacenters {
        let [mut oak, mut elm, mut yew] = ["oak", "elm", "yew"].map(Host::new);
        oak.start(&[], &["-server", "-bootstrap-expect=1", "-datacenter=north"]);
        oak.wait_for_write("a");
        elm.start(&[oak.address], &["-datacenter=north"]);
        let join = format!("-retry-join-wan={}", oak.address);
        yew.primary = Some("north");
        yew.start(
            &[],
            &["-server", "-bootstrap-expect=1", "-datacenter=south", "-retry-interval-wan=1s", &join],
        );
        [&elm, &yew].iter().for_each(|host| host.wait_for_write("b"));
        for (agent, datacenters) in
            [(&oak, ["north", "south"]), (&elm, ["north", "south"]), (&yew, ["south", "north"])]
        {
            let connected = || (listed(agent) == json!(datacenters)).then_some(());
            wait_for("the datacenters to be connected", connected, || agent.log());
        }
        Datacenters { oak, elm, yew }
    }
}

/// Returns the list of datacenters, or the error as text.
fn listed(agent: &Agent) -> Value {
    let (_, text) = agent.request("GET", "/v1/catalog/datacenters", "");
    serde_json::from_str(&text).unwrap_or_else(|_| text.into())
}

fn requests_reach_the_other_datacenter_through_any_agent() {
    let Datacenters { oak, elm, yew } = Datacenters::start();
    for (agent, key) in [(&oak, "from-oak"), (&elm, "from-elm")] {
        assert_eq!(run_cli(agent, &["catalog", "datacenters"]), ("north\nsouth\n".into(), String::new(), 0));
        let (_, error, code) = run_cli(agent, &["kv", "put", "-datacenter=south", key, "value"]);
        assert_eq!((error.as_str(), code), ("", 0));
        assert_eq!(yew.request("GET", &format!("/v1/kv/{key}?raw"), ""), (200, "value".into()));
        assert_eq!(agent.request("GET", &format!("/v1/kv/{key}"), "").0, 404, "nothing was written here");
        let services = agent.get("/v1/health/service/consul?dc=south&passing");
        assert_eq!(services[0]["Node"]["Node"], "yew");
    }
    let nodes = || yew.get("/v1/catalog/nodes?dc=north");
    let has_both = || (nodes().as_array()?.len() == 2).then_some(());
    wait_for("both nodes of north", has_both, || nodes().to_string());

    // A datacenter whose last server has left is unknown.
    assert_eq!(yew.request("PUT", "/v1/agent/leave", "").0, 200);
    wait_for(
        "the datacenter to be removed",
        || (listed(&oak) == json!(["north"])).then_some(()),
        || oak.log(),
    );
    let unknown = "No path to datacenter";
    assert_eq!(oak.request("GET", "/v1/kv/a?dc=south", ""), (500, unknown.into()));
    let forwarded = format!("rpc error making call: {unknown}");
    assert_eq!(elm.request("GET", "/v1/kv/a?dc=south", ""), (500, forwarded));
}
