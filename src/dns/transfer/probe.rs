//! Asks the secondary DNS servers which serial they have.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use futures_util::future::join_all;
use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::{Name, RData, RecordType},
};
use tokio::time::timeout;

use super::{key::TsigKey, notify::source_for, tsig::unix_secs};
use crate::settings::Settings;
use lictor_catalog::is_newer_serial;
use lictor_io::net::Datagram;

/// Number of queries to a secondary DNS server that does not respond.
const ATTEMPTS: usize = 2;
const RESPONSE_WAIT: Duration = Duration::from_secs(1);

/// Returns the newest serial of the zone among the addresses in `notify`. `None` if none responds that it has the zone.
/// `listeners` are the addresses of the DNS listeners, in the order of preference.
pub async fn serial_of_secondaries(settings: &Settings, listeners: &[IpAddr]) -> Option<u32> {
    let transfer = settings.transfer.as_ref()?;
    let (key, mut queries) = (transfer.keys.first()?, Vec::new());
    for domain in settings.domains() {
        let Ok(mut zone) = Name::from_ascii(&*settings.authority.apex(domain)) else { continue };
        zone.set_fqdn(true);
        for &secondary in &transfer.notify {
            queries.push(ask(source_for(listeners, secondary.ip()), secondary, zone.clone(), key));
        }
    }
    let serials = join_all(queries).await.into_iter().flatten().flatten();
    serials.reduce(|newest, serial| if is_newer_serial(serial, newest) { serial } else { newest })
}

/// Only a signed response counts, because its serial can become that of the zone.
async fn ask(source: IpAddr, secondary: SocketAddr, zone: Name, key: &TsigKey) -> io::Result<Option<u32>> {
    let mut query = Message::new(fastrand::u16(..), MessageType::Query, OpCode::Query);
    query.add_query(Query::query(zone.clone(), RecordType::SOA));
    let Some(mut verifier) = query.finalize(&key.0, unix_secs()).map_err(io::Error::other)? else {
        return Ok(None);
    };
    let (query, mut buffer) = (query.to_vec().map_err(io::Error::other)?, [0; 1232]);
    let socket = Datagram::connect((source, 0).into(), secondary).await?;
    for _ in 0..ATTEMPTS {
        socket.send(&query).await?;
        let Ok(length) = timeout(RESPONSE_WAIT, socket.recv(&mut buffer)).await else { continue };
        let Ok(response) = verifier.verify(&buffer[..length?]) else { continue };
        let records = response.answers.iter().filter(|it| response.metadata.authoritative && it.name == zone);
        let mut serials = records.filter_map(|record| match &record.data {
            RData::SOA(soa) => Some(soa.serial),
            _ => None,
        });
        return Ok(serials.next());
    }
    Ok(None)
}
