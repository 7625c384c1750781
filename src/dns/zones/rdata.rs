//! Converts record data from a zone file to wire form (RFC 1035 §3.3, RFC 3597). A table describes the fields
//! of each type.

use super::{
    lex::{Position, SyntaxError, Token, syntax_error},
    loc, svcb, text,
};
use crate::protocol::{message::kind::ANY, wire::labels_end};

/// Record data in wire form. Names in them are not compressed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rdata {
    pub wire: Vec<u8>,
    /// Start and end of each name.
    pub names: Vec<(usize, usize)>,
}

/// Format of one field in a type's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    V4,
    V6,
    Name,
    /// An unsigned number with this many bytes.
    Number(usize),
    /// An unsigned number with this many bytes, or one of these names for it.
    Named(usize, &'static [(&'static str, u16)]),
    /// A duration in seconds.
    Span,
    /// A string of at most 255 bytes, preceded by its length.
    Text,
    /// One or more strings of at most 255 bytes, each preceded by its length.
    Texts,
    /// A word of letters and digits, preceded by its length.
    Tag,
    /// A string without its length. It must be the last field.
    Rest,
    Hex,
    Base64,
    Params,
    /// A hardware address with this many bytes: `00-00-5e-00-53-2a`.
    Eui(usize),
    /// All data of a LOC record.
    Location,
}

/// Maximum size of record data, so that they fit into a message with a question and an OPT record.
const BYTES_MAX: usize = 65_000;

struct Type {
    number: u16,
    name: &'static str,
    layout: &'static [Field],
}

use Field::{Base64, Eui, Hex, Location, Name, Named, Number, Params, Rest, Span, Tag, Text, Texts, V4, V6};

const fn row(number: u16, name: &'static str, layout: &'static [Field]) -> Type {
    Type { number, name, layout }
}

const U8: Field = Number(1);
const U16: Field = Number(2);
const U32: Field = Number(4);
/// Algorithm of a key (RFC 4034, appendix A.1, and its successors).
const ALGORITHM: Field = Named(
    1,
    &[
        ("RSAMD5", 1),
        ("DH", 2),
        ("DSA", 3),
        ("RSASHA1", 5),
        ("NSEC3DSA", 6),
        ("NSEC3RSASHA1", 7),
        ("RSASHA256", 8),
        ("RSASHA512", 10),
        ("ECDSAP256SHA256", 13),
        ("ECDSAP384SHA384", 14),
        ("ED25519", 15),
        ("ED448", 16),
    ],
);
const DIGEST: Field = Named(1, &[("SHA-1", 1), ("SHA-256", 2), ("SHA-384", 4)]);
/// Type of a certificate (RFC 4398 §2.1).
const CERTIFICATE: Field = Named(
    2,
    &[
        ("PKIX", 1),
        ("SPKI", 2),
        ("PGP", 3),
        ("IPKIX", 4),
        ("ISPKI", 5),
        ("IPGP", 6),
        ("URI", 253),
        ("OID", 254),
    ],
);

const TYPES: &[Type] = &[
    row(1, "A", &[V4]),
    row(2, "NS", &[Name]),
    row(5, "CNAME", &[Name]),
    row(6, "SOA", &[Name, Name, U32, Span, Span, Span, Span]),
    row(7, "MB", &[Name]),
    row(8, "MG", &[Name]),
    row(9, "MR", &[Name]),
    row(12, "PTR", &[Name]),
    row(13, "HINFO", &[Text, Text]),
    row(14, "MINFO", &[Name, Name]),
    row(15, "MX", &[U16, Name]),
    row(16, "TXT", &[Texts]),
    row(17, "RP", &[Name, Name]),
    row(18, "AFSDB", &[U16, Name]),
    row(19, "X25", &[Text]),
    row(20, "ISDN", &[Texts]),
    row(21, "RT", &[U16, Name]),
    row(25, "KEY", &[U16, U8, ALGORITHM, Base64]),
    row(26, "PX", &[U16, Name, Name]),
    row(27, "GPOS", &[Text, Text, Text]),
    row(28, "AAAA", &[V6]),
    row(29, "LOC", &[Location]),
    row(33, "SRV", &[U16, U16, U16, Name]),
    row(35, "NAPTR", &[U16, U16, Text, Text, Text, Name]),
    row(36, "KX", &[U16, Name]),
    row(37, "CERT", &[CERTIFICATE, U16, ALGORITHM, Base64]),
    row(39, "DNAME", &[Name]),
    row(43, "DS", &[U16, ALGORITHM, DIGEST, Hex]),
    row(44, "SSHFP", &[U8, U8, Hex]),
    row(48, "DNSKEY", &[U16, U8, ALGORITHM, Base64]),
    row(49, "DHCID", &[Base64]),
    row(52, "TLSA", &[U8, U8, U8, Hex]),
    row(53, "SMIMEA", &[U8, U8, U8, Hex]),
    row(59, "CDS", &[U16, ALGORITHM, DIGEST, Hex]),
    row(60, "CDNSKEY", &[U16, U8, ALGORITHM, Base64]),
    row(61, "OPENPGPKEY", &[Base64]),
    row(63, "ZONEMD", &[U32, U8, U8, Hex]),
    row(64, "SVCB", &[U16, Name, Params]),
    row(65, "HTTPS", &[U16, Name, Params]),
    row(99, "SPF", &[Texts]),
    row(108, "EUI48", &[Eui(6)]),
    row(109, "EUI64", &[Eui(8)]),
    row(256, "URI", &[U16, U16, Rest]),
    row(257, "CAA", &[U8, Tag, Rest]),
];

