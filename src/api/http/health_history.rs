//! The history of health that a server keeps: what the HTTP API asks of it.

use lictor_catalog::{View, acl::Resource};
use lictor_client::routes::{CheckHistory, EventList, InstanceList, Position, Time};

/// A history, as the HTTP API sees it. Errors are texts for the client.
pub trait HealthHistory: Send + Sync {
    /// Returns the newest `limit` events. With `before`, they are older than that position of an earlier response.
    fn events(&self, query: HistoryQuery, limit: usize, before: Option<Position>) -> Reading<'_, EventList>;

    /// Returns the instances in the time of the query, with their outages.
    fn instances(&self, query: HistoryQuery) -> Reading<'_, InstanceList>;

    /// Returns the checks that fail or flap now. It reads no file.
    fn checks(&self, query: HistoryQuery) -> Reading<'_, Vec<CheckHistory>>;
}

pub type Reading<'a, T> = futures_util::future::BoxFuture<'a, Result<T, String>>;

/// Selects a part of a history.
pub struct HistoryQuery {
    /// The catalog, with the rights of the caller.
    pub view: View,
    /// Empty for all services.
    pub services: Vec<String>,
    pub node: Option<String>,
    /// Only lists of instances use it.
    pub tag: Option<String>,
    pub since: Time,
    pub until: Time,
}

impl HistoryQuery {
    /// Returns whether the caller may read about this service on this node. `service` is empty for the node itself.
    pub fn may_read(&self, node: &str, service: &str) -> bool {
        self.view.has(Resource::Node, node)
            && (service.is_empty() || self.view.has(Resource::Service, service))
    }

    /// Returns whether the query selects this service on this node, and the caller may read it. It selects a node
    /// whatever services that has.
    pub fn selects(&self, node: &str, service: &str) -> bool {
        let has_service = || self.services.iter().any(|wanted| wanted.eq_ignore_ascii_case(service));
        self.node.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(node))
            && (service.is_empty() || self.services.is_empty() || has_service())
            && self.may_read(node, service)
    }
}
