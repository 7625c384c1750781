//! Messages between servers about Raft, in MessagePack with field names. They change only by new fields and variants.

use std::{collections::BTreeSet, net::SocketAddr, ops::Not};

use bytes::Bytes;
use openraft::{LogId, Vote};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use crate::{
    ServerId,
    storage::format::{StoredLogId, StoredVote},
};
use lictor_catalog::msgpack;

/// A request with its sender and receiver. The address of a server can change, so a request may reach the wrong server.
#[derive(Debug, Serialize, Deserialize)]
pub struct Envelope {
    pub from: ServerId,
    pub to: ServerId,
    /// Node ID of the sender.
    #[serde(default)]
    pub node_id: Uuid,
    /// Address at which the sender receives requests.
    #[serde(default)]
    pub address: Option<SocketAddr>,
    /// Random number of the sender's process.
    #[serde(default)]
    pub process: u64,
    /// ID of the sender's datacenter. `None` if the sender has no data yet.
    #[serde(default)]
    pub datacenter: Option<Uuid>,
    /// Whether the sender is the only voter of its log.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_only_voter: bool,
    pub request: Request,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// The leader is alive. The receiver does not vote for other servers until its lease has ended.
    Heartbeat {
        vote: StoredVote,
        /// Log index of the last entry that the leader has applied. `None` if it was just elected, so that its own
        /// catalog may lack confirmed writes.
        applied: Option<u64>,
        /// That entry with its term.
        #[serde(default)]
        committed: Option<StoredLogId>,
        /// The leader cannot commit, or is slow. It asks each voter for a trial with this time limit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        trial_millis: Option<u64>,
    },
    /// Asks only whether the receiver can be reached.
    Ping,
    /// Asks whether the receiver would vote for the sender, whose log ends with this entry.
    PreVote {
        last: Option<StoredLogId>,
        /// Fills a packet, so that a server whose large packets are lost gets no support.
        #[serde(default)]
        padding: Bytes,
    },
    Vote {
        vote: StoredVote,
        last: Option<StoredLogId>,
        /// The vote of the leader that has resigned in favor of the sender. Its lease does not count any more.
        #[serde(default)]
        resigned: Option<StoredVote>,
    },
    /// The leader asks the receiver to become the leader, after the leases have ended.
    TakeOver,
    /// The leader with this vote has resigned, and asks the receiver to become the leader at once.
    Resigned { vote: StoredVote },
    Append {
        vote: StoredVote,
        previous: Option<StoredLogId>,
        committed: Option<StoredLogId>,
        /// Encoded as in the log on disk.
        entries: Vec<Bytes>,
    },
    /// The next part of a snapshot. The parts of a snapshot arrive over one connection.
    Snapshot {
        vote: StoredVote,
        part: Bytes,
        /// Whether this part begins a snapshot. An earlier one that is incomplete is then discarded.
        is_first: bool,
        is_last: bool,
    },
    /// The receiver's log ends before an entry that it has confirmed to the sender. It must not vote any more.
    LogIsIncomplete { confirmed: StoredLogId },
    /// Asks whether the receiver gets large packets, and syncs a write within this time.
    Probe { limit_millis: u64, padding: Bytes },
    /// Asks a leader why the sender should follow it.
    Credentials(Committed),
}

/// The committed part of a server's log.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Committed {
    pub last: Option<StoredLogId>,
    /// The entry with the newest Raft configuration. `None` if that is not committed.
    pub configuration: Option<StoredLogId>,
    /// The voters of that configuration. There are two sets while they change.
    pub voters: Vec<BTreeSet<ServerId>>,
}

/// The response of a leader to a server that doubts it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Credentials {
    /// Whether its log has the committed entries of that server. `None` if a snapshot has replaced that part, and its
    /// voters have not changed since.
    pub has_entries: Option<bool>,
    /// The voters that follow it now, including itself, but not that server. It is empty without a majority.
    pub supporters: Vec<ServerId>,
    /// How often `lictor operator raft recover` was run on its data.
    pub recoveries: u64,
}

/// State of a server that has accepted a request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Receiver {
    /// The last entry in its log.
    pub last: Option<StoredLogId>,
    /// How long it votes for no other server after a heartbeat.
    pub lease_millis: u64,
    /// Whether its disk has less than the required free space.
    pub is_disk_full: bool,
    /// Whether it still accepts entries although `is_disk_full` is set.
    pub has_reserve: bool,
    /// Random number of its process.
    pub process: u64,
    /// Whether one of its requests to the leader has taken long or has failed since the last heartbeat.
    #[serde(skip_serializing_if = "Not::not")]
    pub doubts_leader: bool,
    /// Whether it has passed the trial that the heartbeats ask for.
    #[serde(skip_serializing_if = "Not::not")]
    pub has_passed_trial: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    /// The request was accepted.
    Done(Receiver),
    /// The receiver has already accepted the vote of a later leader or candidate.
    HigherVote(StoredVote),
    PreVoteGranted {
        /// Time until the receiver can vote.
        lease_left_millis: u64,
        /// Whether it may need longer to save its vote than openraft waits.
        #[serde(default)]
        is_disk_slow: bool,
    },
    /// The request was not accepted. For a heartbeat or a vote, the receiver is still writing to its disk.
    Refused,
    Voted {
        vote: StoredVote,
        last: Option<StoredLogId>,
        is_granted: bool,
    },
    /// The previous entry is not in the receiver's log.
    Conflict,
    /// Another process with the same Raft ID as the sender runs at this address.
    IdInUse(SocketAddr),
    Credentials(Credentials),
    /// The receiver of a probe has synced a write in time.
    Probed {
        padding: Bytes,
    },
}

/// Returns bytes that only make a message larger.
pub fn padding(length: usize) -> Bytes {
    vec![0; length].into()
}

/// Encodes a message. This fails only if a value cannot be represented, which is a bug.
pub fn encode<T: Serialize>(message: &T) -> Result<Bytes, String> {
    msgpack::encode(message).map(Bytes::from)
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    msgpack::decode(bytes).map_err(|error| format!("received an invalid message about Raft: {error}"))
}

impl From<Vote<ServerId>> for StoredVote {
    fn from(vote: Vote<ServerId>) -> Self {
        let (term, candidate) = (vote.leader_id.term, vote.leader_id.node_id);
        StoredVote { term, candidate, committed: vote.committed }
    }
}

impl From<StoredVote> for Vote<ServerId> {
    fn from(vote: StoredVote) -> Self {
        match vote.committed {
            true => Vote::new_committed(vote.term, vote.candidate),
            false => Vote::new(vote.term, vote.candidate),
        }
    }
}

impl From<LogId<ServerId>> for StoredLogId {
    fn from(log_id: LogId<ServerId>) -> Self {
        StoredLogId::from_log_id(log_id)
    }
}

impl From<StoredLogId> for LogId<ServerId> {
    fn from(log_id: StoredLogId) -> Self {
        log_id.into_log_id()
    }
}
