//! Copies of the catalog or of a part of it: the rows of snapshots, and replicas.

pub(crate) mod digest;
pub(crate) mod digest_fields;
pub(crate) mod former;
pub(crate) mod named_nodes;
pub(crate) mod permitted;
pub(crate) mod replica;
pub(crate) mod rows;
