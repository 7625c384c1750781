//! Data types of DNS messages (RFC 1035 §4, RFC 6891): queries, EDNS options, response codes and extended
//! errors.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub const HEADER_BYTES: usize = 12;
/// Position of the question. It is the same in a query and its response, so that names in the response can
/// point at it.
pub const QUESTION_AT: usize = HEADER_BYTES;
/// Maximum size of a UDP response to a client without EDNS.
pub const PLAIN_UDP_BYTES: usize = 512;
/// Compression pointers can only refer to positions below this one (RFC 1035 §4.1.4).
pub const POINTER_END: usize = 0x4000;
/// Size of a record without its data, if its owner is a compression pointer: owner, type, class, TTL and data
/// length.
pub const HEAD_BYTES: usize = 12;
/// Maximum size of a name in wire form, including the root (RFC 1035 §2.3.4).
pub const NAME_BYTES_MAX: usize = 255;

pub const QR: u8 = 0x80;
pub const AA: u8 = 0x04;
pub const TC: u8 = 0x02;
pub const RD: u8 = 0x01;
pub const RA: u8 = 0x80;
pub const AD: u8 = 0x20;
pub const CD: u8 = 0x10;

pub mod kind {
    pub const A: u16 = 1;
    pub const NS: u16 = 2;
    pub const CNAME: u16 = 5;
    pub const SOA: u16 = 6;
    pub const PTR: u16 = 12;
    pub const MX: u16 = 15;
    pub const TXT: u16 = 16;
    pub const AAAA: u16 = 28;
    pub const SRV: u16 = 33;
    pub const OPT: u16 = 41;
    pub const DS: u16 = 43;
    pub const RRSIG: u16 = 46;
    pub const NSEC: u16 = 47;
    pub const DNSKEY: u16 = 48;
    pub const IXFR: u16 = 251;
    pub const AXFR: u16 = 252;
    pub const ANY: u16 = 255;
    /// Zone transfers. Only the selected zone of the catalog supports them.
    pub const TRANSFERS: [u16; 2] = [IXFR, AXFR];
    /// OPT, TKEY, TSIG, IXFR and AXFR concern one connection between two hosts and are never forwarded.
    pub const NEVER_FORWARDED: [u16; 5] = [OPT, 249, 250, IXFR, AXFR];
}

pub mod class {
    pub const IN: u16 = 1;
    pub const ANY: u16 = 255;
}

pub mod option {
    pub const SUBNET: u16 = 8;
    pub const PADDING: u16 = 12;
    pub const EDE: u16 = 15;
}

/// Response codes (RFC 6895 §2.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rcode {
    NoError = 0,
    FormErr = 1,
    ServFail = 2,
    NxDomain = 3,
    NotImp = 4,
    Refused = 5,
    /// The target of a DNAME record is longer than a name may be (RFC 6672 §2.2).
    YxDomain = 6,
    /// The TSIG signature of the query is not accepted (RFC 8945 §5.2).
    NotAuth = 9,
    BadVers = 16,
}

/// Extended DNS error (RFC 8914): a code, and a text for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ede {
    pub code: u16,
    pub text: &'static str,
}

/// Serialization of an extended error as its code only, because another agent cannot return a `&'static str`.
pub mod ede_by_code {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::protocol::Ede;

    pub fn serialize<S: Serializer>(ede: &Option<Ede>, to: S) -> Result<S::Ok, S::Error> {
        ede.map(|ede| ede.code).serialize(to)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Ede>, D::Error> {
        Ok(Option::deserialize(from)?.map(|code| Ede { code, text: "" }))
    }
}

/// A parsed query. Its name is not compressed, because nothing precedes it that it could point at.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    pub id: u16,
    pub rd: bool,
    pub ad: bool,
    pub cd: bool,
    /// Name, type and class as received. Type and class are missing if the message ends before them.
    pub question: &'a [u8],
    /// Name in wire form, including the root.
    pub name: &'a [u8],
    pub qtype: u16,
    pub qclass: u16,
    pub edns: Option<Edns>,
}

impl Query<'_> {
    /// Returns whether the response may be different if the zone is signed.
    #[inline]
    pub fn concerns_keys(&self) -> bool {
        self.edns.is_some_and(|edns| edns.dnssec_ok) || self.qtype == kind::DNSKEY
    }

    /// Whether the question has a name, a type and a class.
    pub fn is_whole(&self) -> bool {
        self.question.len() == self.name.len() + 4
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Edns {
    /// Maximum size of a UDP response that the client accepts.
    pub size: u16,
    pub version: u8,
    pub dnssec_ok: bool,
    /// The flag CO: the client accepts NXDOMAIN with a compact denial (RFC 9824 §5.1).
    pub compact_ok: bool,
    pub subnet: Option<Subnet>,
}

/// Client subnet (RFC 7871): the first bits of the address for which a client asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subnet {
    /// Address family: 1 is IPv4, 2 is IPv6, 0 is none.
    pub family: u16,
    pub prefix: u8,
    /// Number of leading address bits for which the response is valid. 0 means that it is valid for all
    /// clients.
    pub scope: u8,
    /// The address. Bits after the prefix are zero, and an IPv4 address takes the first four bytes.
    pub address: [u8; 16],
}

/// OPT record of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opt {
    /// Maximum size of a UDP message that this agent sends.
    pub size: u16,
    /// The DO bit of the query (RFC 3225 §3).
    pub dnssec_ok: bool,
    /// Client subnet of the query, which the response repeats.
    pub subnet: Option<Subnet>,
}

/// Result of parsing a packet.
#[derive(Clone, Copy, Debug)]
pub enum Parsed<'a> {
    /// A response, or no complete header. Such packets get no response.
    Ignored,
    /// The opcode is not QUERY.
    NotImplemented,
    /// The message ends after the header, although it should have a question.
    NoQuestion,
    /// The message is malformed. Contains the question if it could be parsed.
    Malformed(Option<&'a [u8]>),
    Query(Query<'a>),
}

impl Subnet {
    /// Returns the address, unless the subnet covers all addresses or has no family.
    pub fn ip(&self) -> Option<IpAddr> {
        let v4 = || *self.address.first_chunk::<4>().expect("an address has sixteen octets");
        match self.family {
            _ if self.prefix == 0 => None,
            1 => Some(IpAddr::from(v4())),
            2 => Some(IpAddr::from(self.address).to_canonical()),
            _ => None,
        }
    }
}
