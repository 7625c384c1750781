//! Encodes and decodes the large types of the catalog for other crates. Each crate that calls `msgpack` with one of them
//! compiles the code for all of its records again, and this crate has that code anyway.

use lictor_catalog::{AclExport, Command, Export, ReplicaRow, Row, msgpack};

pub fn command_bytes(command: &Command) -> usize {
    msgpack::bytes_of(command)
}

pub fn row_bytes(row: &Row) -> usize {
    msgpack::bytes_of(row)
}

pub fn replica_row_bytes(row: &ReplicaRow) -> usize {
    msgpack::bytes_of(row)
}

pub fn encode_export(export: Option<&Export>) -> Result<Vec<u8>, String> {
    msgpack::encode(&export)
}

pub fn encode_acl_export(export: Option<&AclExport>) -> Result<Vec<u8>, String> {
    msgpack::encode(&export)
}

pub fn decode_export(name: &str, bytes: &[u8]) -> Result<Option<Export>, String> {
    Export::decode(name, bytes)
}
