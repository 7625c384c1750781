//! Tests of calls whose server fails or has no leader.

use super::*;

#[tokio::test]
async fn request_is_created_again_if_its_server_fails_during_a_wait() {
    check_wait_moves_to_another_server(true).await;
}

#[tokio::test]
async fn request_is_created_again_if_gossip_removes_its_server_during_a_wait() {
    check_wait_moves_to_another_server(false).await;
}

async fn check_wait_moves_to_another_server(stops: bool) {
    let memories = [Memory::new(), Memory::new()];
    let mut running = Vec::from(memories.each_ref().map(|memory| Running::start(memory, Limits::default())));
    let client = client(&[running[0].address, running[1].address]);
    let has_failed = AtomicBool::new(false);
    let request = || http_request("GET", if has_failed.load(SeqCst) { "/rest" } else { "/waits" });
    let fail = async {
        let is_asked = |memory: &Arc<Memory>| !memory.log.lock().unwrap().is_empty();
        wait_until("a server has the request", || memories.iter().any(is_asked)).await;
        has_failed.store(true, SeqCst);
        let asked = usize::from(is_asked(&memories[1]));
        if stops {
            running.remove(asked).stop().await;
        } else {
            client.update(&[Address { name: "other".into(), address: running[1 - asked].address }], 2);
        }
    };
    let call = client.http_with(&request, Body::Whole(Bytes::new()), true, DEADLINE);
    assert_eq!(tokio::join!(call, fail).0.unwrap().0.status, 202);
    let log = memories.each_ref().map(|memory| memory.take_log()).concat();
    assert!(log.iter().any(|line| line.starts_with("GET /rest")), "{log:?}");
    for server in running {
        server.stop().await;
    }
}

/// A refused connection means that nothing was sent, so the next server is tried. If all refuse, the error is returned.
#[tokio::test]
async fn calls_skip_servers_that_refuse_connections() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let gone = TcpListener::bind((HERE, 0)).await.unwrap().local_addr().unwrap();
    let client = client(&[gone, running.address]);
    for _ in 0..20 {
        client
            .propose(&register("web", ""), &Secret::default(), Attribution::default())
            .await
            .unwrap()
            .unwrap();
    }
    assert_eq!(memory.take_log().len(), 20);
    let address = running.address;
    running.stop().await;
    let error = client
        .propose(&register("web", ""), &Secret::default(), Attribution::default())
        .await
        .unwrap_err()
        .to_string();
    let dial = |to| {
        format!(
            "rpc error getting client: failed to get conn: dial tcp 127.0.0.1:0->{to}: connect: connection refused"
        )
    };
    assert!([dial(gone), dial(address)].contains(&error), "{error}");
    client.update(&[], 0);
    let error =
        client.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.unwrap_err();
    assert_eq!(error.to_string(), "No known Consul servers");
}

/// The server accepts connections without answering, or does not even accept them. Later calls use another server.
#[tokio::test]
async fn calls_skip_servers_that_do_not_respond() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let silent = TcpListener::bind((HERE, 0)).await.unwrap();
    let dns = DnsRequest { packet: "q".into(), ..DnsRequest::default() };
    // The first server in the list is random.
    for _ in 0..8 {
        let client = client(&[silent.local_addr().unwrap(), running.address]);
        let (mut left, patience) = (0, Duration::from_millis(300));
        for _ in 0..4 {
            left += u32::from(client.dns(&dns, patience).await.is_err());
        }
        assert!(left <= 1, "{left} of 4 were not answered");
    }
    // A full accept queue means that connection attempts are not answered.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind((HERE, 0).into()).unwrap();
    let black_hole = socket.listen(1).unwrap();
    let address = black_hole.local_addr().unwrap();
    let mut queued = Vec::new();
    while let Ok(stream) = timeout(Duration::from_millis(200), TcpStream::connect(address)).await {
        queued.push(stream);
    }
    for _ in 0..4 {
        let client = client(&[address, running.address]);
        assert!(
            client.dns(&dns, Duration::from_secs(2)).await.is_ok(),
            "the dial does not use up the whole time limit"
        );
    }
    running.stop().await;
}

/// The process of a server is frozen: its host accepts connections and data, but nothing responds.
#[tokio::test]
async fn calls_leave_a_frozen_server_long_before_their_time_limit() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let frozen = TcpListener::bind((HERE, 0)).await.unwrap();
    let dns = DnsRequest { packet: "q".into(), ..DnsRequest::default() };
    let (mut unknown, mut writes) = (0, 0);
    // The first server in the list is random.
    while unknown < 2 && writes < 64 {
        writes += 1;
        let both = client(&[frozen.local_addr().unwrap(), running.address]);
        assert!(both.dns(&dns, DEADLINE).await.is_ok(), "a read is repeated at another server");
        let both = client(&[frozen.local_addr().unwrap(), running.address]);
        if let Err(error) =
            both.propose(&register("web", ""), &Secret::default(), Attribution::default()).await
        {
            assert_eq!(error, CallError::Broken("the server does not respond".into()));
            unknown += 1;
            assert!(
                both.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.is_ok(),
                "the next write goes to another server"
            );
        }
    }
    assert_eq!((memory.take_log().len(), unknown), (writes, 2), "no write was repeated");
    running.stop().await;
}

