//! `/v1/acl/invitation` and `/v1/acl/host`, which Consul does not have: they invite hosts, and remove them.

use std::{net::SocketAddr, sync::Arc};

use hyper::StatusCode;

use super::{
    encode,
    shared::{authorization, now, other_primary},
};
use crate::http::{
    agent::MemberStatus,
    request::Call,
    response::{HttpError, Json, Outcome, Reply},
};
use lictor_admission::{InvitationLine, authority::create_agents_authority};
use lictor_catalog::{
    Catalog, Command, HostRole, HostWrite, Invitation, Secret, Text,
    acl::Builtin,
    check_host_name, host_services,
    syntax::{decode::keys, parse_duration},
};
use lictor_cluster::own_request::OwnRequest;
use lictor_io::{random, task::spawn_blocking};

/// Maximum number of uses of an invitation. More are rejected.
const USES_MAX: u32 = 1_000_000;
/// Number of failed starts, beyond one for each use, after which an invitation gets no more uses back.
const RETURNS: u32 = 10;
/// Maximum number of addresses in an invitation. Further servers are left out.
const ADDRESSES_MAX: usize = 5;

keys! {
    struct InvitationBody {
        role: String,
        datacenter: String,
        uses: Option<u32>,
        ttl: String = "TTL",
        services: Option<Vec<String>>,
    }
}

pub async fn create(call: Call) -> Outcome {
    let catalog = primary_catalog(&call)?;
    let body: InvitationBody = call
        .optional_body()
        .and_then(|body| body.decode())
        .map_err(|error| HttpError::bad(error.to_string()))?;
    let (secret, now) = (random::id(), now());
    let invitation = Invitation {
        id: Invitation::id_of(secret),
        ..body.invitation(call.api.datacenter(), now).map_err(HttpError::bad)?
    };
    let Invitation { role, datacenter, .. } = &invitation;
    let is_here = datacenter == call.api.datacenter();
    if *role != HostRole::Client || !is_here {
        check_management(&call, &catalog)?;
    }
    let tls = call.api.cluster.rpc().connector().tls.clone().filter(|tls| tls.has_authorities());
    let tls = tls.ok_or_else(|| HttpError::bad("invitations need TLS between agents; set ca_file, cert_file and key_file in tls.internal_rpc of the servers"))?;
    tls.check_own_certificate().map_err(HttpError::failed)?;
    if !tls.is_invited() && (*role != HostRole::Client || !is_here) {
        return Err(HttpError::bad(
            "servers with certificate files can invite only client agents, and only into the primary datacenter",
        ));
    }
    let exists = is_here || catalog.has_invited_server(datacenter) || other(&call, datacenter).is_ok();
    let (servers, named) = match (*role, exists) {
        (HostRole::Datacenter, true) => {
            return Err(HttpError::bad(format!("the datacenter {datacenter} exists already")));
        }
        (HostRole::Datacenter, false) => (wan_addresses(&call), tls.clone()),
        _ if is_here => (call.api.cluster.require_server()?.raft().peers(), tls.clone()),
        _ => (servers_of(&call, datacenter).await?, tls.of_datacenter(datacenter)),
    };
    if servers.is_empty() {
        return Err(HttpError::failed(
            "no server has an address for this invitation; other datacenters need ports.serf_wan",
        ));
    }
    let authorities = spawn_blocking(move || tls.authorities()).await.map_err(|error| error.to_string());
    let digest = InvitationLine::digest_of(&authorities.flatten().map_err(HttpError::failed)?);
    if catalog.agents_authority().is_none() {
        if named.is_invited() {
            return Err(HttpError::failed("the first server has not stored the authority yet; try again"));
        }
        write(&call, HostWrite::CreateAuthority(create_agents_authority().map_err(HttpError::failed)?))
            .await?;
    }
    write(&call, HostWrite::Invite { invitation: invitation.clone(), now }).await?;
    let servers = servers.into_iter().take(ADDRESSES_MAX).collect();
    let line = InvitationLine { secret, digest, server_name: named.server_name(), servers };
    Ok(Reply::json(|json| {
        json.object(|json| {
            fields(json, &invitation);
            json.key("Invitation").text(&line.reveal());
        });
    }))
}

pub async fn list(call: Call) -> Outcome {
    let (catalog, now) = (primary_catalog(&call)?, now());
    let mut open: Vec<_> =
        catalog.invitations().filter(|it| it.uses_left > 0 && it.expires_at > now).collect();
    open.sort_by_key(|it| it.created);
    Ok(Reply::json(|json| json.list(|json| open.iter().for_each(|it| json.object(|json| fields(json, it))))))
}

pub async fn revoke(call: Call) -> Outcome {
    primary_catalog(&call)?;
    let id =
        call.rest.parse().map_err(|_| HttpError::bad("expected the ID of an invitation, which is a UUID"))?;
    write(&call, HostWrite::Revoke(id)).await?;
    Ok(Reply::flag(true))
}

/// Ends the tokens and the certificate of a host. The response says whether it has joined with an invitation.
pub async fn remove_host(call: Call) -> Outcome {
    let catalog = primary_catalog(&call)?;
    let (datacenter, node) =
        call.rest.split_once('/').ok_or_else(|| HttpError::bad("expected DATACENTER/NODE"))?;
    let Some(host) = catalog.host_tokens(datacenter, node).find_map(|token| token.host.clone()) else {
        return Ok(Reply::flag(false));
    };
    if host.is_server {
        check_management(&call, &catalog)?;
    }
    let (datacenter, node) = (host.datacenter.clone(), host.node.clone());
    write(&call, HostWrite::Remove { datacenter, node, returns_use: false }).await?;
    Ok(Reply::flag(true))
}

