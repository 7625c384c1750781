//! Structures that find instances and checks without reading all of them.

pub(crate) mod address_index;
pub(crate) mod check_owners;
pub(crate) mod failing;
pub(crate) mod group;
pub(crate) mod node_instances;
