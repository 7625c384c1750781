//! Tests of followers with different versions and tokens, while the server has config entries, which are new in version 5.

use serde_json::json;

use super::*;
use lictor_catalog::{
    NamedPort, Ports,
    config_entry::{EntryChange, EntryKind, EntryWrite},
};
use lictor_rpc::ReplicaParts;

/// Returns the command that writes the defaults of a service, with a text in their metadata.
fn write_entry(service: &str, text: &str) -> Command {
    let entry = json!({"Kind": "service-defaults", "Name": service, "Meta": {"text": text}});
    Command::ConfigEntries(EntryWrite::parse("dc1", &entry.to_string()).unwrap())
}

fn delete_entry(service: &str) -> Command {
    let changes = vec![EntryChange::delete(EntryKind::ServiceDefaults, service)];
    Command::ConfigEntries(EntryWrite { datacenter: "dc1".into(), changes })
}

/// Returns the service and the text of each entry.
fn entries(catalog: &Catalog) -> Vec<String> {
    let entries = catalog.config_entries(EntryKind::ServiceDefaults);
    entries.map(|entry| format!("{}:{}", entry.name, entry.meta["text"])).collect()
}

/// Receives batches until the follower has the server's index.
async fn catch_up(follower: &mut Follower, parts: &mut ReplicaParts, server: &Server, version: u32) {
    while follower.copy.index() < server.raft.catalog().index() {
        let part = timeout(DEADLINE, parts.next()).await.unwrap().unwrap();
        let (rows, _) = unpack_rows(&part.rows).unwrap();
        let is_new = |row: &&ReplicaRow| matches!(row, ReplicaRow::Record(_) | ReplicaRow::NoRecord(_));
        assert_eq!(
            rows.iter().find(is_new).filter(|_| version < 5),
            None,
            "version {version} cannot read this"
        );
        follower.receive(part);
    }
}

/// Agents before version 5 send no version, which is decoded as 0.
#[tokio::test(start_paused = true)]
async fn follower_receives_only_rows_that_its_version_can_read() {
    for (version, expected) in [(0, ""), (4, ""), (5, "db:b"), (u32::MAX, "db:b")] {
        let (server, mut follower) = (Server::start().await, Follower::default());
        // The follower receives a complete copy, and then twice what it has missed. Further changes follow each time.
        for (missed, later) in [
            (write_entry("web", "a"), write_entry("db", "a")),
            (write_entry("db", "b"), register(1, "critical")),
            (register(2, "passing"), delete_entry("web")),
        ] {
            server.raft.propose(missed, Proposer::Agent).await.unwrap().unwrap();
            let mut parts = server.feed.serve(&ReplicaRequest { version, ..follower.request() }).unwrap();
            catch_up(&mut follower, &mut parts, &server, version).await;
            server.raft.propose(later, Proposer::Agent).await.unwrap().unwrap();
            catch_up(&mut follower, &mut parts, &server, version).await;
        }
        assert_eq!((entries(&follower.copy).join(" "), follower.copy.node_count()), (expected.into(), 2));
        assert_eq!((follower.complete_copies, follower.digests), (1, (2, 0)), "version {version}");
        server.stop().await;
    }
}

/// The agent then requests a complete copy.
#[tokio::test(start_paused = true)]
async fn digest_shows_an_upgraded_follower_that_it_lacks_a_table() {
    let (server, mut follower) = (Server::start().await, Follower::default());
    server.raft.propose(write_entry("web", "a"), Proposer::Agent).await.unwrap().unwrap();
    for version in [0, 5] {
        let mut parts = server.feed.serve(&ReplicaRequest { version, ..follower.request() }).unwrap();
        follower.receive(timeout(DEADLINE, parts.next()).await.unwrap().unwrap());
    }
    assert_eq!(follower.digests, (0, 1));
    server.stop().await;
}

/// A build before 0.1.0 has stored its replica without them.
#[tokio::test(start_paused = true)]
async fn digest_shows_a_follower_that_it_lacks_named_ports() {
    let (server, mut follower) = (Server::start().await, Follower::default());
    let ports = vec![NamedPort { name: "http".into(), port: 80, default: true }].into();
    let service = Some(Service { name: "web".into(), port: 80, ports, ..Service::default() });
    let node = Node { name: "ash".into(), ..Node::default() };
    let register = Register { node, service, ..Register::default() };
    server.raft.propose(Command::Register(register.into()), Proposer::Agent).await.unwrap().unwrap();
    for (drops_ports, is_new, digests) in
        [(true, true, (0, 0)), (false, false, (0, 1)), (false, true, (0, 1)), (false, false, (1, 1))]
    {
        let known = follower.request().known.filter(|_| !is_new);
        let mut parts = server.feed.serve(&ReplicaRequest { known, ..follower.request() }).unwrap();
        let mut part = timeout(DEADLINE, parts.next()).await.unwrap().unwrap();
        let (mut rows, _) = unpack_rows(&std::mem::take(&mut part.rows)).unwrap();
        for row in rows.iter_mut().filter(|_| drops_ports) {
            if let ReplicaRow::Instance { service, .. } = row {
                Arc::make_mut(service).ports = Ports::default();
            }
        }
        follower.rows = rows;
        follower.receive(part);
        assert_eq!(follower.digests, digests);
    }
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn follower_receives_only_records_that_its_token_may_read() {
    let (server, mut follower) = (Server::start().await, Follower::default());
    let catalogs = PermittedCatalogs::new(server.raft.clone(), server.feed.clone(), server.stop.clone());
    let rules = r#"node "oak" { policy = "write" } service "web" { policy = "read" }"#;
    let secret = create_token(&server.raft, 1, rules).await;
    let mut authorizers = Authorizers::new("dc1".into(), DefaultPolicy::Deny);
    let part = catalogs.for_replica(&authorize(&mut authorizers, &server.raft.catalog(), &secret)).unwrap();
    part.catalog().await;
    let mut parts = part.feed.serve(&ReplicaRequest { version: 5, ..follower.request() }).unwrap();
    for text in ["a", "b"] {
        for service in ["db", "web"] {
            server.raft.propose(write_entry(service, text), Proposer::Agent).await.unwrap().unwrap();
        }
        catch_up(&mut follower, &mut parts, &server, 5).await;
        assert_eq!(entries(&follower.copy), [format!("web:{text}")]);
    }
    server.stop().await;
}
