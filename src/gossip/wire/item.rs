//! Information that is sent to all members along with other packets.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Malformed;
use crate::{
    identity::{Id, generation},
    member::Tags,
};
use lictor_catalog::Text;

/// The tag in which the [proof](crate::proof) of a record is sent.
pub(crate) const PROOF_TAG: &str = "lictor_proof";

/// The tag with which a member sets for how long others remember it after its departure.
pub(crate) const RETENTION_TAG: &str = "rc_tm";

/// Maximum size of the proof of a member, with the name of its tag. With it, a record still fits into a packet.
const PROOF_BYTES_MAX: usize = 360;

/// Information for all members, encoded with postcard: one byte for the variant, then the fields. New
/// variants are added at the end; older members count and ignore them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Item {
    Record {
        id: Id,
        record: Record,
    },
    Vote(Vote),
    /// A member announces that it leaves.
    Leave {
        key: u64,
        #[serde(deserialize_with = "generation")]
        generation: u64,
    },
    /// An operator ran `force-leave`. With `prune`, the member is also removed from the list.
    Force {
        key: u64,
        #[serde(deserialize_with = "generation")]
        generation: u64,
        prune: bool,
    },
    Event {
        time: u64,
        name: Text,
        #[serde(with = "byte_string")]
        payload: Vec<u8>,
    },
    Query {
        time: u64,
        id: u64,
        origin: Id,
        name: Text,
        #[serde(with = "byte_string")]
        payload: Vec<u8>,
    },
}

/// Name and tags of a member. They are not part of its identity, because they are large and rarely change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Version of this record. It increases with every change, and from one run of the agent to the next.
    pub version: u64,
    pub name: Text,
    #[serde(deserialize_with = "super::tags::deserialize")]
    pub tags: Arc<Tags>,
}

/// A member reports that it cannot reach another one.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub target: u64,
    #[serde(deserialize_with = "generation")]
    pub generation: u64,
    pub incarnation: u16,
    pub from: u64,
    /// Whether the target's host refused a connection. Then the agent has stopped, and the network works.
    pub refused: bool,
}

/// Maximum size of a member's tags, the same as in Consul.
pub(crate) const TAG_BYTES_MAX: usize = 512;
pub(crate) const NAME_BYTES_MAX: usize = 256;
/// Maximum size of an item. Every packet without membership updates can carry it.
pub(crate) const ITEM_BYTES_MAX: usize = 1200;
/// First byte of an encoded [`Item::Record`].
const RECORD_VARIANT: u8 = 0;

impl Item {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("serializing to memory does not fail")
    }

    pub fn decode(bytes: &[u8]) -> Result<Item, Malformed> {
        let (item, rest) = postcard::take_from_bytes::<Item>(bytes)?;
        let fits = match &item {
            Item::Record { record, .. } => record.fits(),
            _ => true,
        };
        if fits && rest.is_empty() { Ok(item) } else { Err(Malformed::Invalid) }
    }

    /// Returns the member and the version of an encoded [`Item::Record`], without decoding its name and tags.
    pub fn record_version(bytes: &[u8]) -> Option<(Id, u64)> {
        let fields = bytes.strip_prefix(&[RECORD_VARIANT])?;
        Some(postcard::take_from_bytes(fields).ok()?.0)
    }
}

/// Returns whether these are the tags of a tombstone. Every other record names its datacenter.
pub(crate) fn are_of_tombstone(tags: &Tags) -> bool {
    tags.keys().all(|name| **name == *RETENTION_TAG)
}

impl Record {
    /// Drops the proof and all tags, except the one that says when the member is forgotten.
    pub fn into_tombstone(self) -> Record {
        let kept = self.tags.get_key_value(RETENTION_TAG).map(|(name, value)| (name.clone(), value.clone()));
        Record { tags: Arc::new(kept.into_iter().collect()), ..self }
    }

    pub fn fits(&self) -> bool {
        let tags: usize = self.tags.iter().map(|(name, value)| name.len() + value.len() + 2).sum();
        let proof = self.tags.get(PROOF_TAG).map_or(0, |value| PROOF_TAG.len() + value.len() + 2);
        (1..=NAME_BYTES_MAX).contains(&self.name.len())
            && tags - proof <= TAG_BYTES_MAX
            && proof <= PROOF_BYTES_MAX
    }
}

/// Serializes bytes as a byte string instead of a list of numbers.
pub(crate) mod byte_string {
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(bytes)
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<u8>, D::Error> {
        <&[u8]>::deserialize(from).map(<[u8]>::to_vec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(tag: usize) -> Item {
        let tags = Arc::new([("big".into(), "x".repeat(tag).as_str().into())].into());
        let id = Id::new(1, ([10, 0, 0, 1], 8301).into(), 7);
        Item::Record { id, record: Record { version: 1, name: "web-1".into(), tags } }
    }

    #[test]
    fn version_is_read_only_from_records() {
        let id = Id::new(1, ([10, 0, 0, 1], 8301).into(), 7);
        assert_eq!(Item::record_version(&record(3).encode()), Some((id, 1)));
        let query = Item::Query { time: 1, id: 0, origin: id, name: "keys".into(), payload: vec![0; 40] };
        assert_eq!(Item::record_version(&query.encode()), None);
    }

    #[test]
    fn damaged_or_too_large_items_are_rejected() {
        let fits = record(TAG_BYTES_MAX - 5);
        let bytes = fits.encode();
        assert!(bytes.len() <= ITEM_BYTES_MAX);
        assert_eq!(Item::decode(&bytes), Ok(fits));
        assert_eq!(Item::decode(&record(TAG_BYTES_MAX - 4).encode()), Err(Malformed::Invalid));
        for cut in 0..bytes.len() {
            assert_eq!(Item::decode(&bytes[..cut]), Err(Malformed::Invalid));
        }
        assert_eq!(Item::decode(&[&bytes[..], &[0]].concat()), Err(Malformed::Invalid));
        assert_eq!(Item::decode(&[99, 1, 2]), Err(Malformed::Invalid), "the variant is unknown");
    }
}
