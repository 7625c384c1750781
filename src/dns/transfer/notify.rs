//! Reports each version of the zone to the secondary DNS servers (RFC 1996).

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use hickory_proto::{
    ProtoError,
    op::{Header, Message, MessageType, OpCode, Query, ResponseCode},
    rr::RecordType,
    serialize::binary::BinDecodable,
};
use tokio::{task::JoinSet, time::timeout};

use super::{key::TsigKey, layout::soa, record::ZoneRecord, settings::TransferSettings, tsig::unix_secs};
use lictor_catalog::ZoneVersion;
use lictor_io::{mutex::lock, net::Datagram, task::SpawnBoxed};

/// Sends the NOTIFY messages of the leader. Dropping it ends all repetitions.
pub struct Notifier {
    /// The addresses of the DNS listeners, in the order of preference.
    listeners: Vec<IpAddr>,
    /// The serial and the settings of the last messages.
    last: Option<(u32, Arc<TransferSettings>)>,
    tasks: JoinSet<()>,
    /// The secondary DNS servers and zones whose failure was logged.
    failing: Arc<Mutex<BTreeSet<(SocketAddr, String)>>>,
}

/// Seconds to wait for the response to the first message, and to each repetition.
const WAITS_SECS: [u64; 6] = [1, 1, 2, 4, 8, 8];

impl Notifier {
    pub fn new(listeners: Vec<IpAddr>) -> Notifier {
        Notifier { listeners, last: None, tasks: JoinSet::new(), failing: Arc::default() }
    }

    /// Starts to report a version, unless that was done with these settings. Earlier versions are not repeated any more.
    pub fn report(&mut self, version: &ZoneVersion, settings: &Arc<TransferSettings>) {
        let current = Some((version.serial, settings.clone()));
        let Some(key) = settings.keys.first().filter(|_| self.last != current) else { return };
        (self.last, self.tasks) = (current, JoinSet::new());
        for &secondary in &settings.notify {
            for domain in &version.settings.domains {
                let (soa, key, failing) = (soa(version, domain), key.clone(), self.failing.clone());
                let source = source_for(&self.listeners, secondary.ip());
                self.tasks.spawn_boxed(async move {
                    let (zone, result) = (&*soa.owner, notify(source, secondary, &soa, &key).await);
                    let (mut failing, id) = (lock(&failing), (secondary, zone.to_string()));
                    match result {
                        Ok(()) => drop(failing.remove(&id)),
                        Err(error) if failing.insert(id) => tracing::warn!(
                            %secondary, zone, %source, %error,
                            "NOTIFY failed: this secondary DNS server learns of changes only at its next refresh"
                        ),
                        Err(_) => {}
                    }
                });
            }
        }
    }
}

/// Returns the address from which to send, because a secondary accepts NOTIFY only from an address of its primary.
pub(super) fn source_for(listeners: &[IpAddr], secondary: IpAddr) -> IpAddr {
    let any = if secondary.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let can_reach =
        |ip: &&IpAddr| ip.is_ipv4() == secondary.is_ipv4() && (secondary.is_loopback() || !ip.is_loopback());
    listeners.iter().find(can_reach).copied().unwrap_or(any)
}

/// Sends a NOTIFY message until the secondary responds.
async fn notify(source: IpAddr, secondary: SocketAddr, soa: &ZoneRecord, key: &TsigKey) -> io::Result<()> {
    let id = fastrand::u16(..);
    let message = message(id, soa, key).map_err(io::Error::other)?;
    let socket = Datagram::connect((source, 0).into(), secondary).await?;
    for secs in WAITS_SECS {
        // An error, such as a closed port, counts as a lost message.
        let _maybe_lost = socket.send(&message).await;
        match timeout(Duration::from_secs(secs), response_code(&socket, id)).await {
            Ok(ResponseCode::NoError) => return Ok(()),
            Ok(code) => return Err(io::Error::other(format!("its response is \"{code}\""))),
            Err(_) => {}
        }
    }
    Err(io::Error::other("it does not respond"))
}

fn message(id: u16, soa: &ZoneRecord, key: &TsigKey) -> Result<Vec<u8>, ProtoError> {
    let (mut message, soa) = (Message::new(id, MessageType::Query, OpCode::Notify), soa.to_hickory()?);
    message.metadata.authoritative = true;
    message.add_query(Query::query(soa.name.clone(), RecordType::SOA)).add_answer(soa);
    message.finalize(&key.0, unix_secs())?;
    message.to_vec()
}

/// Waits for the response to the message with this ID.
async fn response_code(socket: &Datagram, id: u16) -> ResponseCode {
    let mut buffer = [0; 512];
    loop {
        let Ok(length) = socket.recv(&mut buffer).await else { return std::future::pending().await };
        if let Ok(Header { metadata, .. }) = Header::from_bytes(&buffer[..length])
            && (metadata.id, metadata.message_type) == (id, MessageType::Response)
        {
            return metadata.response_code;
        }
    }
}
