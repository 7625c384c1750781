//! Tests of requests to other datacenters.

use std::future::{pending, ready};

use super::*;
use crate::datacenters::known::Datacenters;

fn known(datacenters: &[&str]) -> Datacenters {
    let known = Datacenters::new(rpc::Settings::default(), CancellationToken::new());
    let server = |name: &&str| RemoteServer {
        datacenter: Text::from(*name),
        address: Address { name: Text::from(*name), address: ([10, 0, 0, 1], 8300).into() },
        is_alive: true,
        round_trip: None,
    };
    known.update(&datacenters.iter().map(server).collect::<Vec<_>>(), &Default::default());
    known
}

/// One of three servers accepts connections, but never responds.
#[tokio::test(start_paused = true)]
async fn read_is_sent_to_a_second_server_if_the_first_does_not_respond() {
    let datacenters = Datacenters::new(rpc::Settings::default(), CancellationToken::new());
    let server = |number| RemoteServer {
        datacenter: "south".into(),
        address: Address { name: "server".into(), address: ([10, 0, 0, number], 8300).into() },
        is_alive: true,
        round_trip: None,
    };
    datacenters.update(&[1, 2, 3].map(server), &Default::default());
    let south = datacenters.get("south").unwrap();
    let hanging = south.rpc.next_server();
    let response = |rpc: rpc::Client| -> Pending<Result<(), CallError>> {
        if rpc.next_server() == hanging { Box::pin(pending()) } else { Box::pin(ready(Ok(()))) }
    };
    let start = Instant::now();
    assert_eq!(south.read(response).await, Ok(()));
    assert!(start.elapsed() <= Duration::from_millis(150), "{:?}", start.elapsed());
    let start = Instant::now();
    assert_eq!(south.read(response).await, Ok(()));
    assert_eq!(start.elapsed(), Duration::ZERO, "later reads go to another server at once");
}

#[tokio::test]
async fn requests_are_sent_to_the_nearest_servers_that_are_alive() {
    let datacenters = Datacenters::new(rpc::Settings::default(), CancellationToken::new());
    let server = |number: u8, millis: u64, is_alive| RemoteServer {
        datacenter: "south".into(),
        address: Address { name: "server".into(), address: ([10, 0, 0, number], 8300).into() },
        is_alive,
        round_trip: Some(Duration::from_millis(millis)),
    };
    let used = |servers: &[RemoteServer]| {
        datacenters.update(servers, &Default::default());
        let south = datacenters.find("south").unwrap();
        let is_used = |number: &u8| south.rpc.is_server([10, 0, 0, *number].into());
        ((1..=3).filter(is_used).collect::<Vec<u8>>(), datacenters.get("south").is_ok())
    };
    assert_eq!(used(&[server(1, 10, true), server(2, 12, true), server(3, 90, true)]), (vec![1, 2], true));
    assert_eq!(used(&[server(1, 10, false), server(2, 12, true), server(3, 90, true)]), (vec![2, 3], true));
    assert_eq!(used(&[server(1, 10, false), server(2, 12, false)]), (vec![1, 2], false));
}

/// DNS queries are reads, too.
#[tokio::test]
async fn unanswered_reads_from_a_datacenter_delay_no_others() {
    let datacenters = known(&["east", "south"]);
    let (east, south) = (datacenters.get("east").unwrap(), datacenters.get("south").unwrap());
    let mut unanswered = tokio::task::JoinSet::new();
    for _ in 0..READS_MAX {
        let east = east.clone();
        unanswered.spawn(async move { east.read(|_| Box::pin(pending::<Result<(), CallError>>())).await });
    }
    while east.reads.available_permits() > 0 {
        tokio::task::yield_now().await;
    }
    let too_many = Err(CallError::Refused("too many requests to datacenter east".into()));
    assert_eq!(east.read(|_| Box::pin(ready(Ok(())))).await, too_many);
    assert_eq!(south.read(|_| Box::pin(ready(Ok(())))).await, Ok(()));
}

#[tokio::test]
async fn unanswered_requests_for_a_datacenter_delay_no_others() {
    let datacenters = known(&["east", "south"]);
    let (east, south) = (datacenters.get("east").unwrap(), datacenters.get("south").unwrap());
    let mut unanswered = tokio::task::JoinSet::new();
    for _ in 0..WRITES_MAX {
        let east = east.clone();
        unanswered.spawn(async move { east.write(pending::<Result<(), CallError>>()).await });
    }
    while east.writes.available_permits() > 0 {
        tokio::task::yield_now().await;
    }
    let too_many = Err(CallError::Refused("too many requests to datacenter east".into()));
    assert_eq!(east.write(ready(Ok(()))).await, too_many);
    assert_eq!(east.blocking_query(ready(Ok(()))).await, Ok(()));
    assert_eq!(east.read(|_| Box::pin(ready(Ok(())))).await, Ok(()));
    assert_eq!(south.write(ready(Ok(()))).await, Ok(()));
    unanswered.shutdown().await;
    assert_eq!(east.write(ready(Ok(()))).await, Ok(()), "requests that end make room for others");
}
