//! The HTTP API under `/v1/`. It decodes requests, checks their rights, waits for changes, encodes responses and turns
//! errors into status codes. It uses [`lictor_cluster`] for the catalog and for the registrations of this agent, and the
//! trait [`Agent`] for functions of the whole agent, such as a reload.
//!
//! A request passes through these folders:
//! - `transport`: connections, bodies and their limits
//! - `routing`: routes with their rights; access rules and rate limits
//! - `audit`: records writes and denied requests
//! - `forwarding`: decides which agent must answer a request, and sends it there
//! - `request`: headers, query parameters and blocking queries
//! - `v1`: handlers, in folders by subject
//! - `response`: JSON, its caches, and status codes
//!
//! The types of the routes that commands read are in [`lictor_client`].
//! `page` is the web page, and `dns_query` is DNS over HTTPS. The tests in `reference` keep the manual equal to the routes.

pub(crate) mod agent;
mod audit;
mod backup_status;
pub(crate) mod counters;
pub(crate) mod dns_query;
mod filter;
pub(crate) mod forwarding;
mod health_history;
pub mod names;
mod page;
#[cfg(test)]
mod reference;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod routing;
pub(crate) mod settings;
mod sign_in_codes;
pub(crate) mod transport;
pub(crate) mod v1;

pub use agent::{
    About, Agent, AgentEvent, ByteStream, Event, KeyOperation, KeyReport, KeyScope, Member, MemberStatus,
    Pending,
};
pub use backup_status::{BackupStatus, LastBackup, UploadStatus};
pub use counters::{Counters, Refused};
pub use forwarding::forward_handler::ForwardHandler;
pub use health_history::{HealthHistory, HistoryQuery, Reading};
pub use page::{PATH as PAGE_PATH, PageFiles};
pub use request::Api;
pub use response::proxy::{Key, PROXY, Shape, stored_proxy};
pub use routing::route_table::clean as clean_path;
pub use settings::{Limits, Mode, OwnNames, Rates, Settings, UnixSocket, response_header};
pub use transport::serve::{BindError, Server, UnixError, bind_all};
pub use v1::{agent::definition::decode_service, decoders::DECODERS, discovery::query::query_json};
#[cfg(any(test, debug_assertions))]
pub use {filter::fuzz as filter_fuzz, v1::fuzz};
