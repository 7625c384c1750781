//! The messages of a stream as bytes. Responses are joined from parts that are already encoded.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use envoy_types::pb::{
    envoy::{
        config::core::v3::{Node, node::UserAgentVersionType},
        service::discovery::v3::{self as discovery, DeltaDiscoveryResponse},
    },
    google::protobuf::{Any, value::Kind},
};
use prost::Message;
use ring::digest::{SHA256, digest};
use tonic::Status;

use super::resources::{Resource, ResourceType};
use lictor_catalog::Text;

/// Splits the body of a gRPC request into requests.
#[derive(Default)]
pub(super) struct Decoder {
    buffer: BytesMut,
    /// Whether the first request is decoded. Envoy repeats its node of 50 kB in all others, where it is dropped.
    has_node: bool,
    /// Number of bytes of a dropped node that have not arrived yet.
    skipped_bytes: usize,
}

/// Envoy's `DeltaDiscoveryRequest`. The node stays encoded, because only that of the first request is needed.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Request {
    #[prost(bytes = "bytes", tag = "1")]
    pub node: Bytes,
    #[prost(string, tag = "2")]
    pub type_url: String,
    #[prost(string, repeated, tag = "3")]
    pub subscribe: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    pub unsubscribe: Vec<String>,
    /// The versions that Envoy has from an earlier stream, by the names of the resources.
    #[prost(btree_map = "string, string", tag = "5")]
    pub initial_versions: BTreeMap<String, String>,
    /// Identifies the response that Envoy accepts or rejects.
    #[prost(string, tag = "6")]
    pub nonce: String,
    #[prost(message, optional, tag = "7")]
    pub error: Option<ErrorDetail>,
}

/// The reason why Envoy rejects a response.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ErrorDetail {
    /// It may quote a resource, so it need not be UTF-8.
    #[prost(bytes = "bytes", tag = "2")]
    pub message: Bytes,
}

/// The proxy that an Envoy says it is.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Identity {
    /// The service ID of the proxy.
    pub id: Text,
    /// The node in the catalog. Empty for a proxy that is registered on this agent.
    pub node: Text,
    /// The version of Envoy. Empty if it is not known.
    pub version: Text,
}

/// A resource as a field of a response. Streams share it.
#[derive(Debug)]
pub(super) struct Encoded {
    pub kind: ResourceType,
    pub name: Text,
    /// A digest of the content. It is the same on all agents, so an Envoy that reconnects keeps what it has.
    pub version: u64,
    /// The name of the endpoints, if this is a cluster that has such a resource.
    pub endpoints: Option<Text>,
    field: Box<[u8]>,
}

#[derive(Debug)]
pub(super) struct Response {
    pub kind: ResourceType,
    pub nonce: u64,
    pub resources: Vec<Arc<Encoded>>,
    pub removed: Vec<Text>,
}

/// Size of the flag for compression and of the length, which precede each gRPC message.
const PREFIX_BYTES: usize = 5;
/// The first byte of a request that starts with its node: the field 1, with a length.
const NODE_KEY: u8 = 0x0a;
/// Maximum size of a request. A larger one ends the stream.
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// Maximum length of the ID and the node of a proxy. A longer one ends the stream.
const NAME_BYTES_MAX: usize = 256;
/// The oldest version of Envoy that understands the resources.
const OLDEST_ENVOY: (u32, u32) = (1, 23);

impl Decoder {
    /// Adds bytes of the body. Call [`Decoder::next`] until it returns `None` before the next ones.
    pub fn push(&mut self, bytes: &[u8]) {
        let skipped = self.skipped_bytes.min(bytes.len());
        self.skipped_bytes -= skipped;
        self.buffer.extend_from_slice(&bytes[skipped..]);
    }

