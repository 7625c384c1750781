//! Tests of whole agents in this process. They can write to the catalog without the delay of an HTTP request.

use std::{fs::File, net::TcpListener};

use serde_json::json;
use tokio::time::timeout;
use uuid::Uuid;

use super::*;
use lictor_catalog::{
    Catalog, Command, Node, Register, Subscribe, Table,
    config_entry::{EntryChange, EntryKind, EntryWrite},
};
use lictor_cluster::node::data_dir::DataDir;
use lictor_config::{load, parse_flags};
use lictor_io::{
    net::tls::{Loaded, Tls},
    telemetry::Monitor,
};
use lictor_raft::{ArchiveHead, Proposer, write_archive};

const DEADLINE: Duration = Duration::from_secs(120);
const SECRET: &str = "11111111-0000-4000-8000-000000000000";

/// Returns the command that writes the defaults of a service, with a text in their metadata.
fn write_entry(service: &str, text: &str) -> Command {
    let entry = json!({"Kind": "service-defaults", "Name": service, "Meta": {"text": text}});
    Command::ConfigEntries(EntryWrite::parse("north", &entry.to_string()).unwrap())
}

fn delete_entry(service: &str) -> Command {
    let changes = vec![EntryChange::delete(EntryKind::ServiceDefaults, service)];
    Command::ConfigEntries(EntryWrite { datacenter: "north".into(), changes })
}

/// Returns the service and the text of each entry.
fn entries(catalog: &Catalog) -> Vec<String> {
    let entries = catalog.config_entries(EntryKind::ServiceDefaults);
    entries.map(|entry| format!("{}:{}", entry.name, entry.meta["text"])).collect()
}

/// Starts the only server of a datacenter whose primary one is `north`. Also returns its port for other datacenters.
async fn start(datacenter: &str, more: &str) -> (Agent, u16) {
    let settings = format!(
        r#"datacenter = "{datacenter}" primary_datacenter = "north" {more}
        acl {{ enabled = true default_policy = "deny"
               tokens {{ initial_management = "{SECRET}" replication = "{SECRET}" }} }}"#
    );
    start_agent("-dev", &settings, None).await
}

async fn start_agent(flag: &str, settings: &str, data_dir: Option<DataDir>) -> (Agent, u16) {
    let free = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [server, lan, wan] = free.map(|listener| listener.local_addr().unwrap().port());
    let hcl = format!(
        r#"-hcl={settings}
        ports {{ dns = -1 http = -1 grpc = -1 grpc_tls = -1 server = {server} serf_lan = {lan} serf_wan = {wan} }}"#
    );
    let config = load(&parse_flags(&[flag.into(), hcl]).unwrap()).unwrap();
    let tls = Arc::new(Tls::from(Loaded::load(&config.agent.reloadable.tls).unwrap()));
    let resources =
        Resources { data_dir, activation: Activation::default(), tls, monitor: Monitor::default() };
    let identity = config.identity(Uuid::new_v4()).into();
    let agent = Agent::start(identity, config.agent, resources, Box::new(|| Err("no reload".into())));
    (agent.await.unwrap(), wan)
}

/// The runtime has one thread, so no background task has run when `Agent::start` returns.
#[tokio::test]
async fn stored_replica_is_published_before_a_query_can_be_read() {
    let (server, _) = start("north", "").await;
    timeout(DEADLINE, server.shared.cluster.ready().wait_for(|ready| *ready)).await.unwrap().unwrap();
    let catalog = server.shared.cluster.raft().unwrap().catalog();
    server.stop().await;
    let folder = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(folder.path()).unwrap();
    let mut file = File::create(folder.path().join("replica.snapshot")).unwrap();
    write_archive(&mut file, &ArchiveHead { id: "salt".into(), term: 0, index: catalog.index() }, &catalog)
        .unwrap();

    let settings = format!(r#"datacenter = "north" data_dir = {:?}"#, folder.path());
    let (client, _) = start_agent("-bind=127.0.0.1", &settings, Some(data_dir)).await;
    assert!(client.shared.cluster.published().load().is_some());
    client.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secondary_datacenter_copies_a_declared_table() {
    let (north, wan) = start("north", "").await;
    let (south, _) = start("south", &format!(r#"retry_join_wan = ["127.0.0.1:{wan}"]"#)).await;
    let [primary, secondary] = [&north, &south].map(|agent| agent.shared.cluster.raft().unwrap());
    timeout(DEADLINE, north.shared.cluster.ready().wait_for(|ready| *ready)).await.unwrap().unwrap();
    for command in [write_entry("web", "a"), write_entry("db", "b"), delete_entry("web")] {
        primary.propose(command, Proposer::Agent).await.unwrap().unwrap();
        loop {
            let changed = secondary.subscribe(vec![Table::ConfigEntries.topic()]);
            if entries(&secondary.catalog()) == entries(&primary.catalog()) {
                break;
            }
            timeout(DEADLINE, changed).await.expect("the change is copied");
        }
    }
    assert_eq!(entries(&secondary.catalog()), ["db:b"]);
    south.stop().await;
    north.stop().await;
}

#[tokio::test]
async fn change_directly_after_the_start_causes_an_event() {
    let (agent, _) = start("north", "").await;
    let raft = agent.shared.cluster.raft().unwrap();
    timeout(DEADLINE, agent.shared.cluster.ready().wait_for(|ready| *ready)).await.unwrap().unwrap();
    let node = Node { name: "elm".into(), address: "10.0.0.1".into(), ..Node::default() };
    raft.propose(Command::Register(Box::new(Register { node, ..Register::default() })), Proposer::Agent)
        .await
        .unwrap()
        .unwrap();
    loop {
        let changed = agent.shared.membership.history.changed();
        if agent
            .shared
            .membership
            .history
            .events()
            .iter()
            .any(|event| event.text == "node elm was registered")
        {
            break;
        }
        timeout(DEADLINE, changed).await.expect("the registration causes an event");
    }
    agent.stop().await;
}
