//! Encodes what Raft stores on disk: log entries, votes, log IDs and the headers of snapshots.
//! docs/reference/formats.md describes the formats.
//!
//! Each value is in an enum that names its version. Records change only by new fields with default values.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{
    CommittedLeaderId, Entry, EntryPayload, LogId, Membership, SnapshotMeta, StoredMembership, Vote,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use crate::{
    Types,
    peer::{Peer, ServerId, VersionedPeer},
};
use lictor_catalog::{COMMAND_VERSION, Command, Text, msgpack};

/// Version of a stored value.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Stored<T> {
    V1(T),
}

/// Reason why stored bytes cannot be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("its checksum does not match")]
    Checksum,
    #[error("it cannot be decoded: {0}")]
    Decode(String),
}

/// A log entry. `C` is the type of its commands: owned when decoding, borrowed when encoding.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct StoredEntry<C> {
    at: StoredLogId,
    payload: Payload<C>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Payload<C> {
    Blank,
    Commands(C),
    Membership(StoredVoters),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredLogId {
    pub term: u64,
    pub leader: ServerId,
    pub index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredVote {
    pub term: u64,
    pub candidate: ServerId,
    pub committed: bool,
}

/// The Raft configuration. During a change it has two sets of voters. The addresses include servers without a
/// vote.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct StoredVoters {
    voters: Vec<BTreeSet<ServerId>>,
    addresses: BTreeMap<ServerId, String>,
    /// Names of the servers in `addresses`. Entries of versions 1 and 2 have none.
    #[serde(default)]
    names: BTreeMap<ServerId, StoredName>,
    /// The newest command version of each server, if it is known. Earlier versions of lictor ignore this field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    command_versions: BTreeMap<ServerId, u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct StoredName {
    node_id: Uuid,
    name: Text,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct StoredHead {
    id: String,
    last: Option<StoredLogId>,
    voters: StoredVoters,
    voters_at: Option<StoredLogId>,
}

const CHECKSUM_BYTES: usize = 4;
/// The byte with which MessagePack starts a map with one key, such as `{"V4": …}`.
const ONE_KEY: u8 = 0x81;

/// Encodes an entry. Its checksum includes the index, so that an entry at the wrong position is detected.
///
/// Its version is the highest [`Command::version`] of its commands, so that an earlier lictor rejects entries with
/// commands that it does not know. Raft configurations with names have version 3.
pub fn entry_bytes(entry: &Entry<Types>) -> Result<Vec<u8>, FormatError> {
    let payload = match &entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(commands) => Payload::Commands(commands),
        EntryPayload::Membership(membership) => {
            Payload::Membership(StoredVoters::from_membership(membership))
        }
    };
    let entry_version = match &payload {
        Payload::Blank => 1,
        Payload::Commands(commands) => commands.iter().map(Command::version).max().unwrap_or(1),
        Payload::Membership(_) => 3,
    };
    let stored = StoredEntry { at: StoredLogId::from_log_id(entry.log_id), payload };
    let mut bytes = vec![ONE_KEY];
    msgpack::append(&mut bytes, &format!("V{entry_version}")).map_err(FormatError::Decode)?;
    msgpack::append(&mut bytes, &stored).map_err(FormatError::Decode)?;
    let sum = checksum(entry.log_id.index, &bytes);
    bytes.extend_from_slice(&sum.to_le_bytes());
    Ok(bytes)
}

/// Decodes the entry with this index.
pub fn entry(index: u64, bytes: &[u8]) -> Result<Entry<Types>, FormatError> {
    let [ONE_KEY, bytes @ ..] = verify_checksum(index, bytes)? else {
        return Err(FormatError::Decode("it has no version".into()));
    };
    let version: &str = msgpack::decode(bytes).map_err(FormatError::Decode)?;
    if !matches!(version.strip_prefix('V').map(str::parse), Some(Ok(1..=COMMAND_VERSION))) {
        return Err(FormatError::Decode(format!(
            "its format version is {version}, but this lictor reads only versions up to V{COMMAND_VERSION}"
        )));
    }
    let bytes = bytes.get(msgpack::bytes_of(&version)..).unwrap_or_default();
    let stored: StoredEntry<Vec<Command>> = msgpack::decode(bytes).map_err(FormatError::Decode)?;
    if stored.at.index != index {
        return Err(FormatError::Decode(format!("it contains entry {}", stored.at.index)));
    }
    let payload = match stored.payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Commands(commands) => EntryPayload::Normal(commands),
        Payload::Membership(voters) => EntryPayload::Membership(voters.into_membership()?),
    };
    Ok(Entry { log_id: stored.at.into_log_id(), payload })
}

