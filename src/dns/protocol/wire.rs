//! Parses queries without allocating, and encodes the parts of messages (RFC 1035 §4, RFC 6891).

use std::net::{Ipv4Addr, Ipv6Addr};

use bytes::{Buf, BytesMut};

use super::{
    Ede, HEADER_BYTES, NAME_BYTES_MAX, Opt, Parsed, Query, Rcode,
    message::{Edns, Subnet, class, kind, option},
};
const OPT_BYTES: usize = 11;
/// Parses a packet. Like Consul, it accepts messages that end early.
pub fn parse(packet: &[u8]) -> Parsed<'_> {
    let Some((header, body)) = packet.split_first_chunk::<HEADER_BYTES>() else { return Parsed::Ignored };
    if header[2] & 0x80 != 0 {
        return Parsed::Ignored;
    }
    if header[2] >> 3 & 0xf != 0 {
        return Parsed::NotImplemented;
    }
    let count = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let [questions, answers, authorities, additional] = [4, 6, 8, 10].map(count);
    if questions != 1 || answers > 1 || authorities > 1 || additional > 2 {
        return Parsed::Malformed(None);
    }
    if body.is_empty() {
        return Parsed::NoQuestion;
    }
    let Some(name_bytes) = labels_end(body) else { return Parsed::Malformed(None) };
    let field = |at: usize| body.get(at..at + 2).map(|field| u16::from_be_bytes([field[0], field[1]]));
    let question = &body[..body.len().min(name_bytes + 4)];
    if (question.len() - name_bytes) % 2 == 1 {
        return Parsed::Malformed(None);
    }
    let records = [answers + authorities, additional];
    let Some(edns) = find_opt(packet, HEADER_BYTES + question.len(), records) else {
        return Parsed::Malformed((question.len() == name_bytes + 4).then_some(question));
    };
    Parsed::Query(Query {
        id: u16::from_be_bytes([header[0], header[1]]),
        rd: header[2] & 1 != 0,
        ad: header[3] & 0x20 != 0,
        cd: header[3] & 0x10 != 0,
        question,
        name: &body[..name_bytes],
        qtype: field(name_bytes).unwrap_or(0),
        qclass: field(name_bytes + 2).unwrap_or(class::IN),
        edns,
    })
}

/// Returns the position after an uncompressed name, including its root. `None` if the name is invalid.
pub fn labels_end(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        match *bytes.get(at)? {
            0 => return (at < NAME_BYTES_MAX).then_some(at + 1),
            length @ 1..=63 => at += 1 + usize::from(length),
            _ => return None,
        }
    }
}

/// Returns the OPT record of the additional section, which follows `others` records of other sections. A
/// message may end before a record. It is malformed (`None`) if it ends within one, or if it has two OPT
/// records (RFC 6891 §6.1.1).
fn find_opt(packet: &[u8], mut at: usize, [others, additional]: [u16; 2]) -> Option<Option<Edns>> {
    let mut edns = None;
    for record in 0..others + additional {
        if at >= packet.len() {
            break;
        }
        at = skip_name(packet, at)?;
        let fixed: [u8; 10] = packet.get(at..at + 10)?.try_into().ok()?;
        let end = at + 10 + usize::from(u16::from_be_bytes([fixed[8], fixed[9]]));
        if end > packet.len() {
            return None;
        }
        if record >= others && u16::from_be_bytes([fixed[0], fixed[1]]) == kind::OPT {
            if edns.is_some() {
                return None;
            }
            let (size, version) = (u16::from_be_bytes([fixed[2], fixed[3]]), fixed[5]);
            // The options of other EDNS versions may have a different format.
            let subnet = if version == 0 { find_subnet(&packet[at + 10..end])? } else { None };
            let (dnssec_ok, compact_ok) = (fixed[6] & 0x80 != 0, fixed[6] & 0x40 != 0);
            edns = Some(Edns { size, version, dnssec_ok, compact_ok, subnet });
        }
        at = end;
    }
    Some(edns)
}

/// Returns the first client subnet among the options of an OPT record. `None` if any option is malformed.
fn find_subnet(mut options: &[u8]) -> Option<Option<Subnet>> {
    let mut subnet = None;
    while !options.is_empty() {
        let (&[c0, c1, l0, l1], rest) = options.split_first_chunk()?;
        let (data, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes([l0, l1])))?;
        if u16::from_be_bytes([c0, c1]) == option::SUBNET {
            subnet = subnet.or(Some(Subnet::read(data)?));
        }
        options = rest;
    }
    Some(subnet)
}

pub fn skip_name(packet: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *packet.get(at)? {
            0 => return Some(at + 1),
            length @ 1..=63 => at += 1 + usize::from(length),
            0xc0.. => return packet.get(at + 1).map(|_| at + 2),
            _ => return None,
        }
    }
}