/// Returns the number of a type such as `MX` or `TYPE65280`.
pub fn type_number(name: &str) -> Option<u16> {
    let known = TYPES.iter().find(|known| known.name.eq_ignore_ascii_case(name));
    known.map(|known| known.number).or_else(|| {
        let (head, digits) = name.split_at_checked(4)?;
        let plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        (head.eq_ignore_ascii_case("TYPE") && plain).then(|| digits.parse().ok())?
    })
}

pub fn type_name(kind: u16) -> String {
    match layout(kind) {
        Some(known) => known.name.into(),
        None if kind == ANY => "ANY".into(),
        None => format!("TYPE{kind}"),
    }
}

/// Returns whether records of this type occur only in messages, as OPT and the query types do (RFC 6895
/// §3.1).
pub fn is_meta(kind: u16) -> bool {
    matches!(kind, 0 | 41 | 128..=255)
}

fn layout(kind: u16) -> Option<&'static Type> {
    TYPES.iter().find(|known| known.number == kind)
}

/// Returns the fields of this type's data. `None` if the type is unknown.
pub fn fields(kind: u16) -> Option<&'static [Field]> {
    layout(kind).map(|known| known.layout)
}

/// Parses the tokens after the type. `end` is the position after them.
pub fn read(kind: u16, tokens: &[Token], origin: Option<&[u8]>, end: Position) -> Result<Rdata, SyntaxError> {
    let start = tokens.first().map_or(end, |token| token.at);
    let wire = match (layout(kind), tokens) {
        (_, [mark, data @ ..]) if mark.as_str() == Some("\\#") => read_generic(data, end)?,
        (Some(known), _) => read_fields(known, tokens, origin, end)?,
        (None, _) => {
            let text = format!("the data format of TYPE{kind} is unknown; expected \\# and its bytes");
            return syntax_error(start, text);
        }
    };
    if wire.len() > BYTES_MAX {
        return syntax_error(start, format!("{} bytes of data; expected at most {BYTES_MAX}", wire.len()));
    }
    match names_in(kind, &wire) {
        Some(names) => Ok(Rdata { wire, names }),
        None => syntax_error(start, format!("these bytes are not valid data of type {}", type_name(kind))),
    }
}

/// Parses data of the form `\# 4 0a000001` (RFC 3597 §5).
fn read_generic(tokens: &[Token], end: Position) -> Result<Vec<u8>, SyntaxError> {
    let Some((count, digits)) = tokens.split_first() else {
        return syntax_error(end, "nothing after \\#; expected the number of bytes");
    };
    let (length, mut wire) = (text::number(count, u16::MAX.into())?, Vec::new());
    text::hex(digits, &mut wire)?;
    if wire.len() as u64 != length {
        return syntax_error(count.at, format!("{} bytes follow; expected {length}", wire.len()));
    }
    Ok(wire)
}

fn read_fields(
    known: &Type,
    mut tokens: &[Token],
    origin: Option<&[u8]>,
    end: Position,
) -> Result<Vec<u8>, SyntaxError> {
    let mut wire = Vec::new();
    for field in known.layout {
        let takes_all = matches!(field, Texts | Hex | Base64 | Params | Location);
        let Some(first) = tokens.first() else {
            if *field == Params {
                break;
            }
            return syntax_error(end, format!("{} ends here; expected {}", known.name, field.expected()));
        };
        let taken = if takes_all { tokens } else { &tokens[..1] };
        tokens = &tokens[taken.len()..];
        read_field(*field, first, taken, origin, end, &mut wire)?;
    }
    match tokens.first() {
        Some(more) => more.not(&format!("nothing more in {}", known.name)),
        None => Ok(wire),
    }
}

