//! Cuts the response of a recursor at a CNAME whose target this agent resolves elsewhere, and joins the CNAMEs with the
//! response for that target.
//!
//! The recursor may not know the target, or may have outdated records for it. So only its CNAMEs are cached.

use hickory_proto::{
    dnssec::rdata::{DNSSECRData, SigInput},
    op::{Message, ResponseCode},
    rr::{Name, RData, Record, RecordType},
    serialize::binary::BinDecodable,
};

use super::{
    codec::Question,
    extended_error::ReportedError,
    response::{Age, Response, STALE},
};
use crate::{
    protocol::{
        CD, Data, Opt, Owner, PLAIN_UDP_BYTES, Query, RD, Rcode, TC,
        message::{class, kind},
        raw_record::records,
        wire,
    },
    respond::ResponseLimits,
};

/// A response to a client, of which only the CNAMEs are known so far.
pub struct Aliases {
    message: Message,
    limits: ResponseLimits,
    is_stale: bool,
    /// The query for the target of the last CNAME.
    pub next_query: Vec<u8>,
}

/// Maximum number of CNAMEs that are examined in one response. A longer chain is passed on unchanged.
const CHAIN_MAX: usize = 32;

/// Returns the CNAMEs of a response up to the first target for which `is_elsewhere` is true. `None` if there is no
/// such target. `is_elsewhere` gets a name in wire form, and whether the response says nothing about this name.
pub fn cut(
    response: &Response,
    question: &Question,
    is_elsewhere: &dyn Fn(&[u8], bool) -> bool,
) -> Option<Response> {
    // A CNAME is itself the answer to queries for these types (RFC 1034 §4.3.2).
    let not_followed = [RecordType::CNAME, RecordType::ANY, RecordType::RRSIG, RecordType::NSEC];
    if question.qclass != class::IN || not_followed.contains(&question.qtype.into()) {
        return None;
    }
    let aliases = response.records(Age::New, kind::CNAME, 0);
    let target_of = |name: &[u8]| {
        aliases.iter().find_map(|alias| match (&alias.owner, &alias.data) {
            (Owner::Elsewhere(owner), Data::Cname(Owner::Elsewhere(target)))
                if owner.eq_ignore_ascii_case(&name[..name.len() - 1]) =>
            {
                Some([&target[..], &[0]].concat())
            }
            _ => None,
        })
    };
    let (mut owners, mut name) = (Vec::new(), question.name.to_vec());
    while owners.len() < CHAIN_MAX {
        let target = target_of(&name)?;
        owners.push(Name::from_bytes(&name).ok()?);
        let is_open = target_of(&target).is_none() && !response.is_complete(question.qtype);
        if is_elsewhere(&target, is_open) {
            let message = only_aliases(Message::from_vec(response.message()).ok()?, &owners);
            return Some(question.read_message(&message.to_vec().ok()?)?.leading_to(target.into()));
        }
        name = target;
    }
    None
}

/// Keeps the CNAMEs of these names, the DNAMEs from which they were derived, and what validators need for them.
fn only_aliases(mut message: Message, owners: &[Name]) -> Message {
    let covered = |record: &Record| signature(record).map_or(record.record_type(), |it| it.type_covered);
    message.answers.retain(|record| match covered(record) {
        RecordType::CNAME => owners.contains(&record.name),
        RecordType::DNAME => owners.iter().any(|owner| record.name.zone_of(owner)),
        _ => false,
    });
    // A CNAME from a wildcard is valid only with the proof that its name does not exist (RFC 4035 §5.3.4).
    let wildcard_zones = message.answers.iter().filter_map(|record| {
        let signature = signature(record).filter(|it| it.num_labels < record.name.num_labels())?;
        Some(signature.signer_name.clone())
    });
    let wildcard_zones: Vec<Name> = wildcard_zones.take(CHAIN_MAX).collect();
    message.authorities.retain(|record| {
        matches!(covered(record), RecordType::NSEC | RecordType::NSEC3)
            && wildcard_zones.iter().any(|zone| zone.zone_of(&record.name))
    });
    message.additionals.clear();
    message.metadata.response_code = ResponseCode::NoError;
    // The recursor has not validated the records that will follow.
    message.metadata.authentic_data = false;
    message
}

impl Aliases {
    /// Starts the response to a query. Returns `None` if `response` is complete.
    pub fn new(response: &Response, age: Age, query: &Query, limits: &ResponseLimits) -> Option<Aliases> {
        let target = response.target()?;
        let mut written = Vec::new();
        response.write(
            &mut written,
            query,
            &ResponseLimits { bytes_max: usize::MAX, opt: None, ..*limits },
            age,
            0,
        );
        Some(Aliases { is_stale: age == Age::Stale, ..Aliases::of_head(&written, target, query, limits)? })
    }

    /// Starts the response to a query with a message that has only the aliases which lead to `target`.
    pub fn of_head(written: &[u8], target: &[u8], query: &Query, limits: &ResponseLimits) -> Option<Aliases> {
        // The records of the target must leave space for the CNAMEs. With 512 bytes, `udp_answer_limit` would apply.
        let least = limits.bytes_max.min(PLAIN_UDP_BYTES + 1);
        let size =
            u16::try_from(limits.bytes_max.saturating_sub(written.len()).max(least)).unwrap_or(u16::MAX);
        let opt = limits.opt.map(|opt| Opt { size, ..opt });
        Some(Aliases {
            message: Message::from_vec(written).ok()?,
            limits: *limits,
            is_stale: false,
            next_query: encode_query(target, query.qtype, query.cd, opt),
        })
    }

