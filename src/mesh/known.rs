//! Returns what an agent already has for a service, for explanations. It asks no server, and requests no certificate.

use std::sync::Arc;

use super::{state::Mesh, subject::Kind, value::Value};
use lictor_catalog::config_entry::IntentionList;
use lictor_io::mutex::lock;

impl Mesh {
    /// Returns the time until the first leaf of a service expires, in seconds. `None` if this agent has none.
    pub fn leaf_left_secs(&self, service: &str) -> Option<i64> {
        let table = lock(&self.table);
        let feeds = table.followed(Kind::Leaf).filter(|(subject, _)| *subject.name == *service);
        let ends = feeds.filter_map(|(_, feed)| Some(feed.borrow().content()?.leaf.as_ref()?.not_after_secs));
        ends.min().map(|end_secs| end_secs - (self.settings.clock)())
    }

    /// Returns the intentions with which this agent decides about connections to a service.
    pub fn known_intentions(&self, service: &str) -> Option<Arc<IntentionList>> {
        let table = lock(&self.table);
        let mut feeds = table.followed(Kind::Intentions).filter(|(subject, _)| *subject.name == *service);
        feeds.find_map(|(_, feed)| match &feed.borrow().content()?.value {
            Value::Intentions(intentions) => Some(intentions.clone()),
            _ => None,
        })
    }
}
