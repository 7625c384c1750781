//! Which commands a new leader of a simulated cluster writes, while a server is dead.

use super::{
    cluster::{Cluster, peer},
    *,
};
use lictor_catalog::{AclWrite, COMMAND_VERSION};

/// Starts three servers, and stores these versions for them.
async fn cluster_with(versions: [Option<u32>; 3]) -> Cluster {
    let cluster = Cluster::start(1, 3).await;
    let leader = &cluster.servers[&cluster.leader().await];
    for (number, version) in (1..).zip(versions) {
        let update = Change::Update(cluster.servers[&number].id(), peer(number));
        leader.change_configuration(update, version).await.unwrap();
    }
    cluster
}

/// Returns the result of a command of version 4.
async fn write_acls(cluster: &Cluster) -> Result<(), ProposeError> {
    cluster.servers[&cluster.leader().await]
        .propose(Command::Acl(AclWrite::prepare(1)), Proposer::Agent)
        .await
        .map(drop)
}

#[tokio::test(start_paused = true)]
async fn next_leader_writes_the_newest_commands_within_half_a_second() {
    let mut cluster = cluster_with([Some(COMMAND_VERSION); 3]).await;
    cluster.kill(cluster.leader().await).await;
    let start = Instant::now();
    assert_eq!(write_acls(&cluster).await, Ok(()));
    assert!(start.elapsed() < Duration::from_millis(500), "the write took {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn versions_are_known_after_a_restart_of_all_servers_but_one() {
    let mut cluster = cluster_with([Some(COMMAND_VERSION); 3]).await;
    cluster.write("ash", 80).await;
    cluster.converge().await;
    for number in 1..=3 {
        cluster.kill(number).await;
    }
    for number in 2..=3 {
        cluster.launch(number).await;
    }
    assert_eq!(write_acls(&cluster).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn dead_server_of_an_older_or_unknown_version_prevents_new_commands_until_it_is_removed() {
    for version in [None, Some(3)] {
        let mut cluster = cluster_with([Some(COMMAND_VERSION), Some(COMMAND_VERSION), version]).await;
        let old = cluster.servers[&3].id();
        cluster.kill(3).await;
        assert_eq!(write_acls(&cluster).await, Err(ProposeError::Unsupported));
        cluster.servers[&cluster.leader().await]
            .change_configuration(Change::Remove(old), None)
            .await
            .unwrap();
        assert_eq!(write_acls(&cluster).await, Ok(()));
    }
}

/// This is the state after an upgrade from a version that did not store the versions.
#[tokio::test(start_paused = true)]
async fn commands_that_the_catalog_already_needs_are_written_without_stored_versions() {
    let mut cluster = cluster_with([None; 3]).await;
    let leader = cluster.leader().await;
    cluster.servers[&leader].set_command_version(COMMAND_VERSION);
    write_acls(&cluster).await.unwrap();
    cluster.kill(leader).await;
    assert_eq!(write_acls(&cluster).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_version_ends_when_the_last_server_has_it() {
    for (version, oldest_known) in [(None, COMMAND_VERSION), (Some(7), 7)] {
        let cluster = cluster_with([version; 3]).await;
        let leader = &cluster.servers[&cluster.leader().await];
        assert_eq!(leader.oldest_known_command_version(), oldest_known);
        let wait =
            || tokio::time::timeout(Duration::from_secs(5), leader.wait_for_command_version(COMMAND_VERSION));
        assert!(wait().await.is_err(), "{version:?}");
        for number in 1..=3 {
            let update = Change::Update(cluster.servers[&number].id(), peer(number));
            leader.change_configuration(update, Some(COMMAND_VERSION)).await.unwrap();
        }
        assert!(wait().await.is_ok(), "{version:?}");
    }
}
