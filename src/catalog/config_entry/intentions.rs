//! The kind `service-intentions`: which services may connect to one destination.

use super::fields::fields;
use crate::{catalog::Text, syntax::decode::Unsupported};

fields! {
    pub(crate) struct ServiceIntentions {
        sources: Vec<IntentionSource>,
        _jwt: Unsupported = "JWT",
    }

    pub(crate) struct IntentionSource { name: Text, action: Text }
}

impl ServiceIntentions {
    pub(super) fn normalize(&mut self, _: &str) -> Result<(), String> {
        if self.sources.is_empty() { Err("At least one source is required".into()) } else { Ok(()) }
    }

    pub(super) fn has_permissions(&self) -> bool {
        self.sources.iter().any(|source| source.action.is_empty())
    }
}