/// Removes the next message from the data of a TCP connection, if it is complete (RFC 1035 §4.2.2).
pub fn next_message(inbox: &mut BytesMut) -> Option<BytesMut> {
    let length = usize::from(u16::from_be_bytes(*inbox.first_chunk()?));
    if inbox.len() < 2 + length {
        return None;
    }
    inbox.advance(2);
    Some(inbox.split_to(length))
}

/// Writes a header whose record counts are 0.
pub fn put_header(out: &mut Vec<u8>, id: u16, flags: [u8; 2]) {
    out.extend_from_slice(&id.to_be_bytes());
    out.extend_from_slice(&flags);
    out.extend_from_slice(&[0; 8]);
}

/// Sets the number of records of a section in the header. The question is section 0.
pub fn put_count(out: &mut [u8], section: usize, count: u16) {
    out[4 + 2 * section..6 + 2 * section].copy_from_slice(&count.to_be_bytes());
}

pub fn put_u16(out: &mut Vec<u8>, number: u16) {
    out.extend_from_slice(&number.to_be_bytes());
}

pub fn put_pointer(out: &mut Vec<u8>, at: usize) {
    put_u16(out, 0xc000 | at as u16);
}

/// Writes the part of a record between its owner and its data: type, class IN, TTL and data length.
pub fn put_head(out: &mut Vec<u8>, kind: u16, ttl_secs: u32, data_bytes: usize) {
    let [k0, k1] = kind.to_be_bytes();
    let [t0, t1, t2, t3] = ttl_secs.to_be_bytes();
    let [l0, l1] = (data_bytes as u16).to_be_bytes();
    out.extend_from_slice(&[k0, k1, 0, 1, t0, t1, t2, t3, l0, l1]);
}

pub fn put_v4(out: &mut Vec<u8>, ttl_secs: u32, address: Ipv4Addr) {
    put_head(out, kind::A, ttl_secs, 4);
    out.extend_from_slice(&address.octets());
}

pub fn put_v6(out: &mut Vec<u8>, ttl_secs: u32, address: Ipv6Addr) {
    put_head(out, kind::AAAA, ttl_secs, 16);
    out.extend_from_slice(&address.octets());
}

/// Writes the OPT record of a response: version 0, the DO bit and subnet of the query, and at most one
/// extended error.
pub fn put_opt(out: &mut Vec<u8>, opt: &Opt, rcode: Rcode, ede: Option<Ede>) {
    out.push(0);
    put_u16(out, kind::OPT);
    put_u16(out, opt.size);
    out.extend_from_slice(&[(rcode as u16 >> 4) as u8, 0, if opt.dnssec_ok { 0x80 } else { 0 }, 0]);
    put_u16(out, (opt.bytes() - OPT_BYTES + ede.map_or(0, |ede| ede.bytes())) as u16);
    if let Some(subnet) = &opt.subnet {
        subnet.put(out);
    }
    if let Some(ede) = ede {
        put_u16(out, option::EDE);
        put_u16(out, 2 + ede.text.len() as u16);
        put_u16(out, ede.code);
        out.extend_from_slice(ede.text.as_bytes());
    }
}

impl Ede {
    /// Returns the size of the extended error in an OPT record.
    pub fn bytes(&self) -> usize {
        6 + self.text.len()
    }
}

impl Opt {
    /// Returns the size of the OPT record without an extended error.
    pub fn bytes(&self) -> usize {
        OPT_BYTES + self.subnet.map_or(0, |subnet| 8 + subnet.octets().len())
    }
}

impl Subnet {
    /// Parses a client subnet (RFC 7871 §6). Missing bytes of the address count as 0, and bits after the
    /// prefix are cleared. The scope of a query is ignored.
    fn read(data: &[u8]) -> Option<Subnet> {
        let (&[f0, f1, prefix, _], address) = data.split_first_chunk()?;
        let family = u16::from_be_bytes([f0, f1]);
        let bits = match family {
            0 => 0,
            1 => 32,
            2 => 128,
            _ => return None,
        };
        if prefix > bits {
            return None;
        }
        let mut octets = [0; 16];
        for (at, (octet, given)) in octets.iter_mut().zip(address).enumerate() {
            let kept = usize::from(prefix).saturating_sub(8 * at).min(8);
            *octet = given & !(0xff_u16 >> kept) as u8;
        }
        Some(Subnet { family, prefix, scope: 0, address: octets })
    }

    /// Returns the bytes of the address that the prefix covers.
    fn octets(&self) -> &[u8] {
        &self.address[..usize::from(self.prefix).div_ceil(8)]
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_u16(out, option::SUBNET);
        put_u16(out, 4 + self.octets().len() as u16);
        put_u16(out, self.family);
        out.extend_from_slice(&[self.prefix, self.scope]);
        out.extend_from_slice(self.octets());
    }
}