/// Verifies the checksum of an encoded entry, and returns the bytes without it.
pub fn verify_checksum(index: u64, bytes: &[u8]) -> Result<&[u8], FormatError> {
    let (body, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(FormatError::Checksum)?;
    if checksum(index, body) == u32::from_le_bytes(*sum) { Ok(body) } else { Err(FormatError::Checksum) }
}

pub fn vote_bytes(vote: &Vote<u64>) -> Result<Vec<u8>, FormatError> {
    let (term, candidate) = (vote.leader_id.term, vote.leader_id.node_id);
    write(&StoredVote { term, candidate, committed: vote.committed })
}

pub fn vote(bytes: &[u8]) -> Result<Vote<u64>, FormatError> {
    let StoredVote { term, candidate, committed } = read(bytes)?;
    Ok(if committed { Vote::new_committed(term, candidate) } else { Vote::new(term, candidate) })
}

pub fn log_id_bytes(log_id: LogId<u64>) -> Result<Vec<u8>, FormatError> {
    write(&StoredLogId::from_log_id(log_id))
}

pub fn log_id(bytes: &[u8]) -> Result<LogId<u64>, FormatError> {
    read(bytes).map(StoredLogId::into_log_id)
}

pub fn head_bytes(meta: &SnapshotMeta<ServerId, VersionedPeer>) -> Result<Vec<u8>, FormatError> {
    write(&StoredHead {
        id: meta.snapshot_id.clone(),
        last: meta.last_log_id.map(StoredLogId::from_log_id),
        voters: StoredVoters::from_membership(meta.last_membership.membership()),
        voters_at: meta.last_membership.log_id().map(StoredLogId::from_log_id),
    })
}

pub fn head(bytes: &[u8]) -> Result<SnapshotMeta<ServerId, VersionedPeer>, FormatError> {
    let StoredHead { id, last, voters, voters_at } = read(bytes)?;
    let voters_at = voters_at.map(StoredLogId::into_log_id);
    Ok(SnapshotMeta {
        last_log_id: last.map(StoredLogId::into_log_id),
        last_membership: StoredMembership::new(voters_at, voters.into_membership()?),
        snapshot_id: id,
    })
}

pub(crate) fn checksum(index: u64, body: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&index.to_le_bytes());
    sum.update(body);
    sum.finalize()
}

pub(crate) fn write<T: Serialize>(value: &T) -> Result<Vec<u8>, FormatError> {
    msgpack::encode(&Stored::V1(value)).map_err(FormatError::Decode)
}

pub(crate) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormatError> {
    let Stored::V1(value) = msgpack::decode(bytes).map_err(FormatError::Decode)?;
    Ok(value)
}

impl StoredLogId {
    pub fn from_log_id(log_id: LogId<u64>) -> Self {
        let CommittedLeaderId { term, node_id: leader } = log_id.leader_id;
        StoredLogId { term, leader, index: log_id.index }
    }

    pub fn into_log_id(self) -> LogId<u64> {
        LogId::new(CommittedLeaderId::new(self.term, self.leader), self.index)
    }
}

impl StoredVoters {
    fn from_membership(membership: &Membership<ServerId, VersionedPeer>) -> Self {
        let addresses =
            membership.nodes().map(|(id, stored)| (*id, stored.peer.address.to_string())).collect();
        let name = |peer: &Peer| StoredName { node_id: peer.node_id, name: peer.name.clone() };
        let names = membership.nodes().map(|(id, stored)| (*id, name(&stored.peer))).collect();
        let command_versions =
            membership.nodes().filter_map(|(id, stored)| Some((*id, stored.command_version?))).collect();
        StoredVoters { voters: membership.get_joint_config().clone(), addresses, names, command_versions }
    }

