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
    response::{HttpError, Json, Outcome, Reply},
};
use lictor_admission::decide::{
    remove::{end_host, end_hosts, end_invitations, last_removed},
    services::{ChangeError, HostBody},
};
use lictor_catalog::{HostIdentity, HostWrite, fold_key};

/// Lists the hosts of this datacenter, with what gossip knows of them.
pub async fn list(call: Call) -> Outcome {
    authorization(&call)?;
    let server = call.api.cluster.require_server()?;
    let (catalog, members) =
        (call.api.cluster.read_source().catalog(), call.api.cluster.members().borrow().clone());
    let fields = |json: &mut Json, host: &HostIdentity| {
        let member = members.get(&fold_key(&host.node));
        json.key("Node").text(&host.node);
        json.key("Datacenter").text(&host.datacenter);
        json.key("Role").text(role(host));
        json.key("Ephemeral").flag(host.is_ephemeral);
        json.key("Services").texts(&host.services);
        let stored = host.agent.as_ref().map_or("", |agent| &agent.version);
        json.key("Version").text(member.map_or(stored, |member| member.tag_or_empty("lictor")));
        json.key("Status").text(&member.map_or_else(|| "unknown".into(), |member| member.status.to_string()));
        let secs = |nanos: u64| nanos / 1_000_000_000;
        for (key, secs) in [
            ("LastContact", server.last_contact(&host.node).map(secs)),
            ("Expires", host.agent.as_ref().and_then(|agent| u64::try_from(agent.expires_secs).ok())),
            ("KeySince", host.agent.as_ref().map(|agent| secs(agent.key_since))),
        ] {
            match secs.filter(|secs| *secs > 0) {
                Some(secs) => json.key(key).text(&encode::time(secs.saturating_mul(1_000_000_000))),
                None => json.key(key).null(),
            }
        }
    };
    Ok(Reply::json(|json| {
        json.list(|json| {
            catalog.hosts(call.api.datacenter()).for_each(|(_, host)| json.object(|json| fields(json, host)))
        })
    }))
}

pub async fn handle(call: Call) -> Outcome {
    let catalog = catalog_for_hosts(&call)?;
    let (datacenter, node) =
        call.rest.split_once('/').ok_or_else(|| HttpError::bad("expected DATACENTER/NODE"))?;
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
    Ok(match current.or_else(former) {
        Some(host) if call.query.has("role") => Reply::json(|json| json.text(role(host))),
        host => Reply::flag(host.is_some()),
    })
}

fn role(host: &HostIdentity) -> &'static str {
    if host.is_server { "server" } else { "client" }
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
