//! A gRPC client without a schema. Tests name fields by their numbers, so that they share no definitions with the agent.

use std::{net::SocketAddr, path::Path, sync::Arc};

use bytes::{Buf, Bytes};
use h2::{
    RecvStream, SendStream,
    client::{ResponseFuture, SendRequest},
};
use hyper::{HeaderMap, Request};
use lictor_io::net::tls::provider;
use prost::encoding::{decode_varint, encode_varint};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
    runtime::{Builder, Runtime},
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::DEADLINE;

pub const ADS: &str = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources";
pub const RESOLVER: &str = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources";
pub const LOGIN: &str = "/hashicorp.consul.acl.ACLService/Login";
pub const LOGOUT: &str = "/hashicorp.consul.acl.ACLService/Logout";
pub const SIGN: &str = "/hashicorp.consul.connectca.ConnectCAService/Sign";
pub const ROOTS: &str = "/hashicorp.consul.connectca.ConnectCAService/WatchRoots";
pub const BOOTSTRAP: &str = "/hashicorp.consul.dataplane.DataplaneService/GetEnvoyBootstrapParams";
pub const FEATURES: &str = "/hashicorp.consul.dataplane.DataplaneService/GetSupportedDataplaneFeatures";
pub const DNS: &str = "/hashicorp.consul.dns.DNSService/Query";
pub const SERVERS: &str = "/hashicorp.consul.serverdiscovery.ServerDiscoveryService/WatchServers";

/// A message in Protocol Buffers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Message(pub Vec<u8>);

/// One connection.
pub struct Client {
    runtime: Arc<Runtime>,
    sender: SendRequest<Bytes>,
}

/// A call in progress. Dropping it cancels the call.
pub struct Call {
    runtime: Arc<Runtime>,
    _requests: SendStream<Bytes>,
    head: Option<ResponseFuture>,
    body: Option<RecvStream>,
    received: Vec<u8>,
}

trait ReadWrite: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ReadWrite for T {}

impl Message {
    pub fn new() -> Message {
        Message::default()
    }

    /// Adds a text, bytes or a message.
    pub fn with(mut self, field: u64, value: impl AsRef<[u8]>) -> Message {
        encode_varint(field << 3 | 2, &mut self.0);
        encode_varint(value.as_ref().len() as u64, &mut self.0);
        self.0.extend(value.as_ref());
        self
    }

    pub fn with_number(mut self, field: u64, number: u64) -> Message {
        encode_varint(field << 3, &mut self.0);
        encode_varint(number, &mut self.0);
        self
    }

    /// Returns the values of a field as bytes. Numbers have eight, in little-endian order.
    pub fn all(&self, field: u64) -> Vec<Message> {
        let (mut rest, mut values) = (&self.0[..], Vec::new());
        while !rest.is_empty() {
            let key = decode_varint(&mut rest).unwrap();
            let value = match key & 7 {
                0 => decode_varint(&mut rest).unwrap().to_le_bytes().into(),
                1 => rest.copy_to_bytes(8).into(),
                2 => {
                    let length = decode_varint(&mut rest).unwrap();
                    rest.copy_to_bytes(length as usize).into()
                }
                other => panic!("unexpected wire type {other}"),
            };
            values.extend((key >> 3 == field).then_some(Message(value)));
        }
        values
    }

    /// Returns the last value of a field. It is empty if there is none.
    pub fn get(&self, field: u64) -> Message {
        self.all(field).pop().unwrap_or_default()
    }

    pub fn text(&self, field: u64) -> String {
        String::from_utf8(self.get(field).0).unwrap()
    }

