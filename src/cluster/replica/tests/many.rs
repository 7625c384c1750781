//! Tests of one server with thousands of followers, in simulated time.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt;

use super::{Server, register, restore};
use lictor_catalog::Subscribe;
use lictor_raft::Proposer;
use lictor_rpc::{ReplicaPart, ReplicaParts, ReplicaRequest};

const FOLLOWERS: usize = 2_500;

/// Lets each follower read in a task of its own until it has the index, and needs `read_time` for each part with rows.
/// Returns the streams, each with the time at which it was done and with its parts.
async fn read(
    streams: Vec<ReplicaParts>,
    index: u64,
    read_time: Duration,
) -> (Vec<ReplicaParts>, Vec<(Duration, Vec<ReplicaPart>)>) {
    let start = Instant::now();
    let read = |mut stream: ReplicaParts| async move {
        let mut parts: Vec<ReplicaPart> = Vec::new();
        while parts.last().and_then(|part| part.end.as_ref()).is_none_or(|end| end.indexes.index < index) {
            let part = stream.next().await.unwrap();
            if part.end.is_none() && !part.rows.is_empty() {
                sleep(read_time).await;
            }
            parts.push(part);
        }
        (stream, (start.elapsed(), parts))
    };
    let tasks = streams.into_iter().map(|stream| tokio::spawn(read(stream)));
    join_all(tasks).await.into_iter().map(Result::unwrap).unzip()
}

async fn connect(server: &Server) -> Vec<ReplicaParts> {
    let streams = (0..FOLLOWERS).map(|_| server.feed.serve(&ReplicaRequest::default()).unwrap()).collect();
    read(streams, server.raft.catalog().index(), Duration::ZERO).await.0
}

#[tokio::test(start_paused = true)]
async fn each_change_reaches_thousands_of_followers_in_a_quarter_of_a_second() {
    let server = Server::start().await;
    let mut streams = connect(&server).await;
    // The followers are not new any more.
    sleep(Duration::from_secs(11)).await;
    for number in 0..3 {
        server.raft.propose(register(number, "passing"), Proposer::Agent).await.unwrap().unwrap();
        let results;
        (streams, results) = read(streams, server.raft.catalog().index(), Duration::ZERO).await;
        let mut counts = BTreeMap::<Duration, usize>::new();
        results.iter().for_each(|(time, _)| *counts.entry(*time).or_default() += 1);
        assert!(counts.keys().all(|time| *time <= Duration::from_millis(250)), "{counts:?}");
        assert!(counts.values().all(|count| *count < 250), "requests can run between the groups: {counts:?}");
    }
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn restored_catalog_is_encoded_once_and_sent_to_thousands_of_followers_without_pauses() {
    let server = Server::start().await;
    let streams = connect(&server).await;
    for command in restore() {
        server.raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
    }
    // The copy must have several parts, so that its transfer takes time.
    for number in 0..4 {
        let mut command = register(number, "passing");
        let lictor_catalog::Command::Register(register) = &mut command else { unreachable!() };
        register.node.meta = Some([("text", "x".repeat(100_000).into())].into_iter().collect());
        server.raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    let (_, results) = read(streams, server.raft.catalog().index(), Duration::from_millis(100)).await;
    let first_rows = |parts: &[ReplicaPart]| parts.iter().find(|it| it.is_complete).unwrap().rows.as_ptr();
    assert!(results.iter().all(|(_, parts)| first_rows(parts) == first_rows(&results[0].1)));
    // 32 followers at a time need 7.9 s.
    let longest = results.iter().map(|(time, _)| *time).max().unwrap();
    assert!((7..10).contains(&longest.as_secs()), "{longest:?}");
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reconnected_followers_share_batches_about_as_large_as_what_they_have_missed() {
    let server = Server::start().await;
    for number in 0..400 {
        let mut command = register(0, "passing");
        let lictor_catalog::Command::Register(register) = &mut command else { unreachable!() };
        (register.node.name, register.service) = (format!("node-{number}").into(), None);
        register.checks.clear();
        server.raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
    }
    let catalog = server.raft.catalog();
    let mut batches = BTreeMap::new();
    for missed in (1..=128).rev() {
        let known = catalog.datacenter_id().map(|id| (id, catalog.index() - missed));
        let mut stream = server.feed.serve(&ReplicaRequest { known, ..ReplicaRequest::default() }).unwrap();
        let packed = stream.next().await.unwrap().rows;
        let rows = lictor_rpc::unpack_rows(&packed).unwrap().0.len() as u64;
        assert!((missed..=4 * missed).contains(&rows), "{rows} rows for {missed} changes");
        batches.insert(packed.as_ptr(), packed);
    }
    assert_eq!(batches.len(), 8);
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn writes_to_other_tables_cause_no_further_batches() {
    let server = Server::start().await;
    let mut streams = connect(&server).await;
    server.raft.propose(register(0, "passing"), Proposer::Agent).await.unwrap().unwrap();
    let mut batches = 0;
    let count = async {
        while streams[0].next().await.is_some() {
            batches += 1;
        }
    };
    let write = async {
        for number in 1..=200 {
            super::create_token(&server.raft, number, "").await;
            sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = count => {}
        () = write => {}
    }
    assert_eq!(batches, 4, "the registration, and three reports in 10 s");
    server.stop().await;
}
