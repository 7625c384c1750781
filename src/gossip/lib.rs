//! A gossip pool: its members find each other, exchange information, and detect failed members.
//!
//! ```text
//! packets, replies, time ─> Machine ─> packets, requests, events ─> driver
//!   machine   state machine without I/O; contains foca, an implementation of the SWIM protocol
//!     health       probes and suspicions           suspicion         how long a suspicion lasts
//!     sync         comparison of member tables     member_table      all known members, with digests
//!     join_leave   join, leave, force-leave        broadcast_queue   information sent along with packets
//!     admission    which agents may be members     rejoin            members of the previous run
//!     proofs       members that have not signed their record
//!     catch_up     large tables, in slices         tombstones        removed members
//!     datacenter_id   keeps datacenters with the same name apart
//!     known_datacenters  prefers the servers that were known before a restart
//!     sweep        further pings while many members are suspected
//!     silence      pings from servers to suspected members
//!     neighbour    a ping to the same member each second     ping_series   pings that find a silent host
//!     silent_hosts suspected members that DNS avoids
//!     idle         fewer timers while there is nothing to send
//!     congestion   fewer packets while the host is overloaded
//!     events       user events and queries         recent_events     events that were received already
//!   wire      encoding of packets and streams
//!   driver    the task that runs a machine: sockets, files and clock. `pool` is its handle
//!     seal           encryption and replay protection     keyring    encryption keys
//!     member_journal members saved for the next start     traffic    counters of packets and streams
//!   coordinates   network coordinates, computed from the round trips of probes
//! ```
//!
//! foca alone is not sufficient. A new member does not learn about the others. One stalled node in a hundred
//! causes false failures, and a refuted suspicion still removes its target. Code here that seems to repeat
//! foca's work solves one of these problems.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

mod broadcast_queue;
mod coordinates;
mod counters;
mod driver;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod identity;
mod keyring;
mod machine;
mod member;
mod member_journal;
mod member_table;
mod pool;
mod presence;
mod proof;
mod recent_events;
mod seal;
mod settings;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
mod suspicion;
mod traffic;
mod wire;

pub use coordinates::Coordinates;
pub use counters::Counters;
pub use driver::interface::{Encryption, EndReason, JoinOutcome, Settings as PoolSettings, StartError};
#[cfg(feature = "sim")]
pub use driver::light::LightPools;
pub use driver::{BindError, KEYLESS, MEMBER_NOT_VERIFIED, MEMBERS_NOT_SAVED};
pub use keyring::{Key, Keyring, Operation, ParseKeyError, Refusal, Report};
pub use machine::{
    Effect, IsReturned, Machine, PingOutcome, PoolEvent, Query, RequestError, RequestId, TooLarge,
    UnknownMember, UserEvent,
};
pub use member::{Member, Members, Status, Tags};
pub use pool::{Pool, PoolEnded};
pub use presence::Presence;
pub use proof::{Control, Prover};
pub use seal::{OpenError, Seal, Settings as SealSettings};
pub use settings::{DATACENTER_ID, JournalEntry, Kind, SavedState, Settings, Timing};
pub use traffic::Traffic;
