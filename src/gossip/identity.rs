//! Identity of a member in packets. It is small and has a fixed size; the name and tags are in the member's
//! record.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};

use super::wire::Malformed;
use lictor_catalog::fold;

/// Identity of a member: 20 bytes in a packet, or 32 with an IPv6 address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Id {
    /// Hash of the lower-case name, see [`key`].
    pub key: u64,
    pub address: SocketAddr,
    /// Generation of the identity. If two identities have the same key, the one with the larger generation is
    /// valid.
    #[serde(deserialize_with = "generation")]
    pub generation: u64,
}

/// Largest generation. Generations are Unix times in milliseconds and have 47 bits, enough until the year
/// 6429. The next bit marks an IPv6 address.
pub(crate) const GENERATION_MAX: u64 = (1 << 47) - 1;

/// Deserializes a generation, and fails if it is out of range.
pub(crate) fn generation<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let generation = u64::deserialize(from)?;
    match generation {
        ..=GENERATION_MAX => Ok(generation),
        _ => Err(serde::de::Error::custom("generation out of range")),
    }
}

/// Returns the key of a member's name: FNV-1a, then mixed so that every bit is evenly distributed. It must
/// stay the same in all versions.
pub(crate) fn key(name: &str) -> u64 {
    let fnv = fold(name).bytes().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    mix(fnv)
}

/// Distributes the entropy of each bit over all bits.
pub(crate) fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

impl Id {
    pub fn new(key: u64, address: SocketAddr, generation: u64) -> Id {
        // The flow label and scope of an IPv6 address are valid only on one host.
        let address = SocketAddr::new(address.ip(), address.port());
        Id { key, address, generation: generation.min(GENERATION_MAX) }
    }

    /// Returns a hash of the identity. Packets contain it instead of the receiver's identity, because the
    /// receiver knows its own.
    pub fn short(&self) -> u32 {
        mix(self.key ^ mix(self.generation)) as u32
    }

    pub fn put(&self, out: &mut impl BufMut) {
        let six = u64::from(self.address.is_ipv6()) << 47;
        out.put_u64_le(self.key);
        out.put_uint_le(self.generation | six, 6);
        match self.address.ip() {
            IpAddr::V4(ip) => out.put_slice(&ip.octets()),
            IpAddr::V6(ip) => out.put_slice(&ip.octets()),
        }
        out.put_u16_le(self.address.port());
    }

    pub fn get(from: &mut impl Buf) -> Result<Id, Malformed> {
        let key = from.try_get_u64_le()?;
        let bits = from.try_get_uint_le(6)?;
        let ip = if bits > GENERATION_MAX {
            let mut octets = [0; 16];
            from.try_copy_to_slice(&mut octets)?;
            IpAddr::V6(Ipv6Addr::from(octets))
        } else {
            let mut octets = [0; 4];
            from.try_copy_to_slice(&mut octets)?;
            IpAddr::V4(Ipv4Addr::from(octets))
        };
        let address = SocketAddr::new(ip, from.try_get_u16_le()?);
        Ok(Id { key, address, generation: bits & GENERATION_MAX })
    }
}

impl foca::Identity for Id {
    type Addr = u64;

    fn addr(&self) -> u64 {
        self.key
    }

    fn renew(&self) -> Option<Id> {
        let generation = self.generation + 1;
        (generation <= GENERATION_MAX).then_some(Id { generation, ..*self })
    }

    /// Decides between two identities with the same generation by their addresses, so that all members choose
    /// the same one.
    fn win_addr_conflict(&self, other: &Id) -> bool {
        (self.generation, self.address) > (other.generation, other.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_has_20_bytes_with_ipv4() {
        for (address, size) in [("10.0.0.1:8301", 20), ("[fd00::1]:8301", 32)] {
            let id = Id::new(key("Web-1"), address.parse().unwrap(), 1_700_000_000_000);
            let mut bytes = Vec::new();
            id.put(&mut bytes);
            assert_eq!(bytes.len(), size);
            assert_eq!(Id::get(&mut &bytes[..]).unwrap(), id);
            for cut in 0..size {
                assert!(Id::get(&mut &bytes[..cut]).is_err(), "{cut} of {size} bytes");
            }
        }
    }

    #[test]
    fn key_ignores_the_case_of_the_name() {
        assert_eq!(key("Web-1"), key("web-1"));
        assert_ne!(key("web-1"), key("web-2"));
    }
}
