//! The decoders of the HTTP API, with which Consul's stored objects are read.

use lictor_catalog::{
    Check, Node, Query, Secret, Service, Text,
    syntax::decode::{Malformed, Object, Settings},
};
use lictor_check::ServiceDefinition;

/// Decodes a service that is registered at an agent with this token, as the HTTP API does.
pub type DecodeService = fn(Object, Secret) -> Result<ServiceDefinition, String>;

/// Functions that decode request bodies. Consul stores its objects in almost the same form, so a move accepts exactly what
/// a client could have written. The API provides these functions, because it depends on this crate to restore a snapshot.
pub struct Decoders {
    /// Decodes a node of the catalog, without its datacenter.
    pub node: fn(&Object) -> Result<Node, Malformed>,
    pub service: fn(&Object) -> Result<Service, Malformed>,
    pub check: fn(&Object) -> Result<Check, Malformed>,
    /// Decodes a prepared query that has its ID already.
    pub query: fn(&Object) -> Result<Query, Malformed>,
    /// Returns the stored form of the settings of an auth method.
    pub settings_text: fn(&Settings) -> Text,
}
