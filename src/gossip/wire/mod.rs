//! Encoding of the messages between members: packets, the items in them, and requests over streams.
//! Encryption is in [`super::seal`].

pub(crate) mod item;
pub(crate) mod packet;
pub(crate) mod stream;
pub(crate) mod swim;
mod tags;

use std::fmt;

/// Version of packets and requests. Other versions are rejected.
pub(crate) const VERSION: u8 = 1;

/// Maximum size of a packet before encryption. This leaves 48 bytes for encryption if the packet may have
/// 1,400 bytes.
pub(crate) const PACKET_MAX: usize = 1352;
/// Size up to which a packet is filled before encryption. With encryption, UDP and IPv6 it then fits an MTU of 1,280, as in many
/// tunnels. Only a single larger item exceeds it.
pub(crate) const PACKET_FILL_MAX: usize = 1184;

/// Error returned if a message cannot be decoded. The message is counted and dropped.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Malformed {
    Invalid,
    /// The message has an unknown version, or a type that this version does not know.
    UnknownVersion,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Malformed::Invalid => "malformed",
            Malformed::UnknownVersion => "of an unknown protocol version",
        })
    }
}

impl std::error::Error for Malformed {}

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Malformed {
        Malformed::Invalid
    }
}

impl<Pop, Finalize> From<postcard::DeserializerError<Pop, Finalize>> for Malformed {
    fn from(_: postcard::DeserializerError<Pop, Finalize>) -> Malformed {
        Malformed::Invalid
    }
}
