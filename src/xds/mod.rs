//! Configures Envoy over its xDS protocol.

mod resources;

pub(crate) use resources::unsupported;
