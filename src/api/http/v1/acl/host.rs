//! `/v1/acl/hosts` and `/v1/acl/host`, which Consul does not have: they list the invited hosts, change and remove them.

use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::Method;

use super::{
    encode,
    invitation::{catalog_for_hosts, primary_catalog, settle, write},
    shared::authorization,
};
use crate::http::{
    forwarding::datacenter::not_copied,
    request::Call,
    response::{HttpError, Outcome, Reply},
};
use lictor_admission::decide::{
    remove::{end_host, end_hosts, end_invitations, last_removed},
    services::{ChangeError, HostBody},
};
use lictor_catalog::{HostIdentity, HostWrite, fold_key};
use lictor_client::routes::{Host, Revoked, Role};

const SECOND_NANOS: u64 = 1_000_000_000;

/// Lists the hosts of this datacenter, with what gossip knows of them.
pub async fn list(call: Call) -> Outcome {
    authorization(&call)?;
    let server = call.api.cluster.require_server()?;
    let (catalog, members) =
        (call.api.cluster.read_source().catalog(), call.api.cluster.members().borrow().clone());
    let describe = |host: &HostIdentity| {
        let member = members.get(&fold_key(&host.node));
        let agent = host.agent.as_ref();
        let stored_version = agent.map_or("", |agent| &agent.version);
        let expires_secs = agent.and_then(|agent| u64::try_from(agent.expires_secs).ok());
        Host {
            node: host.node.to_string(),
            datacenter: host.datacenter.to_string(),
            role: Role::of_host(host),
            ephemeral: host.is_ephemeral,
            services: host.services.iter().map(ToString::to_string).collect(),
            version: member.map_or(stored_version, |member| member.tag_or_empty("lictor")).into(),
            status: member.map_or_else(|| "unknown".into(), |member| member.status.to_string()),
            last_contact: server.last_contact(&host.node).and_then(whole_seconds),
            expires: expires_secs.and_then(|secs| whole_seconds(secs.saturating_mul(SECOND_NANOS))),
            key_since: agent.and_then(|agent| whole_seconds(agent.key_since)),
        }
    };
    Reply::serialized(&Vec::from_iter(catalog.hosts(call.api.datacenter()).map(|(_, host)| describe(host))))
}

/// Formats a time in nanoseconds since 1970 without the fraction of its second. `None` if it is not set.
fn whole_seconds(nanos: u64) -> Option<String> {
    (nanos >= SECOND_NANOS).then(|| encode::time(nanos - nanos % SECOND_NANOS))
}

pub async fn handle(call: Call) -> Outcome {
    let catalog = catalog_for_hosts(&call)?;
    let (datacenter, node) = named_host(&call)?;
    if call.method == Method::DELETE {
        return if node == "*" {
            remove_datacenter(&call, datacenter).await
        } else {
            remove(&call, datacenter, node).await
        };
    }
    let body: HostBody = call
        .optional_body()
        .and_then(|body| body.decode())
        .map_err(|error| HttpError::bad(error.to_string()))?;
    let primary = call.api.cluster.token_resolver().primary_datacenter();
    let change = body.write(&catalog, authorization(&call)?.token(), &primary, (datacenter, node))?;
    write(&call, change).await?;
    let warning = settle(&call, datacenter).await;
    // A waiting datacenter copies new and removed hosts, but no changed ones.
    let waits = primary == *call.api.datacenter()
        && catalog.waiting_datacenters().iter().any(|name| name.eq_ignore_ascii_case(datacenter));
    let warning = if waits { not_copied(datacenter, &primary) } else { warning };
    Ok(Reply::flag(true).with_warning(&warning))
}

/// Fails as the deletion of the host would, but changes nothing. It has a route of its own, because a server that ignores a
/// parameter would delete the host.
pub async fn check_revocation(call: Call) -> Outcome {
    let (datacenter, node) = named_host(&call)?;
    end_host(&*catalog_for_hosts(&call)?, authorization(&call)?.token(), datacenter, node)?;
    Ok(Reply::flag(true))
}

fn named_host(call: &Call) -> Result<(&str, &str), HttpError> {
    call.rest.split_once('/').ok_or_else(|| HttpError::bad("expected DATACENTER/NODE"))
}

/// Ends the tokens and the certificate of a host. The response says whether it has joined with an invitation. With the
/// parameter `role`, the response for such a host is its role.
async fn remove(call: &Call, datacenter: &str, node: &str) -> Outcome {
    let catalog = catalog_for_hosts(call)?;
    if let Some(removal) = end_host(&catalog, authorization(call)?.token(), datacenter, node)? {
        end(call, removal, false).await?;
        settle(call, datacenter).await;
    }
    // An earlier request whose response was lost may have removed the host.
    let current = catalog.host_tokens(datacenter, node).find_map(|token| token.host.as_deref());
    let former = || last_removed(&catalog, datacenter, node).filter(|_| call.query.has("repeated"));
    Reply::serialized(&match current.or_else(former) {
        Some(host) if call.query.has("role") => Revoked::Role(Role::of_host(host)),
        host => Revoked::WasInvited(host.is_some()),
    })
}

async fn end(call: &Call, write: HostWrite, is_forced: bool) -> Result<(), HttpError> {
    let reply = call.propose_guarded(lictor_catalog::Command::Host(write.into()), is_forced).await?;
    reply.map(drop).map_err(|refusal| HttpError::bad(refusal.to_string()))
}

/// Ends the invitations and the hosts of another datacenter. The response has the number of these hosts.
async fn remove_datacenter(call: &Call, datacenter: &str) -> Outcome {
    /// Maximum number of writes at the same time.
    const WRITES_MAX: usize = 64;
    if datacenter.eq_ignore_ascii_case(call.api.datacenter()) {
        return Err(HttpError::bad(format!(
            "{datacenter} is the primary datacenter, so it cannot be removed; first run `lictor operator primary move NAME`"
        )));
    }
    // This is meant to end the quorum of that datacenter.
    let write_all = |all: Vec<HostWrite>| {
        stream::iter(all).map(Ok).try_for_each_concurrent(WRITES_MAX, |next| end(call, next, true))
    };
    let invitations = end_invitations(&*primary_catalog(call)?, authorization(call)?.token(), datacenter)?;
    write_all(invitations).await?;
    let hosts = end_hosts(&*primary_catalog(call)?, datacenter);
    let count = hosts.len() as u64;
    write_all(hosts).await?;
    Ok(Reply::json(|json| json.number(count)))
}

impl From<ChangeError> for HttpError {
    fn from(error: ChangeError) -> HttpError {
        match error {
            ChangeError::Denied(denied) => denied.into(),
            ChangeError::UnknownHost { .. } => HttpError::missing(error.to_string()),
            ChangeError::NoServices | ChangeError::InvalidName(_) => HttpError::bad(error.to_string()),
        }
    }
}
