//! Decides what a query gets if it is signed with TSIG, or asks for the SOA record or a transfer of the selected zone.

use hickory_proto::{
    op::Message,
    rr::RData,
    serialize::binary::{BinEncodable, BinEncoder},
};

use super::{
    layout::{authority_of, soa},
    primary::Primary,
    stream::{Messages, Transfer},
    tsig::{self, Signer, find_record},
};
use crate::{
    protocol::{
        AA, Ede, PLAIN_UDP_BYTES, Query, Rcode, TC,
        message::{class, kind},
        response_writer::{put_question, put_refusal},
        wire::{self, name_of},
    },
    respond::{Client, ResponseLimits},
    settings::Settings,
};
use lictor_catalog::{Text, ZoneVersion, is_newer_serial};

/// A query with its circumstances.
pub struct Request<'a> {
    pub packet: &'a [u8],
    pub query: &'a Query<'a>,
    pub client: &'a Client,
    pub settings: &'a Settings,
    /// Whether the transport can send several messages in response.
    pub can_stream: bool,
    /// Whether this server has all confirmed writes.
    pub is_current: bool,
    pub now_secs: u64,
}

/// What a query gets.
pub enum Decision {
    Response(Vec<u8>),
    /// The ordinary response to this unsigned query, with a signature.
    Sign(Vec<u8>, Box<ResponseSigner>),
    /// The ordinary response. Its SOA record has this serial, if there is one.
    Unsigned(Option<u32>),
    Transfer(Box<Transfer>),
}

/// Signs a response of one message.
pub struct ResponseSigner {
    messages: Messages,
    bytes_max: usize,
}

const NOT_SIGNED: Ede = Ede { code: 18, text: "a zone transfer needs a TSIG signature" };
const NOT_LISTED: Ede = Ede { code: 18, text: "your address is not in lictor.dns.transfer.from" };
const NO_VERSION: Ede = Ede { code: 14, text: "this server lacks the current version of the zone" };
const NEEDS_TCP: Ede = Ede { code: 21, text: "a zone transfer needs TCP" };

/// Returns whether [`Request::decide`] must see a query. The agent has settings for transfers.
#[cold]
pub fn is_wanted(packet: &[u8], query: &Query, settings: &Settings) -> bool {
    find_record(packet, query, tsig::TYPE).is_some() || is_for_zone(query, settings)
}

impl Request<'_> {
    pub fn decide(&self, primary: &Primary) -> Decision {
        let Request { packet, query, client, settings, now_secs, .. } = *self;
        let Some(transfer) = &settings.transfer else { return Decision::Unsigned(None) };
        let (limits, catalog) = (ResponseLimits::new(settings, client, query), primary.catalog.load());
        let refuse_unsigned = |rcode, ede| {
            let mut response = Vec::new();
            put_refusal(&mut response, query, &limits, rcode, 0, ede);
            Decision::Response(response)
        };
        let Some((signature_at, _)) = find_record(packet, query, tsig::TYPE) else {
            if query.qtype == kind::SOA {
                return Decision::Unsigned(catalog.as_ref().and_then(|catalog| catalog.zone_serial()));
            }
            primary.log_refusal(client.ip, NOT_SIGNED.text, now_secs);
            return refuse_unsigned(Rcode::Refused, Some(NOT_SIGNED));
        };
        let Some(signer) = Signer::verify(packet, &transfer.keys, now_secs) else {
            return refuse_unsigned(Rcode::FormErr, None);
        };
        let mut head = Vec::new();
        put_question(&mut head, query, &limits, Rcode::NoError, 0);
        let mut messages = Messages { head, opt: limits.opt, signer };
        if let Some(reason) = messages.signer.rejection() {
            primary.log_refusal(client.ip, reason, now_secs);
            return Decision::Response(messages.error(Rcode::NotAuth, None, now_secs));
        }
        if !is_for_zone(query, settings) {
            let signer = ResponseSigner { messages, bytes_max: limits.bytes_max };
            return Decision::Sign(self.without_signature(signature_at, &signer), signer.into());
        }
        let mut refuse = |ede: Ede| {
            primary.log_refusal(client.ip, ede.text, now_secs);
            Decision::Response(messages.error(Rcode::Refused, Some(ede), now_secs))
        };
        if query.qtype != kind::SOA && !transfer.permits(client.ip) {
            return refuse(NOT_LISTED);
        }
        // A server that may be outdated must not confirm the serial of a secondary, which then asks no other server.
        let catalog = catalog.as_deref().filter(|_| self.is_current);
        let version = catalog.and_then(Primary::version);
        let Some((version, domain)) = version.and_then(|it| Some((it, queried_domain(it, query)?))) else {
            return refuse(NO_VERSION);
        };
        let known_serial = match query.qtype {
            kind::SOA => Some(version.serial),
            kind::IXFR => match serial_in_query(packet) {
                None => return Decision::Response(messages.error(Rcode::FormErr, None, now_secs)),
                serial => serial,
            },
            _ if !self.can_stream => return refuse(NEEDS_TCP),
            _ => None,
        };
        messages.head[2] |= AA;
        // Over UDP, a single SOA record asks the secondary to use TCP (RFC 1995 §2).
        if !self.can_stream || known_serial.is_some_and(|known| !is_newer_serial(version.serial, known)) {
            let signer = ResponseSigner { messages, bytes_max: limits.bytes_max };
            return Decision::Response(signer.only_soa(version, &domain, now_secs));
        }
        // After a change of rights, the deleted records would reveal what the token may not read any more.
        let old = catalog.zip(known_serial).and_then(|(catalog, serial)| catalog.zone_version_with(serial));
        let old = old.filter(|old| old.settings == version.settings).cloned();
        Decision::Transfer(
            Transfer { messages, client: client.ip, domain, version: version.clone(), old }.into(),
        )
    }

    /// Returns the query without its signature. Its EDNS size is lowered, so that the signature fits into the response.
    fn without_signature(&self, signature_at: usize, signer: &ResponseSigner) -> Vec<u8> {
        let mut packet = self.packet[..signature_at].to_vec();
        let additional = u16::from_be_bytes([packet[10], packet[11]]);
        wire::put_count(&mut packet, 3, additional.saturating_sub(1));
        let size = signer.bytes_max.saturating_sub(signer.messages.signer.bytes()).max(PLAIN_UDP_BYTES);
        if let Some((_, type_at)) = find_record(&packet, self.query, kind::OPT)
            && let Some(field) = packet.get_mut(type_at + 2..type_at + 4)
        {
            field.copy_from_slice(&(size as u16).to_be_bytes());
        }
        packet
    }
}

