//! Tests of the connections for Raft.

use std::sync::LazyLock;

use super::*;
use lictor_io::threads::{Executor, ReservedThread};

/// Returns each request as its response, except for those that name another behaviour.
pub struct Echo(pub DropRecorder);

impl RaftConnection for Echo {
    fn answer(&mut self, request: Bytes) -> Pending<Result<Bytes, String>> {
        let memory = self.0.0.clone();
        if request.len() < 100 {
            memory.record(String::from_utf8_lossy(&request).into_owned());
        }
        Box::pin(async move {
            match &*request {
                b"wait" => {
                    let _cancelled = DropRecorder(memory, "cancelled");
                    std::future::pending().await
                }
                b"fail" => Err("no space left".into()),
                b"large" => Ok(vec![0; (64 << 20) + 1].into()),
                _ if request.starts_with(b"entries") => {
                    Ok(std::thread::current().name().unwrap_or_default().to_string().into())
                }
                _ => Ok(request),
            }
        })
    }

    fn thread_for_entries(&self, request: &[u8]) -> Option<Executor> {
        static THREAD: LazyLock<ReservedThread> = LazyLock::new(|| ReservedThread::start("entries").unwrap());
        request.starts_with(b"entries").then(|| THREAD.executor().clone())
    }
}

pub fn lanes_with_tls(tls: Option<AgentTls>) -> Lanes {
    Lanes::new(Connector { local_address: HERE, tls })
}

pub async fn wait_for(memory: &Memory, entry: &str) {
    wait_until(entry, || memory.log.lock().unwrap().iter().any(|recorded| recorded == entry)).await;
}

#[tokio::test]
async fn requests_of_one_lane_share_a_connection() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let lanes = lanes_with_tls(None);
    let call = async |lane, request| lanes.call(running.address, lane, request).await;
    for request in ["a", "", "b"] {
        assert_eq!(call(Lane::Control, request.into()).await, Ok(request.into()));
    }
    assert_eq!(call(Lane::Control, "fail".into()).await, Err(LaneError::Rejected("no space left".into())));
    let error = call(Lane::Control, "large".into()).await.unwrap_err();
    assert_eq!(error.to_string(), "the response is too large: 67108865 bytes");
    assert_eq!(running.counters.accepted.get(), 1);
    // While one lane is busy, the others are not.
    let large = Bytes::from(vec![7; 64 << 20]);
    let waiting = call(Lane::Snapshot, "wait".into());
    let others = async {
        wait_for(&memory, "wait").await;
        assert!(call(Lane::Log, large.clone()).await == Ok(large.clone()), "the response is the request");
        assert_eq!(call(Lane::Control, "c".into()).await, Ok("c".into()));
    };
    tokio::select! {
        _ = waiting => panic!("this request is not answered"),
        () = others => {}
    }
    assert_eq!(running.counters.accepted.get(), 3);
    // Connections to unused addresses are closed.
    wait_for(&memory, "connection ended").await;
    memory.take_log();
    lanes.retain(|address| address != running.address);
    wait_until("both connections end", || memory.log.lock().unwrap().len() == 2).await;
    assert_eq!(memory.take_log(), ["connection ended"; 2]);
    running.stop().await;
}

/// Released servers send entries of all sizes over one connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_small_entries_are_answered_by_the_thread_that_stores_them() {
    let running = Running::start(&Memory::new(), Limits::default());
    let lanes = lanes_with_tls(None);
    for (bytes, thread) in [(40 << 10, "entries"), (1 << 20, "tokio"), (10, "entries")] {
        let request = [b"entries".as_slice(), &vec![0; bytes]].concat();
        let name = lanes.call(running.address, Lane::Log, request.into()).await.unwrap();
        assert!(name.starts_with(thread.as_bytes()), "{bytes} bytes were answered by {name:?}");
    }
    assert_eq!(running.counters.accepted.get(), 1);
    running.stop().await;
}

#[tokio::test]
async fn cancelled_request_does_not_disturb_the_next_one() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let lanes = Arc::new(lanes_with_tls(None));
    for _ in 0..3 {
        let (own, address) = (lanes.clone(), running.address);
        let task = tokio::spawn(async move { own.call(address, Lane::Log, "wait".into()).await });
        wait_for(&memory, "wait").await;
        task.abort();
        assert_eq!(lanes.call(running.address, Lane::Log, "next".into()).await, Ok("next".into()));
        wait_for(&memory, "connection ended").await;
        assert!(memory.take_log().contains(&"cancelled".into()));
    }
    running.stop().await;
}

