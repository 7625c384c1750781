//! Tests of calls to one given server, and of requests between servers.

use uuid::Uuid;

use super::*;

fn identity(datacenter: u128, node: &str) -> ServerIdentity {
    ServerIdentity { datacenter_id: Uuid::from_u128(datacenter), node: node.into() }
}

#[tokio::test]
async fn call_to_one_server_is_marked_as_forwarded_and_not_repeated() {
    let (leader, other) = (Memory::new(), Memory::new());
    let servers = [Running::start(&leader, Limits::default()), Running::start(&other, Limits::default())];
    let client = client(&[servers[1].address]);
    let at_leader = client.at(servers[0].address);
    at_leader
        .propose(&register("web", ""), &Secret::default(), Attribution::default())
        .await
        .unwrap()
        .unwrap();
    let body = Body::Whole(Bytes::new());
    drop(at_leader.http(http_request("PUT", "/x"), body, false, DEADLINE).await.unwrap());
    assert_eq!(leader.take_log(), ["forwarded", "propose true", "PUT /x for 127.0.0.1 on elm", "forwarded"]);
    leader.errors.lock().unwrap().extend([Failure::NoLeader, Failure::Other("timed out".into())]);
    let error = at_leader
        .propose(&register("web", ""), &Secret::default(), Attribution::default())
        .await
        .unwrap_err();
    assert_eq!((error.may_be_executed(), error), (false, CallError::NoLeader));
    let error = at_leader
        .propose(&register("web", ""), &Secret::default(), Attribution::default())
        .await
        .unwrap_err();
    assert_eq!((error.may_be_executed(), error), (true, CallError::Refused("timed out".into())));
    assert_eq!(leader.take_log().len(), 4, "no call was repeated");
    let [running, rest] = servers;
    running.stop().await;
    let error = at_leader
        .propose(&register("web", ""), &Secret::default(), Attribution::default())
        .await
        .unwrap_err();
    assert!(!error.may_be_executed() && error.to_string().contains("connection refused"), "{error}");
    assert!(other.take_log().is_empty(), "no other server was called");
    rest.stop().await;
}

#[tokio::test]
async fn servers_can_describe_themselves_and_follow_another() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let client = client(&[]);
    let description = client.describe(running.address).await.unwrap();
    assert_eq!(description.raft_id, u64::MAX);
    for (size, accepted) in [(2, false), (3, true)] {
        let request = FollowRequest { group: vec![Uuid::nil(); size] };
        let response = client.follow(running.address, &request).await.unwrap();
        assert_eq!(response, FollowResponse { accepted, raft_id: 7 });
    }
    running.stop().await;
}

#[tokio::test]
async fn servers_of_another_datacenter_are_rejected() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let (client, server) = (client(&[running.address]), client(&[running.address]));
    server.set_identity(identity(1, "örn\n"));
    let propose = async |client: &Client| {
        client.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.map(drop)
    };
    let early = propose(&server.at(running.address)).await;
    assert_eq!(early, Err(CallError::NoLeader), "the other server may still join another datacenter");
    assert!(memory.take_log().is_empty());
    *memory.identity.lock().unwrap() = Some(Arc::new(identity(1, "oak")));
    assert_eq!((propose(&client).await, propose(&server).await), (Ok(()), Ok(())));
    *memory.identity.lock().unwrap() = Some(Arc::new(identity(2, "oak")));
    let expected = "the servers örn? and oak belong to different datacenters, with the IDs \
        00000000-0000-0000-0000-000000000001 and 00000000-0000-0000-0000-000000000002";
    assert_eq!(propose(&server).await, Err(CallError::Denied(expected.into())));
    assert_eq!(propose(&client).await, Ok(()), "client agents send no identity");
    running.stop().await;
}