    /// Returns the next request, or `None` if it is not complete yet.
    pub fn next(&mut self) -> Result<Option<Request>, Status> {
        let Some(&[is_compressed, a, b, c, d]) = self.buffer.first_chunk() else { return Ok(None) };
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if is_compressed != 0 {
            return Err(Status::unimplemented("an xDS request is compressed; expected no compression"));
        }
        if length > REQUEST_BYTES_MAX {
            let text = format!("an xDS request has {length} bytes; at most {REQUEST_BYTES_MAX} are allowed");
            return Err(Status::resource_exhausted(text));
        }
        let length = if self.has_node { self.drop_node(length) } else { length };
        if self.buffer.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        self.has_node = true;
        self.buffer.advance(PREFIX_BYTES);
        let message = self.buffer.split_to(length).freeze();
        if self.buffer.is_empty() {
            // An idle stream keeps no buffer.
            self.buffer = BytesMut::new();
        }
        let invalid = |error| Status::invalid_argument(format!("expected a DeltaDiscoveryRequest: {error}"));
        Request::decode(message).map(Some).map_err(invalid)
    }

    /// Removes the node from the start of the next message, which has this length. Returns its new length.
    fn drop_node(&mut self, length: usize) -> usize {
        let arrived = &self.buffer[PREFIX_BYTES..];
        let Some((&NODE_KEY, mut rest)) = arrived.split_first() else { return length };
        let Ok(node_bytes) = prost::decode_length_delimiter(&mut rest) else { return length };
        let field_bytes = node_bytes.saturating_add(arrived.len() - rest.len());
        let Some(left) = length.checked_sub(field_bytes) else { return length };
        let dropped = field_bytes.min(arrived.len());
        self.skipped_bytes = field_bytes - dropped;
        self.buffer.advance(dropped);
        let mut prefix = &mut self.buffer[..PREFIX_BYTES];
        prefix.put_u8(0);
        prefix.put_u32(left as u32);
        left
    }
}

impl Identity {
    /// Decodes the node in the first request of a stream.
    pub fn decode(node: Bytes) -> Result<Identity, Status> {
        let invalid =
            |error| Status::invalid_argument(format!("the node of an xDS request is invalid: {error}"));
        let Node { id, metadata, user_agent_version_type, .. } = Node::decode(node).map_err(invalid)?;
        let node = match metadata.and_then(|mut metadata| metadata.fields.remove("node_name")?.kind) {
            Some(Kind::StringValue(name)) => name,
            _ => String::new(),
        };
        if id.is_empty() {
            let text = "the first xDS request has no node.id; expected the service ID of the proxy";
            return Err(Status::invalid_argument(text));
        }
        for (key, name) in [("node.id", &id), ("node.metadata.node_name", &node)] {
            if name.len() > NAME_BYTES_MAX {
                let text = format!("{key} has {} bytes; at most {NAME_BYTES_MAX} are allowed", name.len());
                return Err(Status::invalid_argument(text));
            }
        }
        let mut version = String::new();
        if let Some(UserAgentVersionType::UserAgentBuildVersion(build)) = user_agent_version_type
            && let Some(number) = build.version
        {
            version = format!("{}.{}.{}", number.major_number, number.minor_number, number.patch);
            if (number.major_number, number.minor_number) < OLDEST_ENVOY {
                let (major, minor) = OLDEST_ENVOY;
                return Err(Status::invalid_argument(format!(
                    "Envoy {version} is too old and is not supported; expected {major}.{minor} or later"
                )));
            }
        }
        Ok(Identity { id: id.into(), node: node.into(), version: version.into() })
    }
}

impl Encoded {
    pub fn new(Resource { kind, name, bytes, endpoints }: Resource) -> Encoded {
        let version = digest(&SHA256, &bytes).as_ref().first_chunk().map_or(0, |it| u64::from_be_bytes(*it));
        let resource = discovery::Resource {
            name: name.to_string(),
            version: format!("{version:016x}"),
            resource: Some(Any { type_url: kind.url().into(), value: bytes.to_vec() }),
            ..discovery::Resource::default()
        };
        let alone = DeltaDiscoveryResponse { resources: vec![resource], ..DeltaDiscoveryResponse::default() };
        Encoded { kind, name, version, endpoints, field: alone.encode_to_vec().into() }
    }