#[tokio::test]
async fn errors_tell_whether_the_request_was_sent() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let (lanes, address) = (lanes_with_tls(None), running.address);
    let call = async |request: Bytes| lanes.call(address, Lane::Control, request).await;
    assert_eq!(call(vec![0; (64 << 20) + 1].into()).await, Err(LaneError::TooLarge((64 << 20) + 1)));
    assert_eq!(call("a".into()).await, Ok("a".into()));
    let (broken, ()) = tokio::join!(call("wait".into()), async {
        wait_for(&memory, "wait").await;
        running.stop().await;
    });
    assert!(matches!(broken, Err(LaneError::Broken(_))), "{broken:?}");
    assert_eq!(call("a".into()).await, Err(LaneError::Refused));
    // The server closes an idle connection. The next request notices this and opens a new one.
    let listener = TcpListener::bind((HERE, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = async {
        for _ in 0..2 {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_exact(&mut [0; 11]).await.unwrap();
            stream.write_all(&[1, 0, 0, 0, 1, b'b']).await.unwrap();
        }
    };
    let client = async {
        assert_eq!(lanes.call(address, Lane::Control, "a".into()).await, Ok("b".into()));
        assert_eq!(lanes.call(address, Lane::Control, "a".into()).await, Ok("b".into()));
    };
    timeout(DEADLINE, async { tokio::join!(server, client) }).await.unwrap();
}

/// Raft learns in this way that a leader has died.
#[tokio::test]
async fn server_notices_at_once_that_a_connection_ends() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let lanes = lanes_with_tls(None);
    lanes.call(running.address, Lane::Control, "a".into()).await.unwrap();
    drop(lanes);
    wait_for(&memory, "connection ended").await;
    assert_eq!(memory.take_log(), ["a", "connection ended"]);
    let mut stream = TcpStream::connect(running.address).await.unwrap();
    stream.write_all(b"raft\x01\0\0\0\0\x04wait").await.unwrap();
    wait_for(&memory, "wait").await;
    drop(stream);
    wait_for(&memory, "connection ended").await;
    assert_eq!(memory.take_log(), ["wait", "cancelled", "connection ended"]);
    running.stop().await;
}

#[tokio::test]
async fn invalid_connections_are_closed() {
    let memory = Memory::new();
    let limits = Limits { handshake_wait: Duration::from_millis(100), ..Limits::default() };
    let running = Running::start(&memory, limits);
    let send = async |bytes: &[u8]| {
        let mut stream = TcpStream::connect(running.address).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        let mut response = Vec::new();
        let _end_or_reset = timeout(DEADLINE, stream.read_to_end(&mut response)).await.unwrap();
        String::from_utf8_lossy(&response).into_owned()
    };
    let oversized = [b"raft\x01\0".as_slice(), &((64 << 20) + 1_u32).to_be_bytes()].concat();
    assert_eq!(send(&oversized).await, "");
    assert_eq!(send(b"raft\x01\x07\0\0\0\0").await, "", "a request has another kind");
    assert_eq!(send(b"raft\x01\0\0\0\0\x01ab").await, "", "there is data after the request");
    assert_eq!(send(b"raf").await, "", "the first bytes are missing");
    let response = send(b"raft\x02\0\0\0\0\x01a").await;
    assert!(response.contains("use the same version of lictor"), "{response}");
    running.stop().await;
}

/// Clients use all connections of their address. A server at another address is not affected.
#[tokio::test]
async fn clients_cannot_use_up_the_connections_of_servers() {
    let memory = Memory::new();
    let limits = Limits { connections_per_address_max: 1, ..Limits::default() };
    let running = Running::start(&memory, limits);
    let dns = DnsRequest { packet: "q".into(), ..DnsRequest::default() };
    let (first, second) = (client(&[running.address]), client(&[running.address]));
    assert!(first.dns(&dns, DEADLINE).await.is_ok());
    assert!(second.dns(&dns, DEADLINE).await.is_err(), "the limit is reached");
    let lanes = lanes_with_tls(None);
    let call = async |lane| lanes.call(running.address, lane, "a".into()).await;
    assert!(matches!(call(Lane::Control).await, Err(LaneError::Broken(_))));
    memory.servers.lock().unwrap().push(HERE);
    for lane in [Lane::Control, Lane::Log, Lane::Snapshot] {
        assert_eq!(call(lane).await, Ok("a".into()));
    }
    assert!(second.dns(&dns, DEADLINE).await.is_ok(), "a server can also forward requests");
    running.stop().await;
}
