//! [`Xds`], which all streams of an agent share.

use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;

use super::{
    built_in::BuiltIn, delta::Wanted, effort::TokenCosts, inputs::Reading, shared_endpoints::SharedEndpoints,
    status::Registry,
};
use crate::{Mesh, Value};
use lictor_catalog::Text;
use lictor_cluster::Cluster;
use lictor_io::{
    mutex::lock,
    telemetry::{Counter, Metric},
};
use lictor_local::Registrations;

/// Sends Envoy proxies their configuration.
pub struct Xds {
    pub(super) cluster: Arc<Cluster>,
    pub(super) registrations: Arc<Registrations>,
    pub(super) mesh: Arc<Mesh>,
    pub(super) registry: Mutex<Registry>,
    pub(super) built_in: Mutex<BuiltIn>,
    pub(super) costs: Mutex<TokenCosts>,
    shared_endpoints: SharedEndpoints,
    /// Number of responses to all proxies.
    pub(super) responses: Counter,
    /// Number of resources that proxies have rejected.
    pub(super) rejections: Counter,
    pub(super) stop: CancellationToken,
}

impl Xds {
    /// Creates the service. Its streams end when `stop` is cancelled.
    pub fn new(
        cluster: Arc<Cluster>,
        registrations: Arc<Registrations>,
        mesh: Arc<Mesh>,
        stop: CancellationToken,
    ) -> Xds {
        let (registry, built_in, costs, shared_endpoints, responses, rejections) = Default::default();
        Xds {
            cluster,
            registrations,
            mesh,
            registry,
            built_in,
            costs,
            shared_endpoints,
            responses,
            rejections,
            stop,
        }
    }

    pub fn metrics(&self) -> [Metric; 4] {
        let streams = lock(&self.registry).len() as f64;
        let encodings = self.shared_endpoints.encodings.get();
        [
            Metric::gauge("lictor.xds.streams", "Envoy proxies that are connected to this agent.", streams),
            Metric::count("lictor.xds.responses", "Updates that were sent to Envoy.", self.responses.get()),
            Metric::count("lictor.xds.rejections", "Resources that Envoy rejected.", self.rejections.get()),
            Metric::count(
                "lictor.xds.encodings",
                "Lists of endpoints that were encoded for Envoy.",
                encodings,
            ),
        ]
    }

    /// Returns the resource with the endpoints of a reading. It is empty if they are not known.
    pub(super) fn endpoints(&self, name: &Text, reading: &Reading) -> Wanted {
        let resource = match reading.snapshot.as_ref().map(|snapshot| &snapshot.value) {
            Some(Value::Endpoints(list)) => self.shared_endpoints.get(name, list),
            _ => self.shared_endpoints.get(name, &Arc::default()),
        };
        Wanted { resource, is_confirmed: reading.is_confirmed() }
    }
}
