//! Requests at the TCP port of gossip that need no gossip key. With them, a host that has only its own key finds the servers.
//!
//! ```text
//! SECRETS  host to server    TLS with the request for secrets, if port 8300 is blocked
//! CALL     server to host    the port of a server that misses this host
//! WHERE    host to member    the member sends a nonce, the host its proof, and the member the addresses of the servers
//! ```
//!
//! Addresses are only hints. A server must still prove itself before the host believes it.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::JoinSet,
    time::timeout,
};
use uuid::Uuid;

use crate::{
    context::Context,
    host::{
        HostCredentials, HostKey,
        key::{authority_key, is_credential_of, key_in},
        stored::authorities,
    },
    server::Admissions,
};
use lictor_catalog::{Text, msgpack};
use lictor_gossip::{KEYLESS, Kind, Pool};
use lictor_io::{
    net::{ClientLimiter, ClientLimits, Stream, tls::is_signed_by},
    random,
    task::SpawnBoxed,
};
use lictor_rpc::Wait;

/// Shows that a host has the key of a credential.
#[derive(Serialize, Deserialize)]
struct Proof {
    node: Text,
    is_server: bool,
    credential: Vec<u8>,
    signature: Vec<u8>,
}

/// A host that asks members for the servers.
pub struct KeylessCaller {
    /// The local address of its connections, unless that is unspecified.
    pub address: IpAddr,
    pub node: Text,
    pub is_server: bool,
    pub key: Arc<HostKey>,
    pub credential: Vec<u8>,
}

pub const SECRETS: u8 = 1;
const CALL: u8 = 2;
const WHERE: u8 = 3;
/// Time limit for a member to name the servers.
const WHERE_WAIT: Duration = Duration::from_secs(2);
/// Maximum number of connections without a gossip key that an invited agent serves. Further ones are closed.
const CONNECTIONS_MAX: ClientLimits = ClientLimits { all: 256, per_client: 4 };

/// Serves these requests for one pool, until that ends.
pub async fn serve(context: Arc<Context>, credentials: Arc<HostCredentials>, pool: Pool, kind: Kind) {
    let mut keyless_connections = pool.keyless_connections();
    let limiter = Arc::<ClientLimiter>::default();
    let mut exchanges = JoinSet::new();
    while let Some((stream, from)) = keyless_connections.recv().await {
        while exchanges.try_join_next().is_some() {}
        let Ok(permit) = limiter.acquire(Some(from.ip()), CONNECTIONS_MAX) else { continue };
        let exchange =
            timeout(Wait::DIRECT.0, answer(context.clone(), credentials.clone(), stream, from.ip(), kind));
        exchanges.spawn_boxed(async move {
            let _permit = permit;
            let _caller_repeats_it = exchange.await;
        });
    }
}

async fn answer(
    context: Arc<Context>,
    credentials: Arc<HostCredentials>,
    mut stream: Stream,
    from: IpAddr,
    kind: Kind,
) -> io::Result<()> {
    let cluster = &context.cluster;
    match (stream.read_u8().await?, cluster.server().zip(cluster.rpc().connector().tls.as_ref())) {
        (SECRETS, Some((server, tls))) => {
            let admissions = Admissions::new(context.clone(), server.clone());
            let answer =
                |request| async { admissions.answer(request, from).await.map_err(|error| error.to_string()) };
            lictor_rpc::serve_secrets(stream, tls, answer).await?;
        }
        (CALL, _) if kind == Kind::Lan || !context.is_in_primary() => {
            let server = (from, stream.read_u16().await?).into();
            credentials.hear_of((server, kind));
            if kind == Kind::Wan {
                credentials.hear_of_other_set(server);
            }
        }
        (WHERE, _) => {
            let nonce = random::id();
            write(&mut stream, &nonce).await?;
            if read::<Proof>(&mut stream).await?.is_valid(&context, &credentials, nonce) {
                write(&mut stream, &cluster.rpc().addresses()).await?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Connects to the gossip port of an agent for one of the requests.
pub async fn open(from: IpAddr, member: SocketAddr, request: u8) -> io::Result<Stream> {
    let mut stream = Stream::connect_with_small_packets(from, member).await?;
    stream.write_all(&[&KEYLESS[..], &[request]].concat()).await?;
    Ok(stream)
}

/// Lets a host know that this agent is a server.
pub async fn call(context: &Context, member: SocketAddr) -> io::Result<()> {
    let mut stream = open(context.local_address(), member, CALL).await?;
    stream.write_u16(context.cluster.identity().server_port).await?;
    // The host closes the connection once it has read the port.
    stream.read(&mut [0]).await.map(drop)
}

impl KeylessCaller {
    pub fn of_agent(context: &Context, credentials: &HostCredentials) -> KeylessCaller {
        let identity = context.cluster.identity();
        KeylessCaller {
            address: context.local_address(),
            node: identity.node_name.clone(),
            is_server: identity.server,
            key: credentials.key.clone(),
            credential: credentials
                .stored()
                .fetched()
                .map(|secrets| secrets.credential.clone())
                .unwrap_or_default(),
        }
    }

    /// Asks these members at once. Returns one of the servers of each member that responds.
    pub async fn ask_for_servers(&self, members: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let lists = join_all(members.into_iter().map(|member| timeout(WHERE_WAIT, self.ask(member)))).await;
        lists.into_iter().flatten().flatten().filter_map(fastrand::choice).collect()
    }

    async fn ask(&self, member: SocketAddr) -> io::Result<Vec<SocketAddr>> {
        let mut stream = open(self.address, member, WHERE).await?;
        let nonce = read(&mut stream).await?;
        let proof = Proof {
            node: self.node.clone(),
            is_server: self.is_server,
            credential: self.credential.clone(),
            signature: self.key.sign(question(nonce, member.ip()).as_bytes()).map_err(io::Error::other)?,
        };
        write(&mut stream, &proof).await?;
        read(&mut stream).await
    }
}

impl Proof {
    fn is_valid(&self, context: &Context, credentials: &HostCredentials, nonce: Uuid) -> bool {
        let stored = credentials.stored();
        let host = (&**context.datacenter(), &*self.node, self.is_server);
        let message = question(nonce, context.cluster.identity().advertise);
        let mut trusted = stored.secrets.iter().flat_map(authorities).filter_map(|pem| authority_key(pem));
        trusted.any(|authority| is_credential_of(&self.credential, host, &authority))
            && is_signed_by(key_in(&self.credential), message.as_bytes(), &self.signature)
    }
}

/// Returns what a host signs. The signature is useless for another purpose, and at another member.
fn question(nonce: Uuid, member: IpAddr) -> String {
    format!("lictor servers {nonce} {member}")
}

async fn write(stream: &mut Stream, message: &impl Serialize) -> io::Result<()> {
    let bytes = msgpack::encode(message).map_err(io::Error::other)?;
    stream.write_u16(bytes.len().try_into().map_err(io::Error::other)?).await?;
    stream.write_all(&bytes).await
}

async fn read<T: DeserializeOwned>(stream: &mut Stream) -> io::Result<T> {
    let mut bytes = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut bytes).await?;
    msgpack::decode(&bytes).map_err(io::Error::other)
}