    /// Adds the response to `next_query`, and returns the response for the client. `is_choice`: its answers are a
    /// selection of instances, so that the response is complete with fewer of them. `None` if it is malformed.
    pub fn join(self, response: &[u8], is_choice: bool) -> Option<Vec<u8>> {
        let (mut rest, opt) = self.split_opt(response)?;
        let mut head = self.message;
        head.metadata.truncation = rest.metadata.truncation;
        head.metadata.response_code = rest.metadata.response_code;
        if !matches!(rest.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain) {
            (head.metadata.response_code, head.metadata.authoritative) = (ResponseCode::ServFail, false);
            (head.answers, head.authorities) = Default::default();
        }
        let is_choice = is_choice && rest.answers.iter().all(|record| signature(record).is_none());
        let (alias_count, bytes_max) = (head.answers.len(), self.limits.bytes_max.saturating_sub(opt.len()));
        head.answers.append(&mut rest.answers);
        head.authorities.append(&mut rest.authorities);
        head.additionals = rest.additionals;
        let mut out = encode(&head, bytes_max).or_else(|| {
            let complete_from = if is_choice { alias_count + 1 } else { head.answers.len() };
            encode_part(&head, complete_from, bytes_max)
        })?;
        if !opt.is_empty() {
            let count = u16::from_be_bytes([out[10], out[11]]);
            wire::put_count(&mut out, 3, count.saturating_add(1));
            out.extend_from_slice(&opt);
        }
        Some(out)
    }

    /// Returns a response without its OPT record, and the OPT record for the client. That record stays encoded, because
    /// hickory rejects the client subnet of `dig +subnet=0`.
    fn split_opt(&self, response: &[u8]) -> Option<(Message, Vec<u8>)> {
        let Some((_, start, record)) = records(response).pop().filter(|(.., it)| it.kind == kind::OPT) else {
            return Some((Message::from_vec(response).ok()?, Vec::new()));
        };
        let (mut message, mut opt) = (response[..start].to_vec(), response[start..record.end].to_vec());
        wire::put_count(&mut message, 3, u16::from_be_bytes([response[10], response[11]]).checked_sub(1)?);
        if self.is_stale && ReportedError::in_options(&response[record.data]).is_none() {
            ReportedError::from(STALE).append(&mut opt, 0);
        }
        Some((Message::from_vec(&message).ok()?, opt))
    }
}

/// Encodes a query that this agent answers itself.
pub fn encode_query(name: &[u8], qtype: u16, cd: bool, opt: Option<Opt>) -> Vec<u8> {
    let mut out = Vec::new();
    wire::put_header(&mut out, 0, [RD, if cd { CD } else { 0 }]);
    out.extend_from_slice(name);
    wire::put_u16(&mut out, qtype);
    wire::put_u16(&mut out, class::IN);
    wire::put_count(&mut out, 0, 1);
    if let Some(opt) = opt {
        wire::put_opt(&mut out, &opt, Rcode::NoError, None);
        wire::put_count(&mut out, 3, 1);
    }
    out
}

/// Encodes a message if it fits.
fn encode(message: &Message, bytes_max: usize) -> Option<Vec<u8>> {
    // Beyond 65,535 bytes, hickory leaves out records itself, and sets TC.
    let is_whole = |out: &Vec<u8>| (out[2] & TC != 0) == message.metadata.truncation;
    message.to_vec().ok().filter(|out| out.len() <= bytes_max && is_whole(out))
}

/// Encodes as many answers as fit, with the addresses of their SRV targets. The message has TC if it has fewer than
/// `complete_from` answers, or lacks its authority section.
fn encode_part(whole: &Message, complete_from: usize, bytes_max: usize) -> Option<Vec<u8>> {
    let part = |count: usize| {
        let mut part = Message::new(0, whole.metadata.message_type, whole.metadata.op_code);
        (part.metadata, part.queries) = (whole.metadata, whole.queries.clone());
        part.metadata.truncation |= count < complete_from || !whole.authorities.is_empty();
        part.answers = whole.answers[..count].to_vec();
        let targets = part.answers.iter().filter_map(|record| match &record.data {
            RData::SRV(srv) => Some(&srv.target),
            _ => None,
        });
        let targets: ahash::AHashSet<&Name> = targets.collect();
        let is_glue = |record: &&Record| record.data.ip_addr().is_some() && targets.contains(&record.name);
        part.additionals = whole.additionals.iter().filter(is_glue).cloned().collect();
        encode(&part, bytes_max)
    };
    let (mut low, mut high) = (0, whole.answers.len() + 1);
    while low + 1 < high {
        let middle = low.midpoint(high);
        if part(middle).is_some() {
            low = middle;
        } else {
            high = middle;
        }
    }
    part(low)
}

fn signature(record: &Record) -> Option<&SigInput> {
    match &record.data {
        RData::DNSSEC(DNSSECRData::RRSIG(signature)) => Some(signature.input()),
        _ => None,
    }
}