#[tokio::test]
async fn calls_are_retried_without_a_leader_and_then_fail() {
    let (one, other) = (Memory::new(), Memory::new());
    let servers = [Running::start(&one, Limits::default()), Running::start(&other, Limits::default())];
    let client = client(&[servers[0].address, servers[1].address]);
    one.errors.lock().unwrap().push_back(Failure::NoLeader);
    other.errors.lock().unwrap().push_back(Failure::NoLeader);
    client.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.unwrap().unwrap();
    let mut log = [one.take_log(), other.take_log()].concat();
    log.sort();
    assert_eq!(
        log,
        ["propose false", "propose false", "propose true"],
        "each server is tried once before the first retry"
    );
    one.errors.lock().unwrap().extend(vec![Failure::NoLeader; 1000]);
    other.errors.lock().unwrap().extend(vec![Failure::NoLeader; 1000]);
    let error =
        client.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.unwrap_err();
    assert_eq!(error.to_string(), "rpc error making call: No cluster leader");
    one.errors.lock().unwrap().clear();
    other.errors.lock().unwrap().clear();
    one.errors.lock().unwrap().push_back(Failure::Other("disk full".into()));
    other.errors.lock().unwrap().push_back(Failure::Other("disk full".into()));
    let error =
        client.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.unwrap_err();
    assert_eq!(error.to_string(), "rpc error making call: disk full", "this error is not retried");
    for server in servers {
        server.stop().await;
    }
}

/// Two of three servers are gone, and the last one waits for them.
#[tokio::test]
async fn calls_are_retried_without_a_leader_if_other_servers_are_gone() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let gone = TcpListener::bind((HERE, 0)).await.unwrap().local_addr().unwrap();
    for _ in 0..8 {
        let client = client(&[gone, running.address]);
        memory.errors.lock().unwrap().push_back(Failure::NoLeader);
        client
            .propose(&register("web", ""), &Secret::default(), Attribution::default())
            .await
            .unwrap()
            .unwrap();
    }
    running.stop().await;
}

#[tokio::test]
async fn replicas_come_from_the_next_server_if_one_has_no_leader() {
    let memories = [Memory::new(), Memory::new()];
    let running = memories.each_ref().map(|memory| Running::start(memory, Limits::default()));
    let client = client(&running.each_ref().map(|running| running.address));
    let first = usize::from(client.next_server() == Some(running[1].address));
    memories[first].errors.lock().unwrap().push_back(Failure::NoLeader);
    let mut stream = client.replica(ReplicaRequest::default(), &[]).await.unwrap();
    assert_eq!(stream.server(), running[1 - first].address);
    assert_eq!(client.next_server(), Some(stream.server()));
    for number in [1, 2] {
        assert!(stream.next().await.unwrap() == replica_part(number), "part {number} is complete");
    }
    drop(stream);
    wait_until("the server notices the end", || memories[1 - first].take_log() == ["replica closed"]).await;
    for running in running {
        running.stop().await;
    }
}

#[tokio::test]
async fn server_that_cannot_prepare_a_replica_is_asked_again() {
    let memories = [Memory::new(), Memory::new()];
    let running = memories.each_ref().map(|memory| Running::start(memory, Limits::default()));
    let client = client(&running.each_ref().map(|running| running.address));
    let unknown = Failure::Other("No path to datacenter".into());
    memories[1].errors.lock().unwrap().push_back(unknown);
    client.prepare_replicas(&"south".into());
    for memory in &memories {
        wait_until("a server prepares the replica", || memory.take_log() == ["replica closed"]).await;
    }
    for running in running {
        running.stop().await;
    }
}

