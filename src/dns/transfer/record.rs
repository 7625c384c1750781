//! The records of a transferred zone. They need a fraction of the memory of hickory's, into which they are converted
//! when they are sent.

use std::net::IpAddr;

use hickory_proto::{
    ProtoError,
    rr::{
        Name, RData, Record,
        rdata::{NS, SOA, SRV, TXT},
    },
};

use crate::protocol::PRIORITY;
use lictor_catalog::Text;

/// A record. Names are in lower case, without a final dot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ZoneRecord {
    pub owner: Text,
    pub ttl_secs: u32,
    pub data: ZoneData,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ZoneData {
    Address(IpAddr),
    Srv {
        target: Text,
        port: u16,
        weight: u16,
    },
    Txt(Text),
    Ns(Text),
    /// The name server and the mailbox; serial, refresh, retry, expire and minimum.
    Soa(Box<([String; 2], [u32; 5])>),
}

/// Maximum size of one string in a TXT record. A longer text is split.
const STRING_BYTES_MAX: usize = 255;

impl ZoneRecord {
    /// # Errors
    /// If a name is too long.
    pub fn to_hickory(&self) -> Result<Record, ProtoError> {
        let data = match &self.data {
            ZoneData::Address(IpAddr::V4(ip)) => RData::A((*ip).into()),
            ZoneData::Address(IpAddr::V6(ip)) => RData::AAAA((*ip).into()),
            ZoneData::Srv { target, port, weight } => {
                RData::SRV(SRV::new(PRIORITY, *weight, *port, name(target)?))
            }
            ZoneData::Txt(text) => {
                // An empty text needs one string, too.
                let strings =
                    text.as_bytes().chunks(STRING_BYTES_MAX).chain(text.is_empty().then_some(&[][..]));
                RData::TXT(TXT::try_new(strings).map_err(|error| error.to_string())?)
            }
            ZoneData::Ns(target) => RData::NS(NS(name(target)?)),
            ZoneData::Soa(soa) => {
                let ([server, mailbox], [serial, refresh, retry, expire, minimum]) = &**soa;
                let [refresh, retry, expire] = [refresh, retry, expire].map(|secs| secs.cast_signed());
                RData::SOA(SOA::new(name(server)?, name(mailbox)?, *serial, refresh, retry, expire, *minimum))
            }
        };
        Ok(Record::from_rdata(name(&self.owner)?, self.ttl_secs, data))
    }
}

fn name(text: &str) -> Result<Name, ProtoError> {
    Name::from_labels(text.split('.').map(str::as_bytes))
}
