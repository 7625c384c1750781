//! Encoding of a packet of at most [`PACKET_MAX`] bytes.
//!
//! ```text
//! version 1 · type and flags 1 · receiver 4 (hash of its identity) · [coordinate 22] · [incarnation 2]
//!     · [length 2 · items: (length 2 · item)*] · body
//! ```
//! Numbers are sizes in bytes. The body of a packet of type `Swim` is foca's message without the receiver's
//! identity. Flags show which optional parts exist, so that missing parts need no space.

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member};

use super::{Malformed, PACKET_MAX, VERSION, swim::Swim};
use crate::identity::{GENERATION_MAX, Id};
use lictor_catalog::Coordinate;

const KIND: u8 = 0b0000_0111;
const COORDINATE: u8 = 0b0001_0000;
const SUSPECT: u8 = 0b0010_0000;
const BROADCASTS: u8 = 0b0100_0000;
const UPDATES: u8 = 0b1000_0000;
const SPARE: u8 = 0b0000_1000;

/// Receiver of a packet that any member may process.
const ANY_MEMBER: u32 = 0;

/// A decoded packet.
#[derive(Debug, Default)]
pub(crate) struct Packet {
    pub to: u32,
    pub coordinate: Option<Coordinate>,
    /// Incarnation in which the sender suspects the receiver, if it does.
    pub suspect: Option<u16>,
    pub broadcasts: Vec<Vec<u8>>,
    pub body: Body,
}

#[derive(Debug)]
pub(crate) enum Body {
    Swim {
        header: Header<Id>,
        updates: Vec<Member<Id>>,
    },
    /// A packet that contains only queued items.
    Broadcasts {
        from: Id,
    },
    /// The sender probed a member on request, and got no response.
    Nack {
        from: Id,
        number: u8,
    },
    /// The sender considers the member with this key failed, up to this generation.
    Down {
        from: Id,
        key: u64,
        generation: u64,
    },
    /// Digest of the sender's member table.
    Digest {
        from: Id,
        digest: u64,
    },
    /// Another agent, `other`, has the receiver's name and a different address. If `other` is the sender,
    /// `first_generation` is the time at which it started.
    Conflict {
        other: Id,
        first_generation: Option<u64>,
    },
}

impl Default for Body {
    fn default() -> Body {
        Body::Digest { from: Id::new(0, ([0, 0, 0, 0], 0).into(), 0), digest: 0 }
    }
}

impl Packet {
    pub fn to_any(body: Body) -> Packet {
        Packet { to: ANY_MEMBER, body, ..Packet::default() }
    }

    pub fn new(id: &Id, body: Body) -> Packet {
        Packet { to: id.short(), body, ..Packet::default() }
    }

    /// Returns whether the packet is addressed to this identity.
    pub fn is_for(&self, me: &Id) -> bool {
        self.to == me.short() || (self.to == ANY_MEMBER && !matches!(self.body, Body::Swim { .. }))
    }

    pub fn sender(&self) -> Id {
        match &self.body {
            Body::Swim { header, .. } => header.src,
            Body::Broadcasts { from }
            | Body::Nack { from, .. }
            | Body::Down { from, .. }
            | Body::Digest { from, .. } => *from,
            Body::Conflict { other, .. } => *other,
        }
    }

    /// Decodes a packet. `me` is the receiver's identity, which foca needs and the packet does not contain.
    /// Trailing bytes are an error.
    pub fn decode(mut from: &[u8], me: &Id) -> Result<Packet, Malformed> {
        if from.len() > PACKET_MAX {
            return Err(Malformed::Invalid);
        }
        if from.try_get_u8()? != VERSION {
            return Err(Malformed::UnknownVersion);
        }
        let flags = from.try_get_u8()?;
        if flags & SPARE != 0 {
            return Err(Malformed::UnknownVersion);
        }
        let to = from.try_get_u32_le()?;
        let coordinate = if flags & COORDINATE != 0 { Some(get_coordinate(&mut from)?) } else { None };
        let suspect = if flags & SUSPECT != 0 { Some(from.try_get_u16_le()?) } else { None };
        let mut broadcasts = Vec::new();
        if flags & BROADCASTS != 0 {
            let length = usize::from(from.try_get_u16_le()?);
            let (mut items, rest) = from.split_at_checked(length).ok_or(Malformed::Invalid)?;
            while !items.is_empty() {
                let length = usize::from(items.try_get_u16_le()?);
                let (item, others) = items.split_at_checked(length).ok_or(Malformed::Invalid)?;
                broadcasts.push(item.to_vec());
                items = others;
            }
            from = rest;
        }
        let body = Self::body(flags, &mut from, me)?;
        if !from.is_empty() {
            return Err(Malformed::Invalid);
        }
        Ok(Packet { to, coordinate, suspect, broadcasts, body })
    }

