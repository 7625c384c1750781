//! Computes the resources that configure one Envoy. This has no I/O, and equal input gives equal bytes.
//!
//! ```text
//! mesh ══TLS══> public listener ─> intentions ─> cluster local_app ─> service
//! service ─> listener of an upstream ─> routes ─> split ─> failover ─> cluster of a target ══TLS══> endpoints
//! ```
//!
//! Certificates and routes are resources of their own, because Envoy closes the connections of a listener that changes.
//! Values that Envoy would reject are left out or limited here, because a rejection also keeps newer intentions back.

mod access_log;
mod clusters;
mod conditions;
mod config;
mod enforceable;
mod expression;
mod identities;
mod inbound;
mod input;
mod intentions;
mod listeners;
mod outbound;
mod output;
mod proto;
mod routes;
mod spellings;
mod tls;
mod tracing;
mod unsupported;

pub(crate) use self::tracing::TRACING_KEYS;
pub(crate) use clusters::endpoints;
pub(crate) use config::Config;
pub use enforceable::{check_entry, check_source};
pub(crate) use input::{Destination, Input};
pub(crate) use output::{Resource, ResourceType, Resources};
pub use unsupported::unsupported;

/// Returns all resources of a proxy, except the endpoints of [`Resources::targets`].
pub(crate) fn resources(input: &Input) -> Resources {
    let mut output = output::Output::default();
    unsupported(input.proxy).into_iter().for_each(|warning| output.warn(warning));
    tls::add_secrets(input, &mut output);
    inbound::add(input, &mut output);
    for (upstream, destination) in input.proxy.upstreams.iter().zip(input.upstreams) {
        outbound::add(input, upstream, destination, &mut output);
    }
    output.finish()
}
