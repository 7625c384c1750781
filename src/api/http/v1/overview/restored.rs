//! What `lictor import` must know about a restored snapshot of Consul.

use lictor_catalog::{
    Session, View,
    acl::{Operation, Resource, Right},
    fold,
};
use lictor_consul::import::restored::{self, Restored};

/// Returns the datacenter and the index of the snapshot, and on what its remaining sessions depend. `None` if
/// there was no such restore.
///
/// The sessions are those that the caller could end by a write to their node. So it learns of each one that it must
/// spare, and needs no right for sessions. Their IDs are left out.
pub(super) fn find(view: &View) -> Option<Restored> {
    let catalog = view.unfiltered();
    let origin = catalog.consul_origin()?;
    let may_end = |session: &Session| {
        let right = Right::new(Resource::Node, Operation::Write, &*session.node);
        view.authorization().is_none_or(|authorization| authorization.may(&right))
    };
    let describe = |session: &Session| {
        let node = catalog.node(&fold(&session.node));
        let checks =
            node.map(|node| node.find_checks(session.all_checks().map(|id| &**id))).unwrap_or_default();
        let services = session.all_checks().filter_map(|id| Some(&checks.get(&fold(id))?.service_id));
        restored::Session {
            node: session.node.to_string(),
            checks: session.all_checks().map(ToString::to_string).collect(),
            instances: services.filter(|id| !id.is_empty()).map(ToString::to_string).collect(),
        }
    };
    let remaining = catalog.sessions().filter(|session| session.created <= origin.index && may_end(session));
    let sessions = remaining.map(|session| describe(session)).collect();
    Some(Restored { datacenter: origin.datacenter.to_string(), index: origin.index, sessions })
}
