//! Decides which agent answers a request, and forwards it there.

pub(crate) mod datacenter;
pub(crate) mod forward;
pub(crate) mod forward_handler;
pub(crate) mod hosts;
pub(crate) mod own_route;
pub(crate) mod own_routes;
pub(crate) mod plan;
pub(crate) mod relay;
pub(crate) mod shared_reads;
