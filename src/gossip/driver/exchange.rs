//! Sends packets, and runs each stream in its own task with a timeout.

use std::{collections::hash_map::Entry, io, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{sync::oneshot, time::timeout};

use super::{
    ACCEPT_RETRY_DELAY, Driver, Incoming, PACKET_BYTES_MAX, REQUESTS_MAX, SERVED_STREAMS_PER_HOST_MAX,
    TaskResult, now, socket,
    stream::{REPLY_BYTES_MAX, REQUEST_BYTES_MAX, Stream, StreamError},
};
use crate::{
    machine::{RequestError, RequestId},
    seal::Direction,
};
use lictor_io::{mutex::lock, net, task::SpawnBoxed};

/// The likely reasons why a member closes a stream. It sends no reason, because it cannot authenticate the request.
const NO_KEY: &str = "the member probably requires gossip encryption, and this agent sends without a key; set `encrypt` to the key of the datacenter (the log of the member has the exact reason)";
const OTHER_KEY: &str = "the member probably has another gossip encryption key, or none; compare `encrypt` and `lictor keyring -list` (the log of the member has the exact reason)";

impl Driver {
    pub(super) fn send(&mut self, to: SocketAddr, plain: &[u8]) {
        self.packet.clear();
        lock(&self.seal).seal_packet(plain, &mut self.packet);
        // The second tier of tests has no debug assertions, but it has this feature.
        if cfg!(any(debug_assertions, feature = "sim")) {
            assert!(self.packet.len() <= PACKET_BYTES_MAX, "a packet of {} bytes", self.packet.len());
        }
        let traffic = &self.shared.traffic;
        match self.sockets.udp.try_send_to(&self.packet, socket::reachable(self.sockets.local, to)) {
            Ok(length) => {
                traffic.packets_out.add_single_writer(1);
                traffic.packet_bytes_out.add_single_writer(length as u64);
            }
            Err(_) => traffic.packets_unsent.add_single_writer(1),
        }
    }

    pub(super) fn send_request(&mut self, id: RequestId, to: SocketAddr, plain: Vec<u8>, deadline: Duration) {
        if self.running_requests >= REQUESTS_MAX {
            let why = format!("the limit of {REQUESTS_MAX} simultaneous requests to members is reached");
            return self.machine.on_reply(id, Err(RequestError::Failed(why)), now());
        }
        self.running_requests += 1;
        self.shared.traffic.streams_out.add(1);
        let (seal, traffic, chunks) =
            (Arc::clone(&self.seal), Arc::clone(&self.shared.traffic), Arc::clone(&self.reply_chunks));
        let (local, encrypts) = (self.sockets.local, lock(&self.seal).encrypts());
        self.tasks.spawn_boxed(async move {
            let exchange = async {
                let tcp = net::Stream::connect_from(local.ip(), to).await?;
                let mut stream = Stream { tcp, seal, traffic, chunks };
                let mut request = Direction::request();
                stream.write(&mut request, &plain).await?;
                stream.read(&mut Direction::reply(&request), REPLY_BYTES_MAX).await
            };
            let (outcome, error) = match timeout(deadline, exchange).await {
                Err(_) => (Err(RequestError::TimedOut), None),
                Ok(Ok(reply)) => (Ok(reply), None),
                Ok(Err(StreamError::Io(error))) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    (Err(RequestError::Refused), None)
                }
                Ok(Err(StreamError::Io(error)))
                    if matches!(
                        error.kind(),
                        io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable
                    ) =>
                {
                    (Err(RequestError::Unreachable(StreamError::Io(error).to_string())), None)
                }
                Ok(Err(StreamError::Rejected(error))) => {
                    (Err(RequestError::Failed(StreamError::Rejected(error).to_string())), Some(error))
                }
                Ok(Err(error @ StreamError::Closed)) => {
                    let cause = if encrypts { OTHER_KEY } else { NO_KEY };
                    (Err(RequestError::Failed(format!("{error}: {cause}"))), None)
                }
                Ok(Err(error)) => (Err(RequestError::Failed(error.to_string())), None),
            };
            TaskResult::FinishedRequest(id, outcome, error, to)
        });
    }

    pub(super) fn accept(&mut self, accepted: io::Result<(net::Stream, SocketAddr)>) {
        let (tcp, from) = match accepted {
            Ok((tcp, from)) => (tcp, socket::canonical(from)),
            Err(error) => {
                self.accept_errors.record(&error, now());
                self.accept_at = Some(now() + ACCEPT_RETRY_DELAY);
                return;
            }
        };
        if !self.is_allowed(from) {
            return;
        }
        let host_streams = self.served_by_host.entry(from.ip()).or_default();
        if *host_streams >= SERVED_STREAMS_PER_HOST_MAX {
            return self.shared.traffic.streams_shed.add(1);
        }
        // Permits are taken only here, and streams are accepted only while one is available.
        let Ok(permit) = Arc::clone(&self.served_streams).try_acquire_owned() else { return };
        *host_streams += 1;
        self.shared.traffic.streams_in.add(1);
        let (seal, traffic, chunks) =
            (Arc::clone(&self.seal), Arc::clone(&self.shared.traffic), Arc::clone(&self.served_chunks));
        let keyless_connections = self.shared.keyless_connections.get().cloned();
        let (incoming_sender, deadline) = (self.incoming_sender.clone(), self.stream_timeout);
        self.tasks.spawn_boxed(async move {
            let _permit = permit;
            let exchange = async {
                tcp.set_nodelay()?;
                let mut stream = Stream { tcp, seal, traffic, chunks };
                let mut request = Direction::request();
                let plain = match stream.read(&mut request, REQUEST_BYTES_MAX).await {
                    Err(StreamError::Keyless) => {
                        let _is_closed = keyless_connections
                            .map(|keyless_connections| keyless_connections.try_send((stream.tcp, from)));
                        return Ok(());
                    }
                    plain => plain?,
                };
                let (reply, result) = oneshot::channel();
                let incoming = Incoming { from, plain, reply };
                incoming_sender.send(incoming).await.map_err(|_| StreamError::Closed)?;
                match result.await {
                    Ok(Some(reply)) => stream.write(&mut Direction::reply(&request), &reply).await,
                    // Invalid requests get no reply.
                    _ => Ok(()),
                }
            };
            let late = |_| Err(StreamError::Io(io::ErrorKind::TimedOut.into()));
            TaskResult::ServedStream(from, timeout(deadline, exchange).await.unwrap_or_else(late))
        });
    }

    /// Handles the end of a stream that another member opened.
    pub(super) fn on_stream_served(&mut self, from: SocketAddr, outcome: Result<(), StreamError>) {
        if let Entry::Occupied(mut host_streams) = self.served_by_host.entry(from.ip()) {
            *host_streams.get_mut() -= 1;
            if *host_streams.get() == 0 {
                host_streams.remove();
            }
        }
        match outcome {
            Ok(()) | Err(StreamError::Closed | StreamError::Keyless) => {}
            Err(StreamError::Rejected(error)) => self.reject(error, from),
            Err(StreamError::Io(_)) => self.shared.traffic.streams_broken.add(1),
        }
    }
}
