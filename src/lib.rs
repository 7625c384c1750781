//! lictor is a DNS-first service discovery server, compatible with HashiCorp Consul 1.16.
//!
//! A server keeps the catalog of its datacenter in memory and in a Raft log. Client agents answer queries
//! from a replica of it, and send writes to a server over RPC. Servers of several datacenters are connected by gossip.
//!
//! ```text
//! configuration files, HTTP API ─> local <─results─ check
//!                                    │ commands
//!                                    v
//!                                 cluster ─> raft ─> catalog ─> DNS and HTTP responses
//! ```
//!
//! Each module may depend only on modules that come after it in this list, and `tests/repository/tidy.rs` has the exact rules:
//! - [`cli`]: command line
//! - [`config`]: reads files and flags into one validated configuration
//! - [`agent`]: starts, reloads and stops the other modules; membership in the gossip pool
//! - [`http`]: HTTP API under `/v1/`
//! - `xds`: configures Envoy
//! - `mesh`: roots, leaves, intentions and upstreams that this agent follows and stores
//! - `watch`: waits for changes of the catalog on behalf of a client
//! - `auth`: rights of requests; logins with JWTs
//! - [`local`]: services and checks that are registered on this agent, and their anti-entropy
//! - [`cluster`]: reads and writes the catalog through the servers of the datacenter; tasks of the leader
//! - [`dns`]: DNS server: queries for the catalog and for zone files, and forwarding to recursors
//! - [`raft`]: replicated log and snapshots of the catalog
//! - [`rpc`]: requests between agents
//! - [`gossip`]: membership, failure detection and user events
//! - [`check`]: runs health checks
//! - `publish`: publishes versions of a catalog, and wakes the readers that wait for changes
//! - `pki`: creates and signs certificates
//! - [`telemetry`]: counters, metrics and logs
//! - [`net`]: TCP listeners and connections, with limits per client; host names
//! - `journal`, `atomic_file`: append-only files with checksums, and files that are replaced atomically
//! - `threads`, `task`: threads that are reserved for heartbeats and gossip; starts tasks
//! - `backoff`: pauses between attempts
//! - `mutex`: locks that ignore poisoning
//! - `file_watch`: detects changed files
//! - `plain_text`: reads text files in UTF-16 or with other line ends
//! - `suggest`: finds the name that a user probably meant
//! - [`catalog`]: replicated state and the commands that change it, without I/O
//! - [`acl`]: rules of access control, and decisions with them
//! - `msgpack`: encoding of stored records and of messages between agents
//! - `filter`: expressions that select records
//! - `pattern`: syntax and limits of the regular expressions that clients send
//! - [`syntax`]: parsers for HCL, JSON and durations, and decoding by Consul's rules

#![forbid(unsafe_code)]

pub use lictor_catalog::acl;
pub use lictor_agent as agent;
use lictor_io::atomic_file;
use lictor_cluster::auth;
use lictor_io::backoff;
pub use lictor_catalog as catalog;
pub use lictor_check as check;
pub mod cli;
pub use lictor_cluster as cluster;
pub use lictor_agent::config;
pub use lictor_dns as dns;
use lictor_io::file_watch;
use lictor_catalog::filter;
#[cfg(test)]
#[path = "../tests/fuzz/shared/mod.rs"]
mod fuzz;
pub use lictor_gossip as gossip;
pub use lictor_api::http;
use lictor_io::journal;
pub use lictor_cluster::local;
use lictor_mesh as mesh;
use lictor_catalog::msgpack;
use lictor_io::mutex;
pub use lictor_io::net;
use lictor_catalog::pattern;
use lictor_cluster::pki;
use lictor_io::plain_text;
use lictor_raft::publish;
pub use lictor_raft as raft;
#[cfg(test)]
#[path = "../tests/cases/reference/page.rs"]
mod reference_page;
pub use lictor_raft::rpc;
use lictor_catalog::suggest;
pub use lictor_catalog::syntax;
use lictor_io::task;
pub use lictor_io::telemetry;
use lictor_io::threads;
use lictor_cluster::watch;
use lictor_mesh::xds;

#[cfg(any(test, fuzzing))]
pub use auth::fuzz as auth_fuzz;
#[cfg(any(test, fuzzing))]
pub use pki::fuzz as pki_fuzz;
#[cfg(any(test, fuzzing))]
pub use xds::fuzz as xds_fuzz;