fn read_field(
    field: Field,
    token: &Token,
    all: &[Token],
    origin: Option<&[u8]>,
    end: Position,
    wire: &mut Vec<u8>,
) -> Result<(), SyntaxError> {
    let not = || token.not(field.expected());
    match field {
        V4 => match token.as_str().and_then(|text| text.parse::<std::net::Ipv4Addr>().ok()) {
            Some(ip) => wire.extend_from_slice(&ip.octets()),
            None => return not(),
        },
        V6 => match token.as_str().and_then(|text| text.parse::<std::net::Ipv6Addr>().ok()) {
            Some(ip) => wire.extend_from_slice(&ip.octets()),
            None => return not(),
        },
        Name => wire.extend_from_slice(&text::name(token, origin)?),
        Number(bytes) => {
            let number = text::number(token, (1 << (8 * bytes)) - 1)?;
            wire.extend_from_slice(&number.to_be_bytes()[8 - bytes..]);
        }
        Named(bytes, names) => {
            match names.iter().find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(token.raw)) {
                Some((_, number)) => wire.extend_from_slice(&number.to_be_bytes()[2 - bytes..]),
                None => return read_field(Number(bytes), token, all, origin, end, wire),
            }
        }
        Eui(bytes) => {
            let pairs: Vec<Token> =
                token.raw.split(|byte| *byte == b'-').map(|raw| Token { raw, ..*token }).collect();
            if pairs.len() != bytes || pairs.iter().any(|pair| pair.raw.len() != 2) {
                return not();
            }
            return text::hex(&pairs, wire);
        }
        Location => return loc::read(all, end, wire),
        Span => wire.extend_from_slice(&text::long_span(token)?.to_be_bytes()),
        Text => text::put_string(token, wire)?,
        Texts => return all.iter().try_for_each(|token| text::put_string(token, wire)),
        Tag => {
            let bytes = text::bytes(token)?;
            if bytes.is_empty() || !bytes.iter().all(u8::is_ascii_alphanumeric) {
                return not();
            }
            text::put_string(token, wire)?;
        }
        Rest => wire.extend_from_slice(&text::bytes(token)?),
        Hex => return text::hex(all, wire),
        Base64 => return text::base64(all, wire),
        Params => return svcb::read(all, wire),
    }
    Ok(())
}

impl Field {
    fn expected(self) -> &'static str {
        match self {
            V4 => "an IPv4 address",
            V6 => "an IPv6 address",
            Name => "a name",
            Number(1) | Named(1, _) => "a number from 0 to 255",
            Number(2) | Named(..) => "a number from 0 to 65535",
            Number(_) => "a number from 0 to 4294967295",
            Span => "seconds",
            Text | Texts | Rest => "a text",
            Tag => "a word of letters and digits",
            Hex => "hexadecimal digits",
            Base64 => "base64",
            Params => "parameters",
            Eui(6) => "six pairs of hexadecimal digits with hyphens between them",
            Eui(_) => "eight pairs of hexadecimal digits with hyphens between them",
            Location => "a latitude, a longitude and an altitude",
        }
    }
}

/// Returns the start and end of each name in the data, or `None` if the data are malformed. Data of unknown
/// types have no names.
pub fn names_in(kind: u16, wire: &[u8]) -> Option<Vec<(usize, usize)>> {
    let Some(known) = layout(kind) else { return Some(vec![]) };
    let (mut at, mut names) = (0, Vec::new());
    for field in known.layout {
        let rest = wire.get(at..)?;
        let counted = |rest: &[u8]| Some(1 + usize::from(*rest.first()?)).filter(|end| *end <= rest.len());
        let length = match field {
            V4 | Span => 4,
            V6 => 16,
            Name => {
                let length = labels_end(rest)?;
                names.push((at, at + length));
                length
            }
            Number(bytes) | Named(bytes, _) | Eui(bytes) => *bytes,
            Text => counted(rest)?,
            Tag => counted(rest).filter(|end| *end > 1)?,
            Texts => {
                let mut end = counted(rest)?;
                while end < rest.len() {
                    end += counted(&rest[end..])?;
                }
                end
            }
            Hex | Base64 => Some(rest.len()).filter(|length| *length > 0)?,
            Rest | Location => rest.len(),
            Params => svcb::is_valid(rest).then_some(rest.len())?,
        };
        at += length;
    }
    (at == wire.len()).then_some(names)
}
