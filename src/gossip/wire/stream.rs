//! Encoding of streams: one request and one reply. They transfer many members at once, and messages that must
//! reach one member.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    Malformed, VERSION,
    item::{Record, are_of_tombstone, byte_string},
};
use crate::identity::Id;
use lictor_catalog::Text;

/// A request over a stream. New variants and fields need a new version, because postcard cannot skip unknown
/// data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Asks for all members that the sender does not know. `me` is the sender itself. `sums`: digests of the
    /// parts of its member table, four bytes each. Empty if the sender wants all members. With one further byte,
    /// the sender needs only the servers of a large pool.
    Sync {
        me: Row,
        join: bool,
        clock: u64,
        #[serde(with = "byte_string")]
        sums: Vec<u8>,
    },
    /// Members that the receiver does not know.
    Push { clock: u64, rows: Vec<Row> },
    /// A ping, sent over a stream because packets may be blocked.
    Ping(#[serde(with = "byte_string")] Vec<u8>),
    /// Response to a query that the receiver sent to all members.
    Answer {
        query: u64,
        from: Text,
        #[serde(with = "byte_string")]
        payload: Vec<u8>,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The sender may not join, for this reason. After a ping for another identity, a server sends its datacenter ID instead.
    Refused(String),
    /// Members that the receiver may not know. `buckets` are the parts of the member table whose digests
    /// differ. `rows` has all members in them, or only some members if `whole` is false.
    Rows {
        clock: u64,
        whole: bool,
        #[serde(with = "byte_string")]
        buckets: Vec<u8>,
        rows: Vec<Row>,
    },
    Done,
    Ack(#[serde(with = "byte_string")] Vec<u8>),
}

/// All that is known about a member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub id: Id,
    pub state: State,
    /// Seconds since the member entered its state. Members that departed long ago are not learned again from
    /// others.
    pub age_secs: u32,
    pub record: Option<Record>,
}

/// State of a member. Of two states in the same generation, the greater one is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum State {
    Alive,
    Leaving,
    Failed,
    Left,
    /// An operator removed the member. It is hidden, and remembered while other members may still know it.
    Pruned,
}

impl Row {
    pub fn is_tombstone(&self) -> bool {
        self.state == State::Pruned
            && self.record.as_ref().is_some_and(|record| are_of_tombstone(&record.tags))
    }

    /// Returns an upper bound of the encoded size.
    pub fn bytes_max(&self) -> usize {
        const FIXED_BYTES: usize = 64;
        let Some(record) = &self.record else { return FIXED_BYTES };
        let tags: usize = record.tags.iter().map(|(name, value)| name.len() + value.len() + 4).sum();
        FIXED_BYTES + record.name.len() + tags
    }
}

impl State {
    pub fn is_present(self) -> bool {
        self <= State::Leaving
    }
}

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    postcard::to_extend(message, &mut bytes).expect("serializing to memory does not fail");
    bytes
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Malformed> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => Ok(postcard::from_bytes_exact(rest)?),
        Some(_) => Err(Malformed::UnknownVersion),
        None => Err(Malformed::Invalid),
    }
}
