//! Fuzz target for the requests of an xDS stream.

use std::sync::Arc;

use envoy_types::pb::envoy::config::core::v3::Node;
use prost::Message;

use super::{
    delta::{Completeness, Config, Delta, Wanted},
    resources::{Resource, ResourceType},
    wire::{Decoder, Encoded, ErrorDetail, Request},
};
use lictor_io::message;

/// Passes the input to a stream in small pieces. No request may cause more than one response of each type.
pub fn requests(input: &[u8]) -> bool {
    let (mut decoder, mut delta, mut is_accepted) = (Decoder::default(), Delta::default(), false);
    let wanted = |(kind, name): (ResourceType, &str)| {
        let endpoints = (kind == ResourceType::Cluster).then(|| name.into());
        let resource = Resource { kind, name: name.into(), bytes: "x".into(), endpoints };
        Wanted { resource: Arc::new(Encoded::new(resource)), is_confirmed: true }
    };
    let resources =
        ResourceType::ALL.into_iter().flat_map(|kind| [(kind, "a"), (kind, "b")]).map(wanted).collect();
    delta.configure(Config { resources, completeness: Completeness::Current });
    for piece in input.chunks(7) {
        decoder.push(piece);
        if !is_accepted {
            let Ok(identity) = decoder.identity() else { return false };
            is_accepted = identity.is_some();
        }
        while is_accepted && let Some(request) = decoder.next().transpose() {
            let Ok(request) = request else { return false };
            if delta.receive(request).is_err() {
                return false;
            }
            let responses = std::iter::from_fn(|| delta.next().map(|response| response.encode()));
            assert!(responses.take(99).count() <= ResourceType::ALL.len());
        }
    }
    is_accepted
}

/// Returns for each type a stream that subscribes, rejects a response, and accepts one.
pub fn seeds() -> Vec<Vec<u8>> {
    let stream = |kind: ResourceType| {
        let head = Request { type_url: kind.url().into(), ..Request::default() };
        let first = Request {
            node: message!(Node { id: "web-proxy".into() }).encode_to_vec().into(),
            subscribe: vec!["a".into(), "b".into()],
            initial_versions: [("c".into(), "1f".into())].into(),
            ..head.clone()
        };
        let rejection =
            Request { nonce: "1".into(), error: Some(ErrorDetail { message: "no".into() }), ..head.clone() };
        let last = Request { nonce: "2".into(), unsubscribe: vec!["a".into()], ..head };
        let frame = |it: Request| {
            [vec![0], (it.encoded_len() as u32).to_be_bytes().into(), it.encode_to_vec()].concat()
        };
        [first, rejection, last].map(frame).concat()
    };
    ResourceType::ALL.map(stream).into()
}
