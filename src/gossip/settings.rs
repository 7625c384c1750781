//! Settings of a gossip pool: this member's identity, the timing, and the state saved by the previous run.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::member::Tags;
use lictor_catalog::Text;

#[derive(Clone, Debug)]
pub struct Settings {
    pub kind: Kind,
    pub name: Text,
    pub id: Uuid,
    pub datacenter: Text,
    /// Address that other members use to reach this one.
    pub advertise: SocketAddr,
    /// Tags of this member. `id` and `dc` are added to them.
    pub tags: Tags,
    pub timing: Timing,
    /// Generation of this member's identity. It must be larger than any earlier one; without saved state it
    /// is the Unix time in milliseconds.
    pub generation: u64,
    pub saved_state: SavedState,
    /// Maximum number of members in the pool. Further members are rejected.
    pub members_max: usize,
    /// Whether round trips are measured to compute network coordinates.
    pub coordinates: bool,
    /// Maximum size of a user event, name and payload together.
    pub event_bytes_max: usize,
}

/// The type of a pool. Messages of one pool are not accepted by another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The agents of one datacenter.
    Lan,
    /// The servers of all datacenters. Each has the ID of its datacenter in its tag [`DATACENTER_ID`].
    Wan,
}

/// Name of the tag with the ID of a server's datacenter. In a [`Kind::Lan`] pool, it is empty while the server has
/// no data.
pub const DATACENTER_ID: &str = "dc_id";

/// State of a pool that was saved by the previous run of this agent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SavedState {
    /// Members that were present or failed. They are asked to let this node join again. Empty if the node had left.
    pub peers: BTreeMap<Text, SocketAddr>,
    pub generation: u64,
    /// Lamport clock of events and queries.
    pub clock: u64,
    /// The last ID of each other datacenter in a [`Kind::Wan`] pool, by its name.
    pub datacenter_ids: BTreeMap<Text, Text>,
}

/// A change to the [`SavedState`]; one line of the member journal. The names of variants and fields are stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JournalEntry {
    Here {
        name: Text,
        address: SocketAddr,
    },
    Gone {
        name: Text,
    },
    Generation(u64),
    Clock(u64),
    Datacenter {
        name: Text,
        id: Text,
    },
    /// This node left the pool. At its next start it contacts its former peers only if `rejoin_after_leave`
    /// is set.
    Left,
}

/// Intervals, timeouts and counts. Fields that exist in Consul's `gossip_lan` and `gossip_wan` have the same
/// names.
#[derive(Clone, Debug, PartialEq)]
pub struct Timing {
    pub probe_interval: Duration,
    pub probe_timeout: Duration,
    pub indirect_probes: usize,
    pub gossip_interval: Duration,
    pub gossip_nodes: usize,
    pub suspicion_mult: u32,
    pub suspicion_max_mult: u32,
    pub retransmit_mult: u32,
    /// Delay between the arrival of new information and sending it on.
    pub eager_delay: Duration,
    /// Minimum interval at which new information is sent on.
    pub eager_interval: Duration,
    /// An unanswered ping is repeated after this time, and again after twice this time.
    pub ping_retry: Duration,
    pub stream_timeout: Duration,
    /// Interval at which members compare their tables. It is shorter while comparisons find differences.
    pub sync_interval: Duration,
    pub reconnect_interval: Duration,
    /// Time after which a failed member is forgotten. A member can override it with its tag `rc_tm`.
    pub reconnect_timeout: Duration,
    /// Time after which a member that left is forgotten.
    pub tombstone_timeout: Duration,
    /// Maximum time that a leaving member waits until its announcement is sent.
    pub leave_timeout: Duration,
    /// Time during which a member still responds after it left.
    pub leave_propagate_delay: Duration,
    /// Minimum duration of a suspicion if several members report that the host refuses connections. `None`
    /// means half of the shortest suspicion, but at least 5 s.
    pub refused_floor: Option<Duration>,
}

impl Kind {
    /// Returns the labels that bind packets and streams to this pool. Streams have no datacenter in theirs,
    /// so that a member of another datacenter gets a clear error when it joins.
    pub(super) fn labels(self, datacenter: &str) -> (String, String) {
        match self {
            Kind::Lan => (format!("lan {datacenter}"), "lan stream".into()),
            Kind::Wan => ("wan".into(), "wan stream".into()),
        }
    }
}

impl Timing {
    pub fn lan() -> Timing {
        Timing {
            probe_interval: Duration::from_secs(1),
            probe_timeout: Duration::from_millis(500),
            indirect_probes: 3,
            gossip_interval: Duration::from_millis(200),
            gossip_nodes: 3,
            suspicion_mult: 4,
            suspicion_max_mult: 6,
            retransmit_mult: 4,
            eager_delay: Duration::from_millis(10),
            eager_interval: Duration::from_millis(100),
            ping_retry: Duration::from_millis(160),
            stream_timeout: Duration::from_secs(10),
            sync_interval: Duration::from_secs(10),
            reconnect_interval: Duration::from_secs(10),
            reconnect_timeout: Duration::from_secs(72 * 3600),
            tombstone_timeout: Duration::from_secs(24 * 3600),
            leave_timeout: Duration::from_secs(5),
            leave_propagate_delay: Duration::from_secs(3),
            refused_floor: None,
        }
    }

    pub fn wan() -> Timing {
        Timing {
            probe_interval: Duration::from_secs(5),
            probe_timeout: Duration::from_secs(3),
            gossip_interval: Duration::from_millis(500),
            gossip_nodes: 4,
            suspicion_mult: 6,
            eager_delay: Duration::from_millis(50),
            ping_retry: Duration::from_secs(1),
            stream_timeout: Duration::from_secs(30),
            ..Timing::lan()
        }
    }

    /// Adjusts timeouts that do not fit together. A ping must be repeated before other members are asked to
    /// probe, and these before the probe ends.
    pub(crate) fn clamp(&mut self) {
        self.probe_timeout = self.probe_timeout.min(self.probe_interval.mul_f64(0.6));
        self.ping_retry = self.ping_retry.min(self.probe_timeout.mul_f64(0.35));
    }

    /// Returns how often each member sends a piece of information.
    pub fn transmissions(&self, members: usize) -> u8 {
        let digits = ((members + 1) as f64).log10().ceil() as u32;
        u8::try_from((self.retransmit_mult * digits).max(6)).unwrap_or(u8::MAX)
    }

    /// Returns the shortest duration of a suspicion, which applies once enough members confirm it.
    pub fn suspicion_min(&self, members: usize) -> Duration {
        self.probe_interval.mul_f64(f64::from(self.suspicion_mult) * (members.max(1) as f64).log10().max(1.0))
    }

    /// Returns the duration described at [`Timing::refused_floor`].
    pub fn refused_min(&self, members: usize) -> Duration {
        let half = self.suspicion_min(members) / 2;
        self.refused_floor.unwrap_or(half.max(Duration::from_secs(5))).min(self.suspicion_min(members))
    }

    /// Returns how long a query waits for responses.
    pub fn query_timeout(&self, members: usize) -> Duration {
        self.gossip_interval.mul_f64(16.0 * ((members + 1) as f64).log10().ceil().max(1.0))
    }
}
