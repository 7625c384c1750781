//! The values that servers send for an Envoy proxy.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::subject::Subject;
use lictor_catalog::{
    Authorization, Catalog, Denied, Instance, Service, Text, Topic, View,
    acl::{Operation, Resource, Right},
    config_entry::{
        self, Chain, EntryBody, EntryKind, GLOBAL, IntentionList, ProxyDefaults, ServiceDefaults, WILDCARD,
    },
    fold, fold_key,
};
use lictor_rpc::Failure;

/// Everything that a proxy needs and that only a token with `service:write` for its service gets, except the leaf. It
/// is one value, because each feed of a token costs a task and a blocking query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyData {
    /// The name of the node, and the proxy. `None` for a proxy that is registered on the agent.
    pub registration: Option<(Text, Arc<Service>)>,
    pub service_defaults: Option<Box<ServiceDefaults>>,
    pub proxy_defaults: Option<Box<ProxyDefaults>>,
    pub mesh: config_entry::Mesh,
    pub intentions: Arc<IntentionList>,
    /// The scope of the token in this datacenter. `None` without access control.
    pub scope: Option<Uuid>,
}

/// The discovery chain of an upstream, or why there is none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Routes {
    Chain(Arc<Chain>),
    /// The token may not read the service.
    Denied,
    /// The config entries contradict each other for this reason.
    Invalid(Text),
}

impl ProxyData {
    /// Reads the data from the catalog of a server. `None` if the subject has a node without this proxy, or if the token
    /// may not know of the proxy.
    ///
    /// # Errors
    /// If the token may not act as the service of the proxy.
    pub(super) fn read(
        view: &View,
        subject: &Subject,
        allows_by_default: bool,
    ) -> Result<Option<Self>, Failure> {
        let catalog = view.unfiltered();
        let Some(service) = service_of(catalog, subject) else { return Ok(None) };
        if let Some(authorization) = view.authorization() {
            let may =
                |resource, operation, name: &str| authorization.may(&Right::new(resource, operation, name));
            let may_know = subject.node.is_empty()
                || may(Resource::Service, Operation::Write, service)
                || may(Resource::Service, Operation::Read, service)
                    && may(Resource::Node, Operation::Read, &subject.node);
            if !may_know {
                return Ok(None);
            }
            require(authorization, &Right::new(Resource::Service, Operation::Write, &**service))?;
        }
        Ok(Some(ProxyData {
            registration: instance_of(catalog, subject).map(|it| (it.node.name.clone(), it.service.clone())),
            service_defaults: catalog.service_defaults(service).cloned().map(Box::new),
            proxy_defaults: catalog.proxy_defaults().cloned().map(Box::new),
            mesh: match catalog.config_entry(EntryKind::Mesh, "mesh").map(|entry| &entry.body) {
                Some(EntryBody::Mesh(mesh)) => mesh.clone(),
                _ => config_entry::Mesh::default(),
            },
            intentions: IntentionList::new(allows_by_default, catalog.intentions_to(service)).into(),
            scope: scope_of(view),
        }))
    }

    /// Returns the topics of what [`ProxyData::read`] reads.
    pub(super) fn topics(catalog: &Catalog, subject: &Subject) -> Vec<Topic> {
        let mut topics = vec![
            EntryKind::ProxyDefaults.topic(GLOBAL),
            EntryKind::Mesh.topic("mesh"),
            EntryKind::Intentions.topic(WILDCARD),
        ];
        if let Some(service) = service_of(catalog, subject) {
            topics
                .extend([EntryKind::ServiceDefaults, EntryKind::Intentions].map(|kind| kind.topic(service)));
        }
        topics.extend((!subject.node.is_empty()).then(|| Topic::Node(fold_key(&subject.node))));
        topics
    }
}

/// Returns the scope of the token that reads a catalog. `None` without access control.
pub(super) fn scope_of(view: &View) -> Option<Uuid> {
    view.authorization().map(|authorization| authorization.read_scope().services)
}

/// Fails if a token lacks a right.
pub(super) fn require(authorization: &Authorization, right: &Right<'_>) -> Result<(), Failure> {
    authorization.check(right).map_err(|denied| failure(authorization, denied))
}

/// Fails if a token can act as no service. The error is the same for all proxies, and for those that do not exist.
pub(super) fn require_any_service(authorization: &Authorization) -> Result<(), Failure> {
    authorization
        .check_any(Resource::Service, Operation::Write)
        .map_err(|denied| failure(authorization, denied))
}

fn failure(authorization: &Authorization, denied: Denied) -> Failure {
    if authorization.is_unchecked() { Failure::unchecked_token() } else { denied.into() }
}

fn instance_of<'a>(catalog: &'a Catalog, subject: &Subject) -> Option<&'a Arc<Instance>> {
    catalog.node(&fold(&subject.node))?.instance(&fold(&subject.name))
}

/// Returns the name of the service for which the proxy accepts connections.
fn service_of<'a>(catalog: &'a Catalog, subject: &'a Subject) -> Option<&'a Text> {
    if subject.node.is_empty() {
        return Some(&subject.name);
    }
    let service = &instance_of(catalog, subject)?.service;
    service.mesh_name().filter(|_| !service.connect_native)
}