    pub fn number(&self, field: u64) -> u64 {
        self.get(field).0.try_into().map_or(0, u64::from_le_bytes)
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Client {
    pub fn connect(address: impl Into<SocketAddr>) -> Client {
        Client::over(async { Box::new(TcpStream::connect(address.into()).await.unwrap()) as _ })
    }

    pub fn connect_unix(path: &Path) -> Client {
        Client::over(async { Box::new(UnixStream::connect(path).await.unwrap()) as _ })
    }

    /// Connects to a server whose certificate has its IP address, and is signed by `authority`.
    pub fn connect_tls(address: impl Into<SocketAddr>, authority: &str) -> Client {
        let (address, mut roots) = (address.into(), RootCertStore::empty());
        roots.add(CertificateDer::from_pem_slice(authority.as_bytes()).unwrap()).unwrap();
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let mut config = builder.unwrap().with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = vec![b"h2".into()];
        Client::over(async {
            let stream = TcpStream::connect(address).await.unwrap();
            Box::new(TlsConnector::from(Arc::new(config)).connect(address.ip().into(), stream).await.unwrap())
                as _
        })
    }

    fn over(connect: impl Future<Output = Box<dyn ReadWrite>>) -> Client {
        // The worker thread responds to pings between the calls.
        let runtime = Arc::new(Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());
        let handshake =
            async { timeout(DEADLINE, async { h2::client::handshake(connect.await).await }).await };
        let (sender, connection) = runtime.block_on(handshake).expect("a connection in time").unwrap();
        runtime.spawn(connection);
        Client { runtime, sender }
    }

    /// Starts a call with one message. An empty token is not sent.
    pub fn open(&self, path: &str, token: &str, message: &Message) -> Call {
        let mut request =
            Request::post(format!("http://test{path}")).header("content-type", "application/grpc");
        if !token.is_empty() {
            request = request.header("x-consul-token", token);
        }
        let mut sender = self.runtime.block_on(self.sender.clone().ready()).unwrap();
        let (head, mut requests) = sender.send_request(request.body(()).unwrap(), false).unwrap();
        let framed = [&[0][..], &(message.0.len() as u32).to_be_bytes(), &message.0].concat();
        // The agent may have rejected the call already.
        let _sent = requests.send_data(framed.into(), path != ADS);
        Call {
            runtime: self.runtime.clone(),
            _requests: requests,
            head: Some(head),
            body: None,
            received: Vec::new(),
        }
    }

    /// Returns the first response of a call, or its status.
    pub fn call(&self, path: &str, token: &str, message: &Message) -> Result<Message, String> {
        self.open(path, token, message).receive()
    }
}

impl Call {
    /// Returns the next message, or the status at the end, such as `NotFound: node not found`.
    pub fn receive(&mut self) -> Result<Message, String> {
        let runtime = self.runtime.clone();
        runtime
            .block_on(async { timeout(DEADLINE, self.next_message()).await })
            .expect("a message or a status in time")
    }

    /// Skips all messages, and returns the status at the end.
    pub fn end(&mut self) -> String {
        let runtime = self.runtime.clone();
        let end = async {
            loop {
                if let Err(status) = self.next_message().await {
                    return status;
                }
            }
        };
        runtime.block_on(async { timeout(4 * DEADLINE, end).await }).expect("the end of a call in time")
    }

    async fn next_message(&mut self) -> Result<Message, String> {
        let broken = |error: h2::Error| format!("broken: {error}");
        if let Some(head) = self.head.take() {
            let (head, body) = head.await.map_err(broken)?.into_parts();
            self.body = Some(body);
            if let Some(status) = status(&head.headers) {
                return Err(status);
            }
        }
        let body = self.body.as_mut().expect("the call has a response");
        loop {
            if let Some(end) = self.received.get(1..5).map(|mut length| 5 + length.get_u32() as usize)
                && self.received.len() >= end
            {
                return Ok(Message(self.received.drain(..end).skip(5).collect()));
            }
            let Some(data) = body.data().await.transpose().map_err(broken)? else {
                let trailers = body.trailers().await.map_err(broken)?;
                return Err(trailers.as_ref().and_then(status).expect("a call ends with a status"));
            };
            body.flow_control().release_capacity(data.len()).map_err(broken)?;
            self.received.extend(data);
        }
    }
}

fn status(headers: &HeaderMap) -> Option<String> {
    tonic::Status::from_header_map(headers).map(|status| format!("{:?}: {}", status.code(), status.message()))
}
