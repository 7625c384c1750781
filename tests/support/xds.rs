//! A client of delta xDS. Like Envoy, it subscribes to the resources to which its clusters and listeners refer.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use envoy_types::pb::{
    envoy::{
        config::{
            cluster::v3::Cluster,
            core::v3::{Extension, Node, transport_socket},
            listener::v3::{Listener, filter},
        },
        extensions::{
            filters::network::http_connection_manager::v3::{
                HttpConnectionManager, http_connection_manager::RouteSpecifier,
            },
            transport_sockets::tls::v3::{DownstreamTlsContext, common_tls_context::ValidationContextType},
        },
        service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse},
    },
    google::{
        protobuf::{Struct, Value, value::Kind},
        rpc,
    },
};
use h2::{RecvStream, SendStream};
use prost::Message;
use tokio::{net::TcpStream, time::timeout};
use tonic::{Code, Status};

use super::wait::DEADLINE;
use lictor_io::message;

/// One stream over a connection of its own.
pub struct XdsClient {
    requests: SendStream<Bytes>,
    responses: RecvStream,
    buffer: BytesMut,
    pub resources: Resources,
    subscribed: BTreeSet<(&'static str, String)>,
    /// The encoded field with the node, which is as large as that of Envoy 1.36.
    node: Vec<u8>,
    /// Whether the next request has the node. Envoy 1.36 sends it in each one.
    pub sends_node: bool,
}

/// The version and the message of each resource, by its type in [`TYPES`] and its name.
pub type Resources = BTreeMap<(&'static str, String), (String, Vec<u8>)>;

/// A response that the client has not answered yet.
#[derive(Debug)]
pub struct Update {
    pub kind: &'static str,
    pub names: Vec<String>,
    pub removed: Vec<String>,
    nonce: String,
}

const TYPES: [(&str, &str); 5] = [
    ("Cluster", "type.googleapis.com/envoy.config.cluster.v3.Cluster"),
    ("Endpoints", "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"),
    ("Secret", "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret"),
    ("Listener", "type.googleapis.com/envoy.config.listener.v3.Listener"),
    ("Route", "type.googleapis.com/envoy.config.route.v3.RouteConfiguration"),
];
const URI: &str =
    "http://lictor/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources";

impl XdsClient {
    /// Opens a stream for a proxy, which is `ID` on the agent or `NODE/ID` in the catalog. `resources` are those of an
    /// earlier stream.
    pub async fn connect(address: SocketAddr, proxy: &str, token: &str, resources: Resources) -> XdsClient {
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let (sender, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let head =
            hyper::Request::post(URI).header("content-type", "application/grpc").header("te", "trailers");
        let head = head.header("x-consul-token", token).body(()).unwrap();
        let (response, requests) = sender.ready().await.unwrap().send_request(head, false).unwrap();
        let response = timeout(DEADLINE, response).await.unwrap().unwrap();
        assert!(!response.headers().contains_key("grpc-status"), "{response:?}");
        let (node, id) = proxy.split_once('/').unwrap_or(("", proxy));
        let name = message!(Value { kind: Some(Kind::StringValue(node.into())) });
        let metadata = Some(message!(Struct { fields: [("node_name".into(), name)].into() }));
        let extensions = vec![message!(Extension { name: "x".repeat(94) }); 500];
        let node = Some(message!(Node { id: id.into(), metadata, extensions }));
        let node = message!(DeltaDiscoveryRequest { node }).encode_to_vec();
        let (responses, subscribed) = (response.into_body(), resources.keys().cloned().collect());
        let mut client = XdsClient {
            requests,
            responses,
            buffer: BytesMut::new(),
            resources,
            subscribed,
            node,
            sends_node: true,
        };
        for (kind, _) in TYPES {
            let known = client.resources.iter().filter(|((other, _), _)| *other == kind);
            let mut request = message!(DeltaDiscoveryRequest {
                initial_resource_versions: known
                    .map(|((_, name), it)| (name.clone(), it.0.clone()))
                    .collect(),
            });
            if !["Cluster", "Listener"].contains(&kind) {
                request.resource_names_subscribe =
                    request.initial_resource_versions.keys().cloned().collect();
            }
            client.send(kind, request);
        }
        client
    }

    /// Waits for the next response without a deadline, and stores its resources. `Err` is the status of the stream.
    pub async fn receive(&mut self) -> Result<Update, Status> {
        let message = loop {
            let length = self.buffer.get(1..5).map(|mut length| length.get_u32() as usize);
            if let Some(length) = length.filter(|length| self.buffer.len() >= 5 + length) {
                break self.buffer.split_to(5 + length).split_off(5).freeze();
            }
            let Some(Ok(data)) = self.responses.data().await else {
                let trailers = self.responses.trailers().await.ok().flatten().unwrap_or_default();
                return Err(
                    Status::from_header_map(&trailers).unwrap_or(Status::new(Code::Unknown, "closed"))
                );
            };
            self.responses.flow_control().release_capacity(data.len()).unwrap();
            self.buffer.extend_from_slice(&data);
        };
        let response = DeltaDiscoveryResponse::decode(message).unwrap();
        let (kind, _) = TYPES.into_iter().find(|(_, url)| *url == response.type_url).unwrap();
        let names = response.resources.iter().map(|resource| resource.name.clone()).collect();
        for resource in response.resources {
            self.resources
                .insert((kind, resource.name), (resource.version, resource.resource.unwrap().value));
        }
        for name in &response.removed_resources {
            self.resources.remove(&(kind, name.clone()));
        }
        Ok(Update { kind, names, removed: response.removed_resources, nonce: response.nonce })
    }

    /// Accepts a response, or rejects it for a reason.
    pub fn answer(&mut self, update: &Update, reason: Option<&str>) {
        let mut new = BTreeMap::<_, Vec<_>>::new();
        for name in update.names.iter().filter(|_| reason.is_none()) {
            for (kind, name) in references(update.kind, &self.resources[&(update.kind, name.clone())].1) {
                if self.subscribed.insert((kind, name.clone())) {
                    new.entry(kind).or_default().push(name);
                }
            }
        }
        for (kind, resource_names_subscribe) in new {
            self.send(kind, message!(DeltaDiscoveryRequest { resource_names_subscribe }));
        }
        let error_detail = reason.map(|reason| message!(rpc::Status { message: reason.into() }));
        let response_nonce = update.nonce.clone();
        self.send(update.kind, message!(DeltaDiscoveryRequest { response_nonce, error_detail }));
    }

    /// Accepts responses until a condition holds. Returns them, or the status with which the stream ends before that.
    pub async fn accept_until(
        &mut self,
        condition: impl Fn(&XdsClient) -> bool,
    ) -> Result<Vec<Update>, Status> {
        let mut updates = Vec::new();
        while !condition(self) {
            let Ok(update) = timeout(4 * DEADLINE, self.receive()).await else {
                panic!("no response after {updates:?}; the client has {:?}", self.resources.keys());
            };
            let update = update?;
            self.answer(&update, None);
            updates.push(update);
        }
        Ok(updates)
    }

    /// Returns whether the client has listeners, and everything to which it has subscribed.
    pub fn is_complete(&self) -> bool {
        self.has("Listener", "", "") && self.subscribed.iter().all(|key| self.resources.contains_key(key))
    }

    /// Returns whether a resource whose name starts with `start` contains a text.
    pub fn has(&self, kind: &str, start: &str, text: &str) -> bool {
        let mut named =
            self.resources.iter().filter(|((other, name), _)| *other == kind && name.starts_with(start));
        named.any(|(_, (_, message))| String::from_utf8_lossy(message).contains(text))
    }

    fn send(&mut self, kind: &str, request: DeltaDiscoveryRequest) {
        let (_, url) = TYPES.into_iter().find(|(name, _)| *name == kind).unwrap();
        let request = message!(DeltaDiscoveryRequest { type_url: url.into(), ..request });
        let (mut bytes, node) = (vec![0], if self.sends_node { &self.node[..] } else { &[] });
        bytes.put_u32((node.len() + request.encoded_len()) as u32);
        bytes.extend_from_slice(node);
        bytes.extend(request.encode_to_vec());
        // If the stream has ended, the next read returns its status.
        let _is_open = self.requests.send_data(bytes.into(), false);
    }
}

/// Returns the type and the name of the resources to which a resource refers.
fn references(kind: &str, message: &[u8]) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    if kind == "Cluster" {
        let Cluster { name, eds_cluster_config, .. } = Cluster::decode(message).unwrap();
        let named = eds_cluster_config.map(|config| config.service_name);
        found.extend(named.map(|named| ("Endpoints", if named.is_empty() { name } else { named })));
    }
    let listener = (kind == "Listener").then(|| Listener::decode(message).unwrap());
    for chain in listener.into_iter().flat_map(|listener| listener.filter_chains) {
        for filter in chain.filters {
            if let Some(filter::ConfigType::TypedConfig(any)) = filter.config_type
                && any.type_url.ends_with("HttpConnectionManager")
                && let Some(RouteSpecifier::Rds(rds)) =
                    HttpConnectionManager::decode(&*any.value).unwrap().route_specifier
            {
                found.push(("Route", rds.route_config_name));
            }
        }
        if let Some(transport_socket::ConfigType::TypedConfig(any)) =
            chain.transport_socket.and_then(|it| it.config_type)
        {
            let context = DownstreamTlsContext::decode(&*any.value).unwrap().common_tls_context.unwrap();
            let roots = match context.validation_context_type {
                Some(ValidationContextType::ValidationContextSdsSecretConfig(config)) => Some(config),
                Some(ValidationContextType::CombinedValidationContext(both)) => {
                    both.validation_context_sds_secret_config
                }
                _ => None,
            };
            let secrets = context.tls_certificate_sds_secret_configs.into_iter().chain(roots);
            found.extend(secrets.map(|secret| ("Secret", secret.name)));
        }
    }
    found
}
