//! The parameters that select nodes and instances: `tag`, `node-meta`, `peer` and `filter`.

use super::Call;
use crate::http::response::HttpError;
use lictor_catalog::{Instance, Node, filter::Shape};

/// Returns whether a request selects an instance. It has its own copy of the parameters, so that a waiting request need
/// not keep its [`Call`].
pub type InstanceTest = Box<dyn Fn(&Instance) -> bool + Send + Sync>;

impl Call {
    /// Whether a node has all metadata given by `node-meta`.
    pub fn wants_node(&self, node: &Node) -> bool {
        self.query.all("node-meta").all(|pair| has_meta(node, pair))
    }

    /// Returns the test for the parameters `node-meta` and `filter`. `None` if the request has neither.
    pub fn record_test<S: Shape<Record = Instance> + 'static>(
        &self,
    ) -> Result<Option<InstanceTest>, HttpError> {
        if !self.query.has("node-meta") && !self.query.has("filter") {
            return Ok(None);
        }
        let (node_meta, filter) = (self.query.copies("node-meta"), self.filter::<S>()?);
        Ok(Some(Box::new(move |instance: &Instance| {
            node_meta.iter().all(|pair| has_meta(&instance.node, pair)) && filter.matches(instance)
        })))
    }

    /// Works like `record_test`, but an instance must also have all requested tags. No instance is selected if the
    /// parameter `peer` is present, because none is imported from a peer.
    pub fn instance_test<S: Shape<Record = Instance> + 'static>(
        &self,
    ) -> Result<Option<InstanceTest>, HttpError> {
        let (tags, test) = (self.query.copies("tag"), self.record_test::<S>()?);
        if self.query.get("peer").is_some() {
            return Ok(Some(Box::new(|_: &Instance| false)));
        }
        if tags.is_empty() {
            return Ok(test);
        }
        Ok(Some(Box::new(move |instance: &Instance| {
            tags.iter().all(|tag| instance.has_tag(tag)) && test.as_ref().is_none_or(|test| test(instance))
        })))
    }
}

/// Returns whether a node has metadata that is written as `key:value`. An empty `pair` matches every node.
pub fn has_meta(node: &Node, pair: &str) -> bool {
    let (key, wanted) = pair.split_once(':').unwrap_or((pair, ""));
    pair.is_empty()
        || node.meta.as_ref().and_then(|meta| meta.get(key)).is_some_and(|value| **value == *wanted)
}
