//! What a query asks of a service, and the result of writing its response.

use super::ranking::Origin;
use crate::{protocol::message::kind, respond::AddressKind};
use lictor_catalog::{Instance, ServiceEntry};

/// What a queried name asks of the instances of a service.
pub struct Wanted<'q> {
    /// Tag that the instances must have, in lower case. Empty if there is none.
    pub tag: &'q str,
    pub only_passing: bool,
    pub ttl_secs: u32,
    /// See [`Request::origin`].
    pub origin: Option<Origin<'q>>,
}

/// A query for a service, and the limits of its response.
pub struct Request<'a, 'q> {
    pub service: &'a ServiceEntry,
    /// Tag that the instances must have, in lower case.
    pub tag: Option<&'q str>,
    /// Set if the instances nearest to a node come first, whatever their weights. `tag` must be `None` then.
    pub origin: Option<&'q Origin<'q>>,
    pub kind: Kind,
    pub addresses: AddressKind,
    pub only_passing: bool,
    /// Maximum number of records in the answer section.
    pub answers_max: usize,
    /// Maximum size of the message without its OPT record.
    pub bytes_max: usize,
    pub ttl_secs: u32,
    /// Name of the zone in wire form, in the letter case of the query.
    pub zone: &'q [u8],
    /// Position of the zone's name in the message.
    pub zone_at: usize,
    /// Labels between the name of a node and the zone, such as `\x04node\x03dc1`.
    pub node_tail: &'q [u8],
    /// Labels between the digits of an address and the zone, such as `\x04addr\x03dc1`.
    pub address_tail: &'q [u8],
    pub node_meta_txt: bool,
    /// Whether names may be compressed. If not, `context` builds the response.
    pub compress: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    A,
    Aaaa,
    Srv,
    /// Addresses of both families.
    Any,
    /// A type of which no service has records.
    Other,
}

impl Kind {
    pub fn new(qtype: u16) -> Kind {
        match qtype {
            kind::A => Kind::A,
            kind::AAAA => Kind::Aaaa,
            kind::SRV => Kind::Srv,
            kind::ANY => Kind::Any,
            _ => Kind::Other,
        }
    }
}

#[derive(Debug)]
pub enum Outcome<'a> {
    /// The records were appended to the message. `cut`: more instances exist, but they do not fit.
    Written { answers: u16, additional: u16, cut: bool },
    /// `context` must build the response from these instances, in this order. The message is unchanged.
    /// `cut`: more instances exist, but they do not fit. `has_ip`: at least one candidate has an IP address.
    Drawn { instances: Vec<&'a Instance>, cut: bool, has_ip: bool },
    /// The name exists, but it has no record of this kind.
    NoData,
    /// No instance is healthy. `any`: there are unhealthy instances, with the tag if the query has one.
    NoneHealthy { any: bool },
}