    fn body(flags: u8, from: &mut &[u8], me: &Id) -> Result<Body, Malformed> {
        Ok(match flags & KIND {
            0 => {
                let mut whole = Vec::with_capacity(from.len() + 32);
                me.put(&mut whole);
                whole.extend_from_slice(from);
                let mut rest = &whole[..];
                let header = Swim.decode_header(&mut rest)?;
                let mut updates = Vec::new();
                if flags & UPDATES != 0 {
                    for _ in 0..rest.try_get_u16()? {
                        updates.push(Swim.decode_member(&mut rest)?);
                    }
                }
                *from = &from[from.len() - rest.len()..];
                Body::Swim { header, updates }
            }
            1 => Body::Broadcasts { from: Id::get(from)? },
            2 => Body::Nack { from: Id::get(from)?, number: from.try_get_u8()? },
            3 => Body::Down {
                from: Id::get(from)?,
                key: from.try_get_u64_le()?,
                generation: from
                    .try_get_u64_le()
                    .map(|generation| (generation <= GENERATION_MAX).then_some(generation))?
                    .ok_or(Malformed::Invalid)?,
            },
            4 => Body::Digest { from: Id::get(from)?, digest: from.try_get_u64_le()? },
            5 => Body::Conflict {
                other: Id::get(from)?,
                first_generation: Some(from.try_get_u64_le()?)
                    .filter(|first_generation| *first_generation != 0),
            },
            _ => return Err(Malformed::UnknownVersion),
        })
    }

    /// Encodes the packet.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        let kind = match &self.body {
            Body::Swim { header, updates } => {
                return wrap(self, &swim_bytes(header, updates));
            }
            Body::Broadcasts { from } => {
                from.put(&mut body);
                1
            }
            Body::Nack { from, number } => {
                from.put(&mut body);
                body.put_u8(*number);
                2
            }
            Body::Down { from, key, generation } => {
                from.put(&mut body);
                body.put_u64_le(*key);
                body.put_u64_le(*generation);
                3
            }
            Body::Digest { from, digest } => {
                from.put(&mut body);
                body.put_u64_le(*digest);
                4
            }
            Body::Conflict { other, first_generation } => {
                other.put(&mut body);
                body.put_u64_le(first_generation.unwrap_or(0));
                5
            }
        };
        self.assemble(kind, &body)
    }

    fn assemble(&self, kind: u8, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + body.len());
        let flag = |on: bool, bit: u8| if on { bit } else { 0 };
        out.put_u8(VERSION);
        out.put_u8(
            kind | flag(self.coordinate.is_some(), COORDINATE)
                | flag(self.suspect.is_some(), SUSPECT)
                | flag(!self.broadcasts.is_empty(), BROADCASTS),
        );
        out.put_u32_le(self.to);
        if let Some(coordinate) = &self.coordinate {
            put_coordinate(&mut out, coordinate);
        }
        if let Some(incarnation) = self.suspect {
            out.put_u16_le(incarnation);
        }
        if !self.broadcasts.is_empty() {
            out.put_u16_le(self.broadcasts.iter().map(|item| item.len() + 2).sum::<usize>() as u16);
            for item in &self.broadcasts {
                out.put_u16_le(item.len() as u16);
                out.put_slice(item);
            }
        }
        out.put_slice(body);
        out
    }
}

/// Encodes a packet with a message of foca. The receiver's identity and an empty list of updates are omitted.
pub(crate) fn wrap(packet: &Packet, swim: &[u8]) -> Vec<u8> {
    let mut rest = swim;
    let known = Swim.decode_header(&mut rest);
    let to = if known.is_ok() && receiver_is_ipv6(swim) { 32 } else { 20 };
    let head = &swim[to.min(swim.len())..swim.len() - rest.len()];
    match rest {
        [] | [0, 0] => packet.assemble(0, head),
        _ => packet.assemble(UPDATES, &swim[to..]),
    }
}

/// Encodes a message in the form that foca expects.
pub(crate) fn swim_bytes(header: &Header<Id>, updates: &[Member<Id>]) -> Vec<u8> {
    let mut out = Vec::with_capacity(64 + updates.len() * 24);
    Swim.encode_header(header, &mut out).expect("encoding a header does not fail");
    if !updates.is_empty() {
        out.put_u16(updates.len() as u16);
        for update in updates {
            Swim.encode_member(update, &mut out).expect("a growing buffer always has room");
        }
    }
    out
}

fn receiver_is_ipv6(swim: &[u8]) -> bool {
    swim.get(13).is_some_and(|byte| byte & 0x80 != 0)
}

/// Encodes the numbers as the upper 16 bits of 32-bit floats. The error of 0.4 % is smaller than that of the
/// measurement.
fn put_coordinate(out: &mut Vec<u8>, coordinate: &Coordinate) {
    let mut put = |value: f64| out.put_u16_le(((value as f32).to_bits().saturating_add(0x8000) >> 16) as u16);
    (0..Coordinate::DIMENSIONS).for_each(|at| put(coordinate.vec.get(at).copied().unwrap_or(0.0)));
    [coordinate.height, coordinate.error, coordinate.adjustment].into_iter().for_each(put);
}

fn get_coordinate(from: &mut &[u8]) -> Result<Coordinate, Malformed> {
    let mut parts = [0.0; Coordinate::DIMENSIONS + 3];
    for part in &mut parts {
        *part = f64::from(f32::from_bits(u32::from(from.try_get_u16_le()?) << 16));
    }
    let [.., height, error, adjustment] = parts;
    Ok(Coordinate { vec: parts[..Coordinate::DIMENSIONS].into(), error, adjustment, height })
}
