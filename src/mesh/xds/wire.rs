//! The messages of a stream as bytes. Responses are joined from parts that are already encoded.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use envoy_types::pb::{
    envoy::{
        config::core::v3::BuildVersion,
        service::discovery::v3::{self as discovery, DeltaDiscoveryResponse},
    },
    google::protobuf::{Any, Struct, value::Kind},
};
use prost::Message;
use ring::digest::{SHA256, digest};
use tonic::Status;

use super::resources::{Resource, ResourceType};
use lictor_catalog::Text;
use lictor_io::message;

/// Splits the body of a gRPC request into requests.
#[derive(Default)]
pub(super) struct Decoder {
    buffer: BytesMut,
    /// Number of bytes of a dropped node that have not arrived yet.
    skipped_bytes: usize,
}

/// Envoy's `DeltaDiscoveryRequest`. The decoder drops a node at its start.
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

/// The only field of a request that is decoded before the token is accepted.
#[derive(Clone, PartialEq, Message)]
struct Head {
    #[prost(bytes = "bytes", tag = "1")]
    node: Bytes,
}

/// The needed fields of Envoy's `Node`. Its decoded extensions would need up to 100 times their size.
#[derive(Clone, PartialEq, Message)]
struct Node {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(message, optional, tag = "3")]
    metadata: Option<Struct>,
    #[prost(message, optional, tag = "8")]
    build: Option<BuildVersion>,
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
/// Maximum size of the node in the first request, which is read before the token is checked. A larger one ends the stream.
const NODE_BYTES_MAX: usize = 256 << 10;
/// Maximum length of the ID and the node of a proxy. A longer one ends the stream.
const NAME_BYTES_MAX: usize = 256;
/// The oldest version of Envoy that understands the resources.
const OLDEST_ENVOY: (u32, u32) = (1, 23);

impl Decoder {
    /// Adds bytes of the body. The caller limits [`Decoder::waiting_bytes`].
    pub fn push(&mut self, bytes: &[u8]) {
        let skipped = self.skipped_bytes.min(bytes.len());
        self.skipped_bytes -= skipped;
        self.buffer.extend_from_slice(&bytes[skipped..]);
    }

    /// Returns the number of bytes that are not decoded yet.
    pub fn waiting_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the proxy in the first request, or `None` if its node is not complete yet. The rest of the request is not
    /// needed for that, and [`Decoder::next`] returns it.
    pub fn identity(&mut self) -> Result<Option<Identity>, Status> {
        let Some(length) = self.length()? else { return Ok(None) };
        let arrived = &self.buffer[PREFIX_BYTES..];
        let Some(head) = arrived.get(..node_bytes(arrived, length).unwrap_or(length)) else {
            let text = format!("the first xDS request has no complete node within {NODE_BYTES_MAX} bytes");
            return if arrived.len() > NODE_BYTES_MAX {
                Err(Status::resource_exhausted(text))
            } else {
                Ok(None)
            };
        };
        let identity = Identity::decode(Head::decode(head).map_err(invalid_request)?.node)?;
        self.drop_node(length);
        // The copy frees the memory of the node.
        self.buffer = BytesMut::from(&self.buffer[..]);
        Ok(Some(identity))
    }

    /// Returns the next request, or `None` if it is not complete yet.
    pub fn next(&mut self) -> Result<Option<Request>, Status> {
        let Some(length) = self.length()? else { return Ok(None) };
        let length = self.drop_node(length);
        if self.buffer.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        let message = self.buffer.split_to(length).freeze();
        if self.buffer.is_empty() {
            // An idle stream keeps no buffer.
            self.buffer = BytesMut::new();
        }
        Request::decode(message).map(Some).map_err(invalid_request)
    }

    /// Returns the length of the next message, or `None` if it has not arrived yet.
    fn length(&self) -> Result<Option<usize>, Status> {
        let Some(&[is_compressed, a, b, c, d]) = self.buffer.first_chunk() else { return Ok(None) };
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if is_compressed != 0 {
            return Err(Status::unimplemented("an xDS request is compressed; expected no compression"));
        }
        if length > REQUEST_BYTES_MAX {
            let text = format!("an xDS request has {length} bytes; at most {REQUEST_BYTES_MAX} are allowed");
            return Err(Status::resource_exhausted(text));
        }
        Ok(Some(length))
    }

