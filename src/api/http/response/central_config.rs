//! Shows proxies with the defaults of the config entries, at an agent and with the parameter `merge-central-config`.

use std::{borrow::Cow, sync::Arc};

use super::proxy::stored_proxy;
use crate::http::request::{Call, Scope};
use lictor_catalog::{Catalog, Instance, ProxySettings, Service, Topic, View};

pub const PARAMETER: &str = "merge-central-config";

impl Call {
    /// Returns the scope of a read of instances, with the config entries if the response depends on them.
    pub(crate) fn with_central_config(&self, scope: Scope) -> Scope {
        if self.query.has(PARAMETER) { Scope::WithConfigEntries(scope.into()) } else { scope }
    }

    /// Returns an instance as the request wants to see it.
    pub(crate) fn merged<'a>(&self, view: &View, instance: &'a Instance) -> Cow<'a, Instance> {
        let merged = self.query.has(PARAMETER).then(|| with_defaults(view.unfiltered(), &instance.service));
        match merged.flatten() {
            Some(service) => Cow::Owned(Instance { service, ..instance.clone() }),
            None => Cow::Borrowed(instance),
        }
    }
}

/// Returns a proxy with the defaults of the config entries. `None` for other services.
pub(crate) fn with_defaults(catalog: &Catalog, service: &Service) -> Option<Arc<Service>> {
    let mut settings = proxy_settings(service)?;
    catalog.merge_central_config(&mut settings);
    Some(Arc::new(Service { proxy: stored_proxy(settings), ..service.clone() }))
}

/// Returns the topics of the config entries that [`with_defaults`] reads.
pub(crate) fn topics(service: &Service) -> Vec<Topic> {
    proxy_settings(service).map_or_else(Vec::new, |settings| settings.central_config_topics())
}

fn proxy_settings(service: &Service) -> Option<ProxySettings> {
    service.proxy.as_ref().filter(|_| &*service.kind == "connect-proxy")?.settings().ok()
}