    /// Parses a version as Envoy reports it. `None` if it does not come from lictor.
    pub fn parse_version(text: &str) -> Option<u64> {
        u64::from_str_radix(text, 16).ok()
    }
}

impl Response {
    /// Returns the response as a gRPC message. In Protocol Buffers, joined messages are one message with all their fields.
    pub fn encode(&self) -> Bytes {
        let head = DeltaDiscoveryResponse {
            type_url: self.kind.url().into(),
            nonce: self.nonce.to_string(),
            removed_resources: self.removed.iter().map(ToString::to_string).collect(),
            ..DeltaDiscoveryResponse::default()
        };
        let head = head.encode_to_vec();
        let length = head.len() + self.resources.iter().map(|resource| resource.field.len()).sum::<usize>();
        let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
        bytes.put_u8(0);
        bytes.put_u32(length as u32);
        bytes.extend_from_slice(&head);
        self.resources.iter().for_each(|resource| bytes.extend_from_slice(&resource.field));
        bytes.into()
    }
}

#[cfg(test)]
mod tests {
    use envoy_types::pb::envoy::{config::core::v3::BuildVersion, r#type::v3::SemanticVersion};

    use super::*;

    #[test]
    fn first_request_needs_an_id_and_a_supported_version() {
        let decode = |id: &str, minor_number| {
            let version = Some(SemanticVersion { major_number: 1, minor_number, patch: 0 });
            let build = UserAgentVersionType::UserAgentBuildVersion(BuildVersion { version, metadata: None });
            let node = Node { id: id.into(), user_agent_version_type: Some(build), ..Node::default() };
            let decoded = Identity::decode(node.encode_to_vec().into());
            decoded.map_or_else(|status| status.message().into(), |identity| identity.version.to_string())
        };
        assert_eq!(decode(&"a".repeat(256), 23), "1.23.0");
        assert_eq!(decode("web", 22), "Envoy 1.22.0 is too old and is not supported; expected 1.23 or later");
        assert_eq!(decode(&"a".repeat(257), 36), "node.id has 257 bytes; at most 256 are allowed");
        assert!(decode("", 36).contains("has no node.id"));
    }

    #[test]
    fn only_the_first_node_is_kept_however_the_body_is_split() {
        let request = |node: usize, nonce: &str| Request {
            node: vec![NODE_KEY; node].into(),
            nonce: nonce.into(),
            ..Request::default()
        };
        let mut body = Vec::new();
        for request in [request(200, "1"), request(200, "2"), request(3, ""), request(0, "4")] {
            body.put_u8(0);
            body.put_u32(request.encoded_len() as u32);
            body.extend(request.encode_to_vec());
        }
        for size in 1..=body.len() {
            let (mut decoder, mut found) = (Decoder::default(), Vec::new());
            for piece in body.chunks(size) {
                decoder.push(piece);
                found.extend(std::iter::from_fn(|| decoder.next().unwrap()));
            }
            assert_eq!(
                found,
                [request(200, "1"), request(0, "2"), request(0, ""), request(0, "4")],
                "{size}"
            );
        }
    }

    #[test]
    fn size_of_a_request_is_checked_before_it_arrives() {
        let next = |length: usize| {
            let mut decoder = Decoder::default();
            decoder.push(&[0]);
            decoder.push(&(length as u32).to_be_bytes());
            decoder.next().map_err(|status| status.code())
        };
        assert_eq!(next(REQUEST_BYTES_MAX), Ok(None));
        assert_eq!(next(REQUEST_BYTES_MAX + 1), Err(tonic::Code::ResourceExhausted));
    }
}