impl ResponseSigner {
    /// Signs a response. If it is too long then, it is replaced by a truncated one without records (RFC 8945 §5.3).
    pub fn sign(mut self, response: &mut Vec<u8>, now_secs: u64) {
        if response.len() + self.messages.signer.bytes() <= self.bytes_max {
            return self.messages.signer.sign(response, now_secs);
        }
        self.messages.head[2] |= TC;
        *response = self.messages.error(Rcode::NoError, None, now_secs);
    }

    fn only_soa(mut self, version: &ZoneVersion, domain: &str, now_secs: u64) -> Vec<u8> {
        let mut response = self.messages.head.clone();
        let mut encoder = BinEncoder::with_offset(&mut response, self.messages.head.len() as u32);
        if soa(version, domain).to_hickory().and_then(|record| record.emit(&mut encoder)).is_err() {
            return self.messages.error(Rcode::ServFail, None, now_secs);
        }
        wire::put_count(&mut response, 1, 1);
        self.messages.add_opt(&mut response, None);
        self.sign(&mut response, now_secs);
        response
    }
}

/// Returns whether a query asks for the SOA record or for a transfer of the selected zone.
fn is_for_zone(query: &Query, settings: &Settings) -> bool {
    matches!(query.qtype, kind::SOA | kind::IXFR | kind::AXFR)
        && query.qclass == class::IN
        && query.edns.is_none_or(|edns| edns.version == 0)
        && settings.domains().iter().any(|domain| has_name(query, &settings.authority.apex(domain)))
}

/// Returns the domain in which a version has the queried apex. `None` if the leader has other settings than this server.
fn queried_domain(ZoneVersion { settings, .. }: &ZoneVersion, query: &Query) -> Option<Text> {
    settings.domains.iter().find(|domain| has_name(query, &authority_of(settings).apex(domain))).cloned()
}

fn has_name(query: &Query, name: &str) -> bool {
    name_of(name)
        .zip(query.name.strip_suffix(&[0]))
        .is_some_and(|(own, queried)| own.eq_ignore_ascii_case(queried))
}

/// Returns the serial that the sender of an IXFR query has.
fn serial_in_query(packet: &[u8]) -> Option<u32> {
    match &Message::from_vec(packet).ok()?.authorities.first()?.data {
        RData::SOA(soa) => Some(soa.serial),
        _ => None,
    }
}