    /// Removes the node from the start of the next message, which has this length. Returns its new length. Envoy repeats
    /// its node of 50 kB in each request.
    fn drop_node(&mut self, length: usize) -> usize {
        let arrived = &self.buffer[PREFIX_BYTES..];
        let Some(field_bytes) = node_bytes(arrived, length) else { return length };
        let (left, dropped) = (length - field_bytes, field_bytes.min(arrived.len()));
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
    fn decode(node: Bytes) -> Result<Identity, Status> {
        let invalid =
            |error| Status::invalid_argument(format!("the node of an xDS request is invalid: {error}"));
        let Node { id, metadata, build } = Node::decode(node).map_err(invalid)?;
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
        if let Some(number) = build.and_then(|build| build.version) {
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
        let resource = message!(discovery::Resource {
            name: name.to_string(),
            version: format!("{version:016x}"),
            resource: Some(message!(Any { type_url: kind.url().into(), value: bytes.to_vec() })),
        });
        let alone = message!(DeltaDiscoveryResponse { resources: vec![resource] });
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
        let head = message!(DeltaDiscoveryResponse {
            type_url: self.kind.url().into(),
            nonce: self.nonce.to_string(),
            removed_resources: self.removed.iter().map(ToString::to_string).collect(),
        });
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

/// Returns the size of the field with the node, if a message of this length starts with it.
fn node_bytes(arrived: &[u8], length: usize) -> Option<usize> {
    let mut rest = arrived.strip_prefix(&[NODE_KEY])?;
    let value_bytes = prost::decode_length_delimiter(&mut rest).ok()?;
    Some(value_bytes.saturating_add(arrived.len() - rest.len())).filter(|bytes| *bytes <= length)
}

fn invalid_request(error: prost::DecodeError) -> Status {
    Status::invalid_argument(format!("expected a DeltaDiscoveryRequest: {error}"))
}

#[cfg(test)]
mod tests {
    use envoy_types::pb::envoy::{
        config::core::v3::{Node, node::UserAgentVersionType},
        r#type::v3::SemanticVersion,
    };

    use super::*;

    #[test]
    fn first_request_needs_an_id_and_a_supported_version() {
        let decode = |id: &str, minor_number| {
            let version = Some(message!(SemanticVersion { major_number: 1, minor_number, patch: 0 }));
            let build = UserAgentVersionType::UserAgentBuildVersion(message!(BuildVersion {
                version,
                metadata: None
            }));
            let node = message!(Node { id: id.into(), user_agent_version_type: Some(build) });
            let decoded = Identity::decode(node.encode_to_vec().into());
            decoded.map_or_else(|status| status.message().into(), |identity| identity.version.to_string())
        };
        assert_eq!(decode(&"a".repeat(256), 23), "1.23.0");
        assert_eq!(decode("web", 22), "Envoy 1.22.0 is too old and is not supported; expected 1.23 or later");
        assert_eq!(decode(&"a".repeat(257), 36), "node.id has 257 bytes; at most 256 are allowed");
        assert!(decode("", 36).contains("has no node.id"));
    }

    #[test]
    fn nodes_are_dropped_however_the_body_is_split() {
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
            assert_eq!(found, [request(0, "1"), request(0, "2"), request(0, ""), request(0, "4")], "{size}");
        }
    }

    #[test]
    fn proxy_is_known_after_a_limited_part_of_the_first_request() {
        // Returns the ID or the error, and the number of pieces of 16 KiB that were needed.
        let start = |node_bytes: usize, is_node_first: bool, rest_bytes: usize| {
            let node = message!(Node { id: "web".into(), cluster: "a".repeat(node_bytes) });
            let node = Request { node: node.encode_to_vec().into(), ..Request::default() }.encode_to_vec();
            let rest = Request { nonce: "a".repeat(rest_bytes), ..Request::default() }.encode_to_vec();
            let message = if is_node_first { [node, rest] } else { [rest, node] }.concat();
            let body = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
            let (mut decoder, mut pieces) = (Decoder::default(), body.chunks(16 << 10).zip(1..));
            let (found, count) = pieces
                .find_map(|(piece, count)| {
                    decoder.push(piece);
                    Some((decoder.identity().transpose()?, count))
                })
                .unwrap();
            if found.is_ok() {
                assert!(decoder.buffer.capacity() <= 16 << 10);
                pieces.for_each(|(piece, _)| decoder.push(piece));
                assert_eq!(decoder.next().unwrap().unwrap().nonce.len(), rest_bytes);
            }
            (found.map(|identity| identity.id.to_string()).map_err(|status| status.code()), count)
        };
        assert_eq!(start(50_000, true, 1 << 20), (Ok("web".into()), 4));
        assert_eq!(start(100, false, 100), (Ok("web".into()), 1));
        assert_eq!(start(1 << 20, true, 0), (Err(tonic::Code::ResourceExhausted), 17));
        assert_eq!(start(100, false, 1 << 20), (Err(tonic::Code::ResourceExhausted), 17));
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
