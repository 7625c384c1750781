//! Messages that keep a replica of the catalog up to date on another agent.

use std::{
    io::{Read, Write},
    pin::Pin,
};

use bytes::Bytes;
use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use serde::{Deserialize, Serialize};
use tokio_stream::Stream;
use uuid::Uuid;

use crate::stale_reason::StaleReason;
use lictor_catalog::{Indexes, ReadScope, ReplicaRow, Secret, Text, msgpack};

/// Requests the changes of the catalog since an index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaRequest {
    /// Whether the server must only have a replica of the datacenter, and sends nothing.
    pub is_preparation: bool,
    /// Name of the datacenter. Empty for that of the server.
    pub datacenter: Text,
    /// Datacenter and index of the replica that the client has. `None` if it has none; it then receives all rows.
    pub known: Option<(Uuid, u64)>,
    /// Value of [`ReplicaEnd::scope`] when the replica was received.
    pub scope: ReadScope,
    /// The client receives only what the owner of this token may read.
    pub token: Secret,
    /// Always set. Without it, a server of 0.4.0 assumes that the client does not check [`ReplicaEnd::digest`].
    pub compares_digests: bool,
    /// The newest version of tables that the client can read. It receives no rows of newer ones. Clients up to version 4
    /// may not send it, so a lower number means 4.
    pub version: u32,
    /// Whether the client uses [`ReplicaEnd::coordinates`].
    pub wants_coordinates: bool,
}

/// A part of the changes of a catalog. A batch has one or several parts, of which only the last one has an `end`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaPart {
    /// Whether the batch has all rows of the catalog. Other rows of the client are then outdated.
    pub is_complete: bool,
    /// Compressed rows in the format of [`pack_rows`].
    pub rows: Bytes,
    pub end: Option<ReplicaEnd>,
    /// Why the server does not accept the token of the request. Otherwise empty.
    pub refusal: String,
    /// ID of the server's own datacenter. Only the first part has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub datacenter_id: Option<Uuid>,
}

/// The end of a batch: the client can now use the rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaEnd {
    pub datacenter_id: Uuid,
    pub indexes: Indexes,
    /// Time since the server's catalog contained all confirmed writes.
    pub age_millis: u64,
    /// Names of the other datacenters that the server knows. `None` if they are the same as in the last batch.
    pub datacenters: Option<Vec<Text>>,
    /// Identifies what the client may read. The replica has nothing else.
    pub scope: ReadScope,
    /// Longest time between two confirmations of the replica while the servers work. 0 if the server has an older
    /// version, which sets neither this nor the following fields.
    pub report_millis: u64,
    /// Whether the server may lack recent writes, so that the client should follow another one.
    pub is_lagging: bool,
    /// Whether a new leader has yet to write failures that the server leaves out of its own DNS responses.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_failures: bool,
    /// Why the catalog of the server is stale. `None` if it is current.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stale_reason: Option<StaleReason>,
    /// Digest that the replica must have with this batch. Only some batches have one.
    pub digest: Option<u64>,
    /// The network coordinates that have changed since the last batch on this connection. They are sent only while the
    /// replica has a prepared query with `Near`.
    #[serde(skip_serializing_if = "Bytes::is_empty")]
    pub coordinates: Bytes,
}

/// The parts that a server sends. Each one is created when the connection can send it.
pub type ReplicaParts = Pin<Box<dyn Stream<Item = ReplicaPart> + Send>>;

/// A part is complete when its rows have this size before compression. A larger row is sent alone.
const PART_BYTES: usize = 256 << 10;
/// Maximum size of a part before compression. A server never sends a larger one.
const UNPACKED_BYTES_MAX: u64 = 64 << 20;

/// Encodes rows in parts of limited size.
///
/// # Errors
/// If a row cannot be encoded.
pub fn pack_rows(rows: impl IntoIterator<Item = ReplicaRow>) -> Result<Vec<Bytes>, String> {
    pack_all(&mut rows.into_iter())
}

fn pack_all(rows: &mut dyn Iterator<Item = ReplicaRow>) -> Result<Vec<Bytes>, String> {
    let (mut parts, mut part) = (Vec::new(), Vec::new());
    for row in rows {
        msgpack::append(&mut part, &row)?;
        if part.len() >= PART_BYTES {
            parts.push(pack(&part)?);
            part.clear();
        }
    }
    if !part.is_empty() {
        parts.push(pack(&part)?);
    }
    Ok(parts)
}

fn pack(part: &[u8]) -> Result<Bytes, String> {
    let mut packed = DeflateEncoder::new(Vec::new(), Compression::fast());
    let written = packed.write_all(part).and_then(|()| packed.finish());
    written.map(Bytes::from).map_err(|error| error.to_string())
}

/// Decodes the rows of a part, which may be empty. Also returns their size before compression.
///
/// # Errors
/// If the bytes are not from [`pack_rows`], or from a newer version with other rows.
pub fn unpack_rows(packed: &[u8]) -> Result<(Vec<ReplicaRow>, usize), String> {
    if packed.is_empty() {
        return Ok(Default::default());
    }
    let mut bytes = Vec::new();
    let mut unpacked = DeflateDecoder::new(packed).take(UNPACKED_BYTES_MAX + 1);
    unpacked.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > UNPACKED_BYTES_MAX {
        return Err(format!("it has more than {UNPACKED_BYTES_MAX} bytes"));
    }
    Ok((msgpack::decode_all(&bytes)?, bytes.len()))
}