    fn into_membership(mut self) -> Result<Membership<ServerId, VersionedPeer>, FormatError> {
        let mut peers = BTreeMap::new();
        for (id, address) in self.addresses {
            let StoredName { node_id, name } = self.names.remove(&id).unwrap_or_default();
            let address = address
                .parse()
                .map_err(|_| FormatError::Decode(format!("{address:?} is not the address of a server")))?;
            let command_version = self.command_versions.remove(&id);
            peers.insert(id, VersionedPeer { peer: Peer { node_id, name, address }, command_version });
        }
        Ok(Membership::new(self.voters, peers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{Catalog, Node, RecordKey, Register};

    fn entries() -> Vec<Entry<Types>> {
        let at = |index| LogId::new(CommittedLeaderId::new(3, 1), index);
        let node = Node { name: "ash".into(), ..Node::default() };
        let command = Command::Register(Box::new(Register { node, ..Register::default() }));
        let rights = Catalog::default().needs(&command).into_iter().flat_map(|need| need.any_of).collect();
        let permitted = Command::Permitted { command: Box::new(command.clone()), rights };
        let peer = |number: u8| VersionedPeer {
            peer: Peer {
                node_id: Uuid::from_u128(number.into()),
                name: format!("server-{number}").into(),
                address: ([10, 0, 0, number], 8300).into(),
            },
            command_version: (number > 1).then_some(u32::from(number) + 1),
        };
        let peers: BTreeMap<ServerId, VersionedPeer> =
            [(1, peer(1)), (u64::MAX, peer(2)), (3, peer(3))].into();
        let membership = Membership::new(vec![[1, u64::MAX].into(), [u64::MAX].into()], peers);
        vec![
            Entry { log_id: at(0), payload: EntryPayload::Membership(membership) },
            Entry { log_id: at(1), payload: EntryPayload::Blank },
            Entry { log_id: at(2), payload: EntryPayload::Normal(vec![command]) },
            Entry { log_id: at(3), payload: EntryPayload::Normal(vec![permitted]) },
        ]
    }

    #[test]
    fn entries_are_decoded_unchanged() {
        for original in entries() {
            let (index, bytes) = (original.log_id.index, entry_bytes(&original).unwrap());
            assert_eq!(entry(index, &bytes), Ok(original));
            assert_eq!(
                entry(index + 1, &bytes),
                Err(FormatError::Checksum),
                "an entry at the wrong index is rejected"
            );
        }
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        for original in entries() {
            let bytes = entry_bytes(&original).unwrap();
            for bit in 0..8 * bytes.len() {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(entry(original.log_id.index, &damaged), Err(FormatError::Checksum));
            }
            for length in 0..bytes.len() {
                assert!(entry(original.log_id.index, &bytes[..length]).is_err());
            }
        }
    }

    #[test]
    fn configuration_without_names_is_readable() {
        #[derive(Serialize)]
        struct Earlier {
            voters: [[ServerId; 1]; 1],
            addresses: BTreeMap<ServerId, String>,
        }
        let voters = |address: &str| {
            let stored = Earlier { voters: [[1]], addresses: [(1, address.into())].into() };
            let stored: StoredVoters = msgpack::decode(&msgpack::encode(&stored).unwrap()).unwrap();
            stored.into_membership()
        };
        let peer = Peer { address: ([10, 0, 0, 1], 8300).into(), ..Peer::default() };
        let peers: BTreeMap<ServerId, VersionedPeer> = [(1, peer.into())].into();
        assert_eq!(voters("10.0.0.1:8300"), Ok(Membership::new(vec![[1].into()], peers)));
        assert!(matches!(voters("oak"), Err(FormatError::Decode(text)) if text.contains("\"oak\"")));
    }

    #[test]
    fn entry_has_the_version_of_its_newest_table() {
        let deleted = vec![RecordKey::VirtualAddresses("web".into())];
        let command = Command::Records { deleted, records: vec![] };
        let command = Command::Permitted { command: command.into(), rights: vec![] };
        let original = Entry { log_id: LogId::default(), payload: EntryPayload::Normal(vec![command]) };
        let mut bytes = entry_bytes(&original).unwrap();
        assert_eq!((&bytes[..4], entry(0, &bytes)), (&b"\x81\xa2V5"[..], Ok(original)));
        bytes.splice(1..4, *b"\xa3V99");
        bytes.truncate(bytes.len() - CHECKSUM_BYTES);
        bytes.extend(checksum(0, &bytes).to_le_bytes());
        assert!(
            matches!(entry(0, &bytes), Err(FormatError::Decode(text)) if text.contains("version is V99"))
        );
    }

    #[test]
    fn newer_format_version_is_rejected() {
        let newer = msgpack::encode(&BTreeMap::from([("V2", 1)])).unwrap();
        assert!(matches!(vote(&newer), Err(FormatError::Decode(text)) if text.contains("V2")));
    }
}
