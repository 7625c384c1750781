//! The catalog's rows of one node, as they are sent to its agent, and their digest. Two copies with the same rows have
//! the same digest, also if their indexes differ.

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use lictor_catalog::{
    Check, Node, NodeEntry, Service,
    msgpack::{self, bytes_of},
};

/// A node with its checks and services. Empty if the node does not exist.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rows {
    pub node: Option<Node>,
    /// The checks of the node itself.
    pub checks: Vec<Check>,
    pub services: Vec<ServiceRows>,
}

/// A service and its checks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceRows {
    pub service: Service,
    pub checks: Vec<Check>,
}

/// Some rows of a node. A response consists of one or several of these messages.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeResponse {
    /// Whether the client's rows are up to date. This message then contains no rows.
    pub same: bool,
    /// The command version of the server. Without it, a client agent of 0.4.0 does not add missing named ports.
    pub command_version: u32,
    /// See [`Handler::session_checks`](super::Handler::session_checks).
    pub session_checks: Option<Vec<lictor_catalog::Text>>,
    pub node: Option<Node>,
    pub checks: Vec<Check>,
    pub services: Vec<ServiceRows>,
}

impl NodeResponse {
    pub fn add_to(self, rows: &mut Rows) {
        rows.node = self.node.or(rows.node.take());
        rows.checks.extend(self.checks);
        for row in self.services {
            match rows.services.last_mut() {
                Some(last) if last.service.id == row.service.id => last.checks.extend(row.checks),
                _ => rows.services.push(row),
            }
        }
    }
}

impl Rows {
    /// Returns a digest of all rows without their indexes. It is empty if the node does not exist.
    pub fn digest(entry: Option<&NodeEntry>) -> Bytes {
        let Some(entry) = entry else { return Bytes::new() };
        let mut digest = Digest::of(entry.node());
        entry.checks().iter().for_each(|check| digest.check(check));
        for instance in entry.instances() {
            digest.service(&instance.service);
            instance.checks.iter().for_each(|check| digest.check(check));
        }
        digest.end()
    }

    /// Returns the same digest as [`Rows::digest`] for the entry from which these rows were created.
    pub fn own_digest(&self) -> Bytes {
        let Some(node) = &self.node else { return Bytes::new() };
        let mut digest = Digest::of(node);
        self.checks.iter().for_each(|check| digest.check(check));
        for row in &self.services {
            digest.service(&row.service);
            row.checks.iter().for_each(|check| digest.check(check));
        }
        digest.end()
    }

    pub fn of(entry: Option<&NodeEntry>) -> Rows {
        let mut rows = Rows::default();
        Rows::parts(entry).into_iter().for_each(|part| part.add_to(&mut rows));
        rows
    }

    /// Splits the rows into messages of limited size. Returns at least one.
    pub(super) fn parts(entry: Option<&NodeEntry>) -> Vec<NodeResponse> {
        let (mut parts, mut part, mut bytes) = (Vec::new(), NodeResponse::default(), 0);
        let mut start_part_if_full = |record_bytes: usize, part: &mut NodeResponse| {
            if bytes > 0 && bytes + record_bytes > PART_BYTES {
                parts.push(std::mem::take(part));
                bytes = 0;
            }
            bytes += record_bytes;
        };
        let Some(entry) = entry else { return vec![part] };
        start_part_if_full(bytes_of(&**entry.node()), &mut part);
        part.node = Some(Node::clone(entry.node()));
        for check in entry.checks().iter() {
            start_part_if_full(bytes_of(&**check), &mut part);
            part.checks.push(Check::clone(check));
        }
        for instance in entry.instances() {
            let row = || ServiceRows { service: Service::clone(&instance.service), checks: Vec::new() };
            let service_bytes = bytes_of(&*instance.service);
            start_part_if_full(service_bytes, &mut part);
            part.services.push(row());
            for check in instance.checks.iter() {
                start_part_if_full(bytes_of(&**check), &mut part);
                // If a part begins with a check, its service is repeated.
                if part.services.is_empty() {
                    start_part_if_full(service_bytes, &mut part);
                    part.services.push(row());
                }
                part.services.last_mut().into_iter().for_each(|last| last.checks.push(Check::clone(check)));
            }
        }
        parts.push(part);
        parts
    }
}

/// Target size of a message, a quarter of the maximum. A larger record is sent alone.
const PART_BYTES: usize = 1 << 20;

/// Computes a digest of records in their order, without their indexes.
struct Digest(Context);

impl Digest {
    fn of(node: &Node) -> Digest {
        let mut digest = Digest(Context::new(&SHA256));
        digest.add(&Node { created: 0, modified: 0, ..node.clone() });
        digest
    }

    fn service(&mut self, service: &Service) {
        self.add(&Service { created: 0, modified: 0, ..service.clone() });
    }

    fn check(&mut self, check: &Check) {
        self.add(&Check { created: 0, modified: 0, ..check.clone() });
    }

    fn add(&mut self, record: &impl Serialize) {
        match msgpack::encode(record) {
            Ok(bytes) => {
                self.0.update(&(bytes.len() as u64).to_le_bytes());
                self.0.update(&bytes);
            }
            // A random digest never matches, so the rows are fetched.
            Err(_) => self.0.update(&fastrand::u64(..).to_le_bytes()),
        }
    }

    fn end(self) -> Bytes {
        Bytes::copy_from_slice(self.0.finish().as_ref())
    }
}
