//! What agents and servers do for the service mesh. The crate `mesh` keeps the data of the proxies.

pub(crate) mod agent;
pub(crate) mod departures;
pub(crate) mod grpc_endpoints;
pub(crate) mod proxy_streams;
pub(crate) mod settings;
pub(crate) mod sign_error;
