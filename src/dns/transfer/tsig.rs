//! Verifies the signatures of queries, and signs their responses (RFC 8945).

use std::mem::take;

use hickory_proto::{
    ProtoError,
    op::Message,
    rr::{
        Name,
        rdata::tsig::{TSIG, TsigError, make_tsig_record, signed_bitmessage_to_buf},
    },
    serialize::binary::BinEncodable,
};

use super::key::{FUDGE_SECS, TsigKey};
use crate::protocol::{HEADER_BYTES, Query, wire};
use lictor_io::clock;

/// Type of the record that has the signature.
pub const TYPE: u16 = 250;

/// Signs the messages of one response. Each signature also covers the one before it.
pub struct Signer {
    name: Name,
    /// The signature of the query, and then that of the last message.
    last: TSIG,
    /// `None` if the key or the signature of the query is wrong. The response then has a record without a signature.
    key: Option<TsigKey>,
    error: Option<TsigError>,
    is_first: bool,
}

/// Returns the position of a query's first record of this type, and that of its type field.
pub fn find_record(packet: &[u8], query: &Query, kind: u16) -> Option<(usize, usize)> {
    let field = |at: usize| Some(u16::from_be_bytes(*packet.get(at..)?.first_chunk()?));
    let mut at = HEADER_BYTES + query.question.len();
    for _ in 0..field(6)? + field(8)? + field(10)? {
        let type_at = wire::skip_name(packet, at)?;
        if field(type_at)? == kind {
            return Some((at, type_at));
        }
        at = type_at + 10 + usize::from(field(type_at + 8)?);
    }
    None
}

impl Signer {
    /// Checks the signature of a query, and returns the signer of its response. `None` if the query is malformed.
    pub fn verify(packet: &[u8], keys: &[TsigKey], now_secs: u64) -> Option<Signer> {
        // The next function requires that the only signature is the last record.
        Message::from_vec(packet).ok()?.signature()?;
        let (signed, record) = signed_bitmessage_to_buf(packet, None, true).ok()?;
        let (name, tsig) = (record.name, record.data);
        let key =
            keys.iter().find(|key| *key.0.signer_name() == name && *key.0.algorithm() == tsig.algorithm);
        let (key, error) = match key {
            None => (None, Some(TsigError::BadKey)),
            Some(key) if key.0.verify(&signed, &tsig.mac).is_err() => (None, Some(TsigError::BadSig)),
            Some(key) => {
                let is_late = tsig.time.abs_diff(now_secs) > u64::from(tsig.fudge.min(FUDGE_SECS));
                (Some(key.clone()), is_late.then_some(TsigError::BadTime))
            }
        };
        Some(Signer { name, last: tsig, key, error, is_first: true })
    }

    /// Returns why the signature of the query is not accepted. `None` if it is.
    pub fn rejection(&self) -> Option<&'static str> {
        Some(match self.error? {
            TsigError::BadKey => "lictor.dns.transfer.key_file has no key with this name and algorithm",
            TsigError::BadTime => "the clocks of both hosts differ too much",
            _ => "the key has another secret than in lictor.dns.transfer.key_file",
        })
    }

    /// Returns the number of bytes that signing adds to a response to an accepted query.
    pub fn bytes(&self) -> usize {
        // The names in wire form are up to 2 bytes longer than `len`. The fixed fields have 26 bytes.
        self.name.len() + self.last.algorithm.to_name().len() + 4 + 26 + self.last.mac.len()
    }

    /// Appends the signature to the next message of the response.
    pub fn sign(&mut self, message: &mut Vec<u8>, now_secs: u64) {
        let Some(&[id_high, id_low, .., count_high, count_low]) = message.first_chunk::<HEADER_BYTES>()
        else {
            return;
        };
        match self.record(message, u16::from_be_bytes([id_high, id_low]), now_secs) {
            Ok(record) => {
                message.extend(record);
                wire::put_count(message, 3, u16::from_be_bytes([count_high, count_low]).saturating_add(1));
            }
            Err(error) => tracing::debug!(%error, "cannot sign a DNS response"),
        }
    }

    fn record(&mut self, message: &[u8], id: u16, now_secs: u64) -> Result<Vec<u8>, ProtoError> {
        let in_48_bits = |secs: u64| secs.to_be_bytes()[2..].to_vec();
        // A client with a wrong clock must still be able to verify the error (RFC 8945 §5.2.3).
        let (time, other) = match self.error {
            Some(TsigError::BadTime) => (self.last.time, in_48_bits(now_secs)),
            _ => (now_secs, Vec::new()),
        };
        let mut tsig =
            TSIG::new(self.last.algorithm.clone(), time, FUDGE_SECS, Vec::new(), id, self.error, other);
        if let Some(TsigKey(key)) = &self.key {
            let former = &self.last.mac;
            let signed = match take(&mut self.is_first) {
                true => key.encode_response_tbs(former, message, &tsig)?,
                // Later messages cover only the times of their record (RFC 8945 §5.3.1).
                false => {
                    let length = (former.len() as u16).to_be_bytes();
                    [&length[..], former, message, &in_48_bits(time), &FUDGE_SECS.to_be_bytes()].concat()
                }
            };
            tsig.mac = key.sign(&signed).map_err(|error| error.to_string())?;
        }
        self.last = tsig.clone();
        make_tsig_record(self.name.clone(), tsig).to_bytes()
    }
}

/// Returns the time in seconds since 1970.
pub fn unix_secs() -> u64 {
    clock::utc().timestamp().try_into().unwrap_or(0)
}
