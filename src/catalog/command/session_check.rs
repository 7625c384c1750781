//! Checks of the type `session`, which pass while their node has a session with the name `Definition.SessionName`.

use std::sync::Arc;

use crate::{Catalog, Check, Session, SessionCheck, Text, fold};

const KIND: &str = "session";

impl Check {
    /// Returns the name of the session that this check follows. `None` for other types of checks, and without a name.
    pub fn session_name(&self) -> Option<Text> {
        let definition = self.definition.as_ref().filter(|_| self.kind.eq_ignore_ascii_case(KIND))?;
        let definition: serde_json::Value = serde_json::from_str(definition).ok()?;
        definition["SessionName"].as_str().map(Text::from)
    }
}

impl Session {
    /// Removes the checks that follow this session from those on which it depends. Such a check is critical until the
    /// session exists, so it would prevent its creation.
    pub fn remove_following_checks(&mut self, catalog: &Catalog) {
        let Some(node) = catalog.node(&fold(&self.node)) else { return };
        let given = self.clone();
        let checks = node.find_checks(given.all_checks().map(|id| &**id));
        let is_kept = |id: &Text| {
            let followed = checks.get(&fold(id)).and_then(|check| check.session_name());
            followed.is_none_or(|name| name != given.name)
        };
        let kept_ids = |ids: &Arc<[Text]>| ids.iter().filter(|id| is_kept(id)).cloned().collect();
        let kept_checks =
            |all: &Arc<[SessionCheck]>| all.iter().filter(|check| is_kept(&check.id)).cloned().collect();
        self.node_checks = given.node_checks.as_ref().map(kept_ids);
        self.checks = given.checks.as_ref().map(kept_ids);
        self.service_checks = given.service_checks.as_ref().map(kept_checks);
    }
}
