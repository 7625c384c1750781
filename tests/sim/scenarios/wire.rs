//! Sends and answers the released requests of invited hosts without an agent, so that scenarios can alter them.

use std::{
    fs,
    io::{self, Read, Write},
    net::Ipv4Addr,
    pin::Pin,
    sync::{Arc, Mutex},
};

use rustls::{
    ClientConnection, DEFAULT_VERSIONS, ServerConfig, ServerConnection, SignatureScheme, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SigningKey, SingleCertAndKey},
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{
    simulator::{tcp, threads},
    site::Site,
    support::{DEADLINE, fresh_address},
};
use lictor_admission::host::{HostKey, Stored};
use lictor_catalog::msgpack;
use lictor_io::{
    net::tls::{TrustedServers, client_config, provider},
    sim::{Listener, Stream},
};
use lictor_rpc::{
    ANY_SERVER, HostAction, HostOrigin, HostRequest, HostResponse, HostSecrets, SecretsRequest,
};

/// The response of a server, or its error.
pub type Reply = Result<HostResponse, String>;

/// A TCP connection from any address. The simulation runs while it waits.
pub struct Connection(Box<dyn Stream>);

/// The private key of a host.
pub struct Key(Arc<dyn SigningKey>);

/// A listener on port 8300 that answers the requests of hosts until the scenario ends.
pub struct FalseServer {
    pub address: Ipv4Addr,
    requests: Arc<Mutex<Vec<HostAction>>>,
}

#[derive(Serialize, Deserialize)]
struct Envelope {
    host: HostRequest,
}

type TlsConnection = StreamOwned<ClientConnection, Connection>;

/// The byte with which a server accepts a TLS connection.
const ACCEPTED: u8 = 1;
const OPENING: [u8; 5] = *b"sign\x01";
/// The kinds of frames.
const REQUEST: u8 = 0;
const RESPONSE: u8 = 1;
const ERROR: u8 = 2;
/// Size of a public key of P-256.
const KEY_BYTES: usize = 65;

/// Sends a request without a certificate.
pub fn ask(server: Ipv4Addr, action: HostAction) -> Reply {
    ask_from(fresh_address(), server, action)
}

/// Sends a request without a certificate from a given address.
pub fn ask_from(source: Ipv4Addr, server: Ipv4Addr, action: HostAction) -> Reply {
    exchange(connect(source, server, None), action, None)
}

/// Sends a request as if `sender`, a server of `dc1`, had received it from a host.
pub fn relay(sender: &Site, server: &Site, action: HostAction) -> Reply {
    let origin = HostOrigin {
        address: sender.address.into(),
        datacenter: "dc1".into(),
        is_name_taken: false,
        is_address_shared: false,
    };
    exchange(connect(sender.address, server.address, Some(certificate(sender))), action, Some(origin))
}

/// Signs a request for secrets, and sends it.
pub fn fetch(server: &Site, key: &Key, mut request: SecretsRequest) -> Reply {
    const LABEL: &[u8] = b"EXPORTER-lictor-host";
    let connection = connect(fresh_address(), server.address, None);
    let exported = connection.conn.export_keying_material([0; 32], LABEL, None).unwrap();
    request.key = key.public();
    request.signature = key.sign(&[LABEL, &exported].concat());
    exchange(connection, HostAction::Secrets(request.into()), None)
}

/// Sends one gRPC message with the certificate of `sender`, and returns the first message of the response, if there is one.
pub fn call(sender: &Site, server: &Site, path: &str, message: &[u8]) -> Option<Vec<u8>> {
    // The kinds and flags of HTTP/2 frames.
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const END_STREAM: u8 = 1;
    const END_HEADERS: u8 = 4;
    let length_of = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap().to_be_bytes();

    let mut headers = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "server"),
        (":path", path),
        ("content-type", "application/grpc"),
    ] {
        headers.extend(
            [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat(),
        );
    }
    let data = [&[0][..], &length_of(message), message].concat();
    let mut request = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    for (kind, flags, stream, content) in
        [(SETTINGS, 0, 0, Vec::new()), (HEADERS, END_HEADERS, 1, headers), (DATA, END_STREAM, 1, data)]
    {
        request.extend([&length_of(&content)[1..], &[kind, flags, 0, 0, 0, stream], &content].concat());
    }
    let mut connection = connect(fresh_address(), server.address, Some(certificate(sender)));
    connection.write_all(&request).unwrap();

    let mut body = Vec::new();
    loop {
        let [high, middle, low, kind, flags, ..] = read_array::<9>(&mut connection).unwrap();
        let mut content = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        connection.read_exact(&mut content).unwrap();
        match kind {
            DATA => body.extend(content),
            HEADERS if flags & END_STREAM != 0 => return body.get(5..).map(Vec::from),
            _ => {}
        }
    }
}

/// Returns the secrets that a host has saved.
pub fn saved_secrets(site: &Site) -> HostSecrets {
    Stored::parse(&std::fs::read(site.folder.join("data/host-secrets.json")).unwrap())
        .unwrap()
        .fetched()
        .unwrap()
        .clone()
}

impl Connection {
    pub fn open(source: Ipv4Addr, target: Ipv4Addr, port: u16) -> Connection {
        let stream = tcp::try_connect(source.into(), (target, port).into()).unwrap();
        Connection(Box::new(stream.expect("the link is cut")))
    }
}

