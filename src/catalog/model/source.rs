//! The metadata that marks what lictor has copied from a container engine or from Kubernetes.

use super::record::Service;

/// Key of the metadata of an instance or node. Its value says in words where the record comes from.
pub const SOURCE_KEY: &str = "lictor-source";

const CONTAINER: &str = "container ";

/// Returns the source of the instances of a container.
pub fn container_source(name: &str) -> String {
    format!("{CONTAINER}{name}")
}

/// Returns the name of the container in a source. `None` for other sources.
pub fn container_in(source: &str) -> Option<&str> {
    source.strip_prefix(CONTAINER)
}

impl Service {
    /// Returns where a copied instance comes from, such as `container web`. `None` for other instances.
    pub fn source(&self) -> Option<&str> {
        self.meta.as_ref()?.get(SOURCE_KEY).map(|source| &**source)
    }
}