/// Converts a text to a name in wire form, without the root. `None` if a label is empty or longer than 63
/// bytes, or if the name is too long.
pub fn name_of(text: &str) -> Option<Vec<u8>> {
    let mut wire = Vec::with_capacity(text.len() + 1);
    put_labels(&mut wire, text).then_some(wire)
}

/// Appends a name without the root to `out`. Returns `false` if the text is not a valid name; the appended
/// bytes are useless then.
pub fn put_labels(out: &mut Vec<u8>, text: &str) -> bool {
    let start = out.len();
    for label in text.strip_suffix('.').unwrap_or(text).split('.') {
        if label.is_empty() || label.len() > 63 {
            return false;
        }
        out.push(label.len() as u8);
        out.extend_from_slice(label.as_bytes());
    }
    out.len() - start < NAME_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_may_end_before_the_query_type() {
        let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
        let query = |body: &[u8]| [&header[..], body].concat();
        assert!(matches!(parse(&header[..11]), Parsed::Ignored));
        assert!(matches!(parse(&header), Parsed::NoQuestion));
        let packet = query(b"\x01a\0");
        let Parsed::Query(cut) = parse(&packet) else { panic!() };
        assert_eq!(
            (cut.qtype, cut.qclass, cut.name, cut.question),
            (0, class::IN, &b"\x01a\0"[..], &b"\x01a\0"[..])
        );
        let packet = query(b"\x01a\0\0\x01\0\x01\0\0\x29\x04\xd0\0\0\0\0\0");
        assert!(matches!(parse(&packet), Parsed::Malformed(Some(_))), "ends within a record");
        for bad in
            [&b"\x01"[..], b"\x40a\0\0\x01\0\x01", b"\xc0\x0c\0\x01\0\x01", b"\x01a\0\0", b"\x01a\0\0\x01\0"]
        {
            assert!(matches!(parse(&query(bad)), Parsed::Malformed(None)));
        }
    }

    #[test]
    fn two_opt_records_are_malformed() {
        let mut packet = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 2];
        packet.extend_from_slice(b"\x01a\0\0\x01\0\x01");
        put_opt(&mut packet, &Opt { size: 1232, dnssec_ok: true, subnet: None }, Rcode::NoError, None);
        let Parsed::Query(query) = parse(&packet) else { panic!() };
        assert_eq!(
            query.edns,
            Some(Edns { size: 1232, version: 0, dnssec_ok: true, compact_ok: false, subnet: None })
        );
        put_opt(&mut packet, &Opt { size: 4096, dnssec_ok: true, subnet: None }, Rcode::NoError, None);
        assert!(matches!(parse(&packet), Parsed::Malformed(Some(_))));
    }

    /// `dig +subnet=0` sends a subnet without an address family.
    #[test]
    fn subnet_is_repeated_without_the_bits_after_its_prefix() {
        let table: [(&[u8], Option<&[u8]>); 9] = [
            (&[0, 0, 0, 0], Some(&[0, 0, 0, 0])),
            (&[0, 0, 1, 0, 9], None),
            (&[0, 1, 0, 0], Some(&[0, 1, 0, 0])),
            (&[0, 1, 9, 32, 10, 255], Some(&[0, 1, 9, 0, 10, 128])),
            (&[0, 1, 32, 0, 10], Some(&[0, 1, 32, 0, 10, 0, 0, 0])),
            (&[0, 1, 8, 0, 10, 1, 2, 3, 4, 5], Some(&[0, 1, 8, 0, 10])),
            (&[0, 1, 8, 255, 10], Some(&[0, 1, 8, 0, 10])),
            (&[0, 2, 129, 0], None),
            (&[0, 3, 0, 0], None),
        ];
        for (sent, expected) in table {
            let options = [&[0, 10, 0, 0, 0, 8, 0, sent.len() as u8], sent].concat();
            let subnet = find_subnet(&options).map(|subnet| {
                let mut out = Vec::new();
                subnet.expect("there is one").put(&mut out);
                out[4..].to_vec()
            });
            assert_eq!(subnet.as_deref(), expected, "{sent:?}");
            assert_eq!(find_subnet(&options[..options.len() - 1]), None);
        }
    }

    #[test]
    fn names_and_labels_have_a_maximum_length() {
        assert_eq!(name_of("a.bc."), Some(b"\x01a\x02bc".to_vec()));
        assert!(name_of("").is_none() && name_of("a..b").is_none() && name_of(&"a".repeat(64)).is_none());
        assert!(name_of(&["a"; 126].join(".")).is_some() && name_of(&["a"; 128].join(".")).is_none());
    }
}