impl Read for Connection {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(bytes);
        let read = threads::wait(Some(DEADLINE), |cx| Pin::new(&mut self.0).poll_read(cx, &mut buffer));
        read.ok_or(io::ErrorKind::TimedOut)??;
        Ok(buffer.filled().len())
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = threads::wait(Some(DEADLINE), |cx| Pin::new(&mut self.0).poll_write(cx, bytes));
        written.ok_or(io::ErrorKind::TimedOut)?
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Key {
    pub fn create() -> Key {
        Key::parse(HostKey::create().unwrap().pem().as_bytes())
    }

    pub fn of(site: &Site) -> Key {
        Key::parse(&fs::read(site.folder.join("keys/host.key")).unwrap())
    }

    pub fn parse(pem: &[u8]) -> Key {
        let key = PrivateKeyDer::from_pem_slice(pem).unwrap();
        Key(provider().key_provider.load_private_key(key).unwrap())
    }

    pub fn public(&self) -> Vec<u8> {
        let info = self.0.public_key().unwrap();
        info[info.len() - KEY_BYTES..].to_vec()
    }

    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        let signer = self.0.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]).unwrap();
        signer.sign(message).unwrap()
    }
}

impl FalseServer {
    /// Starts a server with the certificate and the key of `original`.
    pub fn start(
        address: Ipv4Addr,
        original: &Site,
        respond: impl Fn(HostAction) -> Reply + Clone + Send + 'static,
    ) -> FalseServer {
        let builder =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let resolver = Arc::new(SingleCertAndKey::from(certificate(original)));
        let config = Arc::new(builder.with_no_client_auth().with_cert_resolver(resolver));

        let server = FalseServer { address, requests: Arc::default() };
        let requests = server.requests.clone();
        let record_and_respond = move |action: HostAction| {
            requests.lock().unwrap().push(action.clone());
            respond(action)
        };

        let listener = tcp::Listener::bind((address, 8300).into()).unwrap();
        threads::spawn(move || {
            while let Some(Ok((stream, _))) = threads::wait(None, |cx| listener.poll_accept(cx)) {
                let connection =
                    StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), Connection(stream));
                let respond = record_and_respond.clone();
                threads::spawn(move || serve(connection, respond));
            }
        });
        server
    }

    /// Returns all requests that have arrived.
    pub fn requests(&self) -> Vec<HostAction> {
        self.requests.lock().unwrap().clone()
    }
}

fn certificate(site: &Site) -> CertifiedKey {
    let pem = fs::read(site.folder.join("data/agent.pem")).unwrap();
    CertifiedKey::new(vec![CertificateDer::from_pem_slice(&pem).unwrap()], Key::parse(&pem).0)
}

fn connect(source: Ipv4Addr, server: Ipv4Addr, certificate: Option<CertifiedKey>) -> TlsConnection {
    let config =
        client_config(TrustedServers::All, certificate.map(Arc::new), provider(), DEFAULT_VERSIONS).unwrap();
    let client = ClientConnection::new(config.into(), ANY_SERVER.try_into().unwrap()).unwrap();
    let mut connection = StreamOwned::new(client, Connection::open(source, server, 8300));
    assert_eq!(read_array(&mut connection).unwrap(), [ACCEPTED]);
    connection
}

fn exchange(mut connection: TlsConnection, action: HostAction, origin: Option<HostOrigin>) -> Reply {
    let request = msgpack::encode(&Envelope { host: HostRequest { action, origin, id: None } }).unwrap();
    connection.write_all(&OPENING).unwrap();
    write_frame(&mut connection, REQUEST, &request).unwrap();
    match read_frame(&mut connection).unwrap() {
        (RESPONSE, content) => Ok(msgpack::decode(&content).unwrap()),
        (_, content) => Err(String::from_utf8(content).unwrap()),
    }
}

/// Answers the request of a host, and closes each other kind of connection.
fn serve(mut connection: impl Read + Write, respond: impl Fn(HostAction) -> Reply) -> io::Result<()> {
    connection.write_all(&[ACCEPTED])?;
    if read_array::<5>(&mut connection)? != OPENING {
        return Ok(());
    }
    let (_, content) = read_frame(&mut connection)?;
    let request: Envelope = msgpack::decode(&content).map_err(io::Error::other)?;
    match respond(request.host.action) {
        Ok(response) => write_frame(&mut connection, RESPONSE, &msgpack::encode(&response).unwrap()),
        Err(text) => write_frame(&mut connection, ERROR, text.as_bytes()),
    }
}

fn write_frame(connection: &mut impl Write, kind: u8, content: &[u8]) -> io::Result<()> {
    let length = u32::try_from(content.len()).unwrap().to_be_bytes();
    connection.write_all(&[&[kind][..], &length, content].concat())?;
    connection.flush()
}

fn read_frame(connection: &mut impl Read) -> io::Result<(u8, Vec<u8>)> {
    let [kind] = read_array(connection)?;
    let mut content = vec![0; u32::from_be_bytes(read_array(connection)?) as usize];
    connection.read_exact(&mut content)?;
    Ok((kind, content))
}

pub fn read_array<const N: usize>(connection: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    connection.read_exact(&mut bytes)?;
    Ok(bytes)
}
