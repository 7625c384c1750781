//! Finds out which datacenter writes a host or an invitation.

use crate::http::request::Call;
use lictor_admission::decide::invite::InvitationBody;
use lictor_catalog::{Catalog, HostRole, Text};
use lictor_cluster::{Consistency, Place, Sender};

/// Returns the datacenter that executes a write of a host or an invitation. `None` if it is this one, or if its leader
/// must decide.
pub fn writer(call: &Call, sender: Sender) -> Option<Text> {
    let cluster = &call.api.cluster;
    cluster.server()?;
    let primary = cluster.token_resolver().primary_datacenter();
    let catalog = cluster.read_source().catalog();
    if !catalog.manages_own_hosts() {
        return Some(primary);
    }

    // Only the leader knows the state of the link, and is certain to have the newest invitations.
    let has_leader = match cluster.place(Consistency::Leader, sender) {
        Some(Place::Leader { .. }) => return None,
        place => place.is_some() || sender == Sender::Server,
    };
    let Some(owner) = owner(call, &catalog) else { return Some(primary) };
    let is_written_by_owner = match owner == *call.api.datacenter() {
        // Without a leader here, the primary datacenter can still revoke a stolen host.
        true => has_leader || is_primary_unreachable(call),
        false => catalog.is_linked(&owner) && is_primary_unreachable(call),
    };
    Some(if is_written_by_owner { owner } else { primary })
}

/// Returns whether this server of a secondary datacenter knows that it cannot reach the primary one.
pub fn is_primary_unreachable(call: &Call) -> bool {
    let cluster = &call.api.cluster;
    let primary = cluster.token_resolver().primary_datacenter();
    cluster.server().is_some_and(|server| server.link().is_down())
        || cluster.known_datacenters().get(&primary).is_err()
}

/// Returns the datacenter of the host or invitation that a request writes. `None` if only the primary datacenter may
/// execute the request, which also reports invalid ones.
pub fn owner(call: &Call, catalog: &Catalog) -> Option<Text> {
    if let Some((datacenter, node)) = call.rest.split_once('/') {
        return (node != "*").then(|| datacenter.to_lowercase().into());
    }
    if call.rest.is_empty() {
        let body: InvitationBody = call.optional_body().ok()?.decode().ok()?;
        return body.existing_datacenter();
    }
    let invitation = catalog.invitation(call.rest.parse().ok()?)?;
    (invitation.role != HostRole::Datacenter).then(|| invitation.datacenter.clone())
}