impl InvitationBody {
    /// Returns the invitation without its ID. `own` is the name of this datacenter.
    fn invitation(self, own: &Text, now: u64) -> Result<Invitation, String> {
        let role = match &*self.role {
            "" | "client" => HostRole::Client,
            "server" => HostRole::Server,
            "datacenter" => HostRole::Datacenter,
            other => return Err(format!("Role: found {other:?}; expected client, server or datacenter")),
        };
        let datacenter =
            if self.datacenter.is_empty() { own.clone() } else { self.datacenter.to_lowercase().into() };
        check_host_name("datacenter", &datacenter)?;
        if datacenter.contains('.') {
            return Err(format!("Datacenter: found {datacenter:?}; expected a name without dots"));
        }
        let (uses, max) = (self.uses.unwrap_or(1), if role == HostRole::Datacenter { 1 } else { USES_MAX });
        if !(1..=max).contains(&uses) {
            return Err(format!("Uses: found {uses}; expected 1 to {max}"));
        }
        let ttl = parse_duration(if self.ttl.is_empty() { "1h" } else { &self.ttl }).ok();
        let ttl = ttl.and_then(|ttl| u64::try_from(ttl.nanos).ok()).filter(|nanos| *nanos > 0);
        let ttl = ttl.ok_or_else(|| format!("TTL: found {:?}; expected a duration such as 24h", self.ttl))?;
        let services = host_services(&self.services.unwrap_or_else(|| vec!["*".into()]))?;
        let (returns_left, expires_at) = (uses + RETURNS, now.saturating_add(ttl));
        Ok(Invitation {
            role,
            datacenter,
            services,
            uses_left: uses,
            returns_left,
            expires_at,
            ..Invitation::default()
        })
    }
}

fn fields(json: &mut Json, invitation: &Invitation) {
    json.key("ID").text(&invitation.id.to_string());
    json.key("Role").text(match invitation.role {
        HostRole::Client => "client",
        HostRole::Server => "server",
        HostRole::Datacenter => "datacenter",
    });
    json.key("Datacenter").text(&invitation.datacenter);
    json.key("Uses").number(u64::from(invitation.uses_left));
    json.key("ExpirationTime").text(&encode::time(invitation.expires_at / 1_000_000_000 * 1_000_000_000));
    json.key("Services").list(|json| invitation.services.iter().for_each(|name| json.text(name)));
}

fn primary_catalog(call: &Call) -> Result<Arc<Catalog>, HttpError> {
    authorization(call)?;
    match other_primary(call) {
        Some(primary) => {
            Err(HttpError::bad(format!("only the primary datacenter has invitations; ask for dc={primary}")))
        }
        None => Ok(call.api.cluster.read_source().catalog()),
    }
}

fn check_management(call: &Call, catalog: &Catalog) -> Result<(), HttpError> {
    let (token, management) = (authorization(call)?.token(), Builtin::GlobalManagement);
    let roles = token.roles.iter().filter_map(|id| Some(&catalog.role(*id)?.links));
    if [&token.links].into_iter().chain(roles).any(|links| links.policies.contains(&management.id())) {
        return Ok(());
    }
    let text = format!(
        "Permission denied: servers and other datacenters need a token with the policy {}",
        management.name()
    );
    Err(HttpError::new(StatusCode::FORBIDDEN, text))
}

async fn write(call: &Call, write: HostWrite) -> Result<(), HttpError> {
    let reply = call.propose(Command::Host(write.into())).await?;
    reply.map(drop).map_err(|refusal| HttpError::bad(refusal.to_string()))
}

fn other(call: &Call, name: &str) -> Result<Arc<lictor_cluster::Datacenter>, HttpError> {
    call.api
        .cluster
        .known_datacenters()
        .get(name)
        .map_err(|error| HttpError::failed(format!("{name}: {error}")))
}

/// Returns the addresses at which the servers of another datacenter are reached from within it.
async fn servers_of(call: &Call, name: &str) -> Result<Vec<SocketAddr>, HttpError> {
    let request = OwnRequest::new("/v1/status/peers".into(), &Secret::default());
    let response = request
        .send_to_datacenter(&*other(call, name)?)
        .await
        .map_err(|error| HttpError::failed(format!("{name}: {error}")))?;
    serde_json::from_slice(&response.body).map_err(|error| HttpError::failed(error.to_string()))
}

/// Returns the addresses at which other datacenters reach the servers of this one.
fn wan_addresses(call: &Call) -> Vec<SocketAddr> {
    let members = call.api.agent.members(true).unwrap_or_default();
    let alive = members.iter().filter(|member| member.status == MemberStatus::Alive);
    let addresses = alive.filter_map(|member| {
        let tag = |name: &str| member.tags.iter().find(|(key, _)| &**key == name).map(|(_, value)| value);
        tag("dc").filter(|name| *name == call.api.datacenter())?;
        Some((member.gossip?.ip(), tag("port")?.parse().ok()?).into())
    });
    addresses.collect()
}
