//! The HTTP API under `/v1/`. It decodes requests, waits for changes, encodes responses and turns errors into status
//! codes. It has no business rules of its own. It uses [`lictor_cluster`] for the catalog, [`lictor_cluster::local`] for the
//! registrations of this agent, and the trait [`Agent`] for functions of the whole agent, such as a reload.
//!
//! A request passes through these modules:
//! - `serve`, `connection`, `head_timer`, `requests`, `stream`, `unread_body`: connections and their limits
//! - `router`, `route_table`, `route`, `access`: routes with their rights; access rules and rate limits
//! - `rights`: tokens, and the rights that requests need
//! - `v1`: handlers, one file per API group
//! - `new_call`, `query`, `selection`: headers and query parameters
//! - `blocking_query`, `empty_prefix`: wait for changes of the catalog
//! - `encode`, `gzip`, `reply`: JSON, compression and status codes
//! - `instance_list`, `service_list`, `recent`: cached JSON
//! - `dns_query`: DNS over HTTPS
//! - `grpc`: the gRPC ports
//! - `page`: the web page
//! - `datacenter`: finds out which datacenter must answer a request
//! - `plan`, `relay`: decide which server must answer a request, and send it there
//! - `shared_reads`: identical reads at a client agent share one call to a server
//! - `forward`, `forward_handler`: requests that one agent forwards to another
//!
//! `reference` and `documented` are for tests, which keep the manual equal to the routes.

mod access;
mod agent;
mod blocking_query;
mod call;
mod central_config;
mod connection;
mod counters;
mod datacenter;
mod dns_query;
#[cfg(debug_assertions)]
mod documented;
mod empty_prefix;
mod encode;
mod filter;
mod forward;
mod forward_handler;
mod grpc;
mod gzip;
mod head_timer;
mod instance_list;
mod mesh_source;
mod new_call;
mod page;
mod plan;
mod proxy;
mod query;
mod recent;
#[cfg(test)]
mod reference;
mod relay;
mod reply;
mod request_body;
mod requests;
mod response_body;
mod rights;
mod route;
mod route_table;
mod router;
mod selection;
mod serve;
mod service_list;
mod settings;
mod shared_reads;
mod stream;
mod unread_body;
mod v1;

pub use agent::{
    About, Agent, AgentEvent, ByteStream, Event, KeyOperation, KeyReport, KeyScope, Member, MemberStatus,
    Pending,
};
pub use call::Api;
pub use counters::{Counters, Refused};
pub use forward_handler::ForwardHandler;
pub use grpc::GrpcServer;
pub use page::{PATH as PAGE_PATH, PageFiles};
pub use proxy::{Key, PROXY, Shape, decode_proxy, stored_proxy};
pub use serve::{BindError, Server, UnixError};
pub use settings::{Limits, Mode, Rates, Settings, UnixSocket, response_header};
#[cfg(any(test, feature = "fuzz"))]
pub use {filter::fuzz as filter_fuzz, v1::fuzz};
