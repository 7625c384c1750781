//! The parameter `merge-central-config`: shows proxies with the defaults of the config entries.

use std::{borrow::Cow, sync::Arc};

use super::{blocking_query::Scope, call::Call, proxy::stored_proxy};
use crate::catalog::{Instance, Service, View};

pub const PARAMETER: &str = "merge-central-config";

impl Call {
    /// Returns the scope of a read of instances, with the config entries if the response depends on them.
    pub(super) fn with_central_config(&self, scope: Scope) -> Scope {
        if self.query.has(PARAMETER) { Scope::WithConfigEntries(scope.into()) } else { scope }
    }

    /// Returns an instance as the request wants to see it.
    pub(super) fn merged<'a>(&self, view: &View, instance: &'a Instance) -> Cow<'a, Instance> {
        let is_wanted = self.query.has(PARAMETER) && &*instance.service.kind == "connect-proxy";
        let proxy = instance.service.proxy.as_ref().filter(|_| is_wanted);
        let Some(mut settings) = proxy.and_then(|proxy| proxy.settings().ok()) else {
            return Cow::Borrowed(instance);
        };
        view.unfiltered().merge_central_config(&mut settings);
        let service =
            Arc::new(Service { proxy: stored_proxy(settings), ..Service::clone(&instance.service) });
        Cow::Owned(Instance { service, ..instance.clone() })
    }
}