/// The server receives a request and closes the connection, so it is unknown whether it wrote. Only reads are retried.
#[tokio::test]
async fn writes_are_not_retried_after_a_broken_connection() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let listener = TcpListener::bind((HERE, 0)).await.unwrap();
    let dying = listener.local_addr().unwrap();
    let accepted = Arc::new(Mutex::new(0));
    let count = accepted.clone();
    let task = tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            *count.lock().unwrap() += 1;
            // An empty SETTINGS frame. HTTP/2 clients wait for it before they send a request.
            stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.unwrap();
            let (mut read, mut all) = ([0; 1024], Vec::new());
            while !all.windows(7).any(|window| window == b"Propose") && all.len() < 64 {
                let length = stream.read(&mut read).await.unwrap();
                all.extend_from_slice(&read[..length]);
            }
        }
    });
    let only = client(&[dying]);
    let error =
        only.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.unwrap_err();
    assert_eq!(error.to_string(), "rpc error making call: stream closed");
    assert_eq!(*accepted.lock().unwrap(), 1);
    let both = client(&[dying, running.address]);
    for _ in 0..4 {
        let dns = DnsRequest { packet: "q".into(), ..DnsRequest::default() };
        assert!(both.dns(&dns, DEADLINE).await.is_ok(), "reads are retried on another server");
    }
    task.abort();
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn calls_with_enough_time_wait_longer_while_many_agents_start() {
    let servers =
        [1, 2, 3].map(|port| Address { name: port.to_string().into(), address: (HERE, port).into() });
    let client = client(&[]);
    client.update(&servers, 3);
    client.expect_slow_servers(Duration::from_secs(30));
    // Seconds since then, and those that the call has left; the limits for the dial and for a check in milliseconds.
    for (age, left, expected) in [(29, 60, (4000, 2000)), (0, 3, (750, 250)), (30, 60, (1000, 250))] {
        let now = tokio::time::Instant::now() + Duration::from_secs(age);
        let (dial, check) = client.waits(Duration::from_secs(left), 0, now);
        assert_eq!((dial.as_millis(), check.as_millis()), expected, "{left} s left after {age} s");
    }
}

#[tokio::test(start_paused = true)]
async fn checks_share_a_ping_that_outlives_them() {
    let connection = crate::connection::ServerConnection::new((HERE, 1).into());
    let tasks = crate::connection::Tasks { tracker: Default::default(), stop: Default::default() };
    drop(connection.ping(tokio::time::sleep(Duration::from_millis(800)), &tasks));
    connection.ping(std::future::ready(()), &tasks).cancelled().await;
    assert_eq!(connection.round_trip().time_limit(), Duration::from_millis(1600));
}

/// The server takes longer to stop than `leader_wait`, and never answers the first attempt.
#[tokio::test]
async fn long_read_is_repeated_after_a_restart_of_the_only_server() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let address = running.address;
    let client = Client::new(
        Settings { leader_wait: Duration::from_secs(4), ..Settings::default() },
        CancellationToken::new(),
    )
    .awaiting_restart();
    client.update(&[Address { name: "oak".into(), address }], 1);
    let has_stopped = AtomicBool::new(false);
    let request = || http_request("GET", if has_stopped.load(SeqCst) { "/rest" } else { "/waits" });
    let restart = async {
        wait_until("the server has the request", || !memory.take_log().is_empty()).await;
        has_stopped.store(true, SeqCst);
        running.stop().await;
        Running::start_server(Server::bind(address).unwrap(), &memory, Limits::default())
    };
    let call = client.http_with(&request, Body::Whole(Bytes::new()), true, DEADLINE);
    let (response, running) = tokio::join!(call, restart);
    assert_eq!(response.unwrap().0.status, 202);
    running.stop().await;
}

#[tokio::test]
async fn write_counts_as_unsent_only_if_the_stopping_server_has_not_accepted_it() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const GOAWAY_HEAD: [u8; 9] = [0, 0, 8, 7, 0, 0, 0, 0, 0];
    for (last_stream, may_be_executed) in [(0, false), (1, true)] {
        let listener = TcpListener::bind((HERE, 0)).await.unwrap();
        let client = client(&[]).at(listener.local_addr().unwrap());
        let stop = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut received = Vec::new();
            while !received.windows(3).any(|bytes| bytes == b"web") {
                assert_ne!(stream.read_buf(&mut received).await.unwrap(), 0);
            }
            stream
                .write_all(&[&EMPTY_SETTINGS[..], &GOAWAY_HEAD, &[0, 0, 0, last_stream, 0, 0, 0, 0]].concat())
                .await
                .unwrap();
            stream.shutdown().await.unwrap();
            stream
        };
        let write = async {
            client
                .propose(&register("web", ""), &Secret::default(), Attribution::default())
                .await
                .unwrap_err()
        };
        let (error, _stream) = timeout(DEADLINE, async { tokio::join!(write, stop) }).await.unwrap();
        assert_eq!(error.may_be_executed(), may_be_executed, "{error}");
    }
}

#[tokio::test]
async fn write_passes_the_blocking_queries_of_all_http_connections() {
    const QUERIES: usize = 16_384;
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let client = client(&[running.address]);
    let mut queries = tokio::task::JoinSet::new();
    for count in 1..=QUERIES {
        let client = client.clone();
        queries.spawn(async move {
            client
                .http(http_request("GET", "/waits"), Body::Whole(Bytes::new()), true, 20 * DEADLINE)
                .await
                .is_ok()
        });
        // Each batch has its own deadline, because all of them need several seconds of CPU time.
        if count % 1024 == 0 {
            wait_until("all queries wait", || memory.log.lock().unwrap().len() == count).await;
        }
    }
    client.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.unwrap().unwrap();
    assert_eq!(running.counters.accepted.get(), 1);
}
