//! `/v1/acl/invitation`, which Consul does not have: it invites hosts.

use std::{net::SocketAddr, sync::Arc};

use hyper::StatusCode;

use super::{
    encode,
    shared::{authorization, now, other_primary},
};
use crate::http::{
    agent::MemberStatus,
    forwarding::hosts::{is_primary_unreachable, owner},
    request::Call,
    response::{HttpError, Outcome, Reply},
};
use lictor_admission::{
    InvitationLine,
    authority::create_agents_authority,
    decide::{
        invite::{self, Contacts, InvitationBody, InviteError, Inviter, ServerCertificate},
        rights::NeedsManagement,
    },
};
use lictor_catalog::{
    Catalog, Command, HostWrite, Invitation, Secret,
    acl::{Operation, Resource},
};
use lictor_client::routes;
use lictor_cluster::requests::own_request::OwnRequest;
use lictor_io::{random, task::spawn_blocking};
use lictor_rpc::AgentTls;

pub async fn create(call: Call) -> Outcome {
    let catalog = catalog_for_hosts(&call)?;
    let primary = call.api.cluster.token_resolver().primary_datacenter();
    let body: InvitationBody = call
        .optional_body()
        .and_then(|body| body.decode())
        .map_err(|error| HttpError::bad(error.to_string()))?;
    let dns_name = call.query.get("dns-name").map(String::from);
    if let Some(name) = dns_name.as_ref().filter(|name| !lictor_dns::is_host_name(name.trim_end_matches('.')))
    {
        return Err(HttpError::bad(format!("dns-name: found {name:?}; expected a host name without a port")));
    }
    let secret = random::id();
    let now = now();
    let invitation = body.invitation(secret, &primary, now)?;
    let tls = call.api.cluster.rpc().connector().tls.clone();
    let contacts = Inviter {
        datacenter: &primary,
        catalog: &catalog,
        token: authorization(&call)?.token(),
        certificate: server_certificate(tls.as_ref()),
        reaches: &|name| other(&call, name).is_ok(),
    }
    .check(&invitation)?;

    // Collect what the host needs to find the servers and to verify them.
    let tls = tls.ok_or(InviteError::NoTls)?;
    let datacenter = &invitation.datacenter;
    let (servers, server_name) = match contacts {
        Contacts::Primary => (own_servers(&call)?, tls.server_name()),
        Contacts::PrimaryByWan => (wan_addresses(&call), tls.server_name()),
        Contacts::Secondary if datacenter == call.api.datacenter() => {
            (own_servers(&call)?, tls.server_name())
        }
        Contacts::Secondary => {
            (servers_of(&call, datacenter).await?, tls.of_datacenter(datacenter).server_name())
        }
    };
    let servers = invite::listed_addresses(servers)?;
    let is_invited = tls.is_invited();
    let authorities = spawn_blocking(move || tls.authorities()).await.map_err(|error| error.to_string());
    let digest = InvitationLine::digest_of(&authorities.flatten().map_err(HttpError::failed)?);
    let digest = invite::digest_after_rotation(&catalog).unwrap_or(digest);

    // Store the invitation, after the authority that will sign for its hosts.
    if invite::needs_authority(&catalog, is_invited)? {
        let authority = create_agents_authority().map_err(HttpError::failed)?;
        write(&call, HostWrite::CreateAuthority(authority)).await?;
    }
    // This write also deletes the invitations that have expired by its time.
    let is_confirmed = call.api.cluster.require_server()?.confirms_date((now / 1_000_000_000).cast_signed());
    write(
        &call,
        HostWrite::Invite { invitation: invitation.clone(), now: if is_confirmed { now } else { 0 } },
    )
    .await?;
    settle(&call, datacenter).await;
    let line = InvitationLine { secret, digest, server_name, servers, dns_name };
    Reply::serialized(&routes::Invitation { invitation: line.reveal(), ..describe(&invitation) })
}

pub async fn list(call: Call) -> Outcome {
    let catalog = catalog_for_hosts(&call)?;
    let primary = call.api.cluster.token_resolver().primary_datacenter();
    let open = invite::open_invitations(&catalog, now());
    let listed = open.iter().map(|invitation| routes::Invitation {
        servers_removed: invite::has_lost_servers(&catalog, invitation, &primary),
        ..describe(invitation)
    });
    Reply::serialized(&Vec::from_iter(listed))
}

pub async fn revoke(call: Call) -> Outcome {
    let catalog = catalog_for_hosts(&call)?;
    let id =
        call.rest.parse().map_err(|_| HttpError::bad("expected the ID of an invitation, which is a UUID"))?;
    write(&call, HostWrite::Revoke(id)).await?;
    let Some(invitation) = catalog.invitation(id) else { return Ok(Reply::flag(true)) };
    Ok(Reply::flag(true).with_warning(&settle(&call, &invitation.datacenter).await))
}

impl From<InviteError> for HttpError {
    fn from(error: InviteError) -> HttpError {
        match error {
            InviteError::Denied(denied) => denied.into(),
            InviteError::InvalidRole(_)
            | InviteError::InvalidName(_)
            | InviteError::DotInDatacenter(_)
            | InviteError::InvalidUses { .. }
            | InviteError::InvalidTtl(_)
            | InviteError::EphemeralServer
            | InviteError::EphemeralWithFiles
            | InviteError::NoTls
            | InviteError::OnlyClientAgents
            | InviteError::DatacenterExists(_) => HttpError::bad(error.to_string()),
            InviteError::InvalidCertificate(_) | InviteError::NoAddresses | InviteError::NoAuthorityYet => {
                HttpError::failed(error.to_string())
            }
        }
    }
}

impl From<NeedsManagement> for HttpError {
    fn from(error: NeedsManagement) -> HttpError {
        HttpError::new(StatusCode::FORBIDDEN, error.to_string())
    }
}

fn server_certificate(tls: Option<&AgentTls>) -> ServerCertificate {
    let Some(tls) = tls.filter(|tls| tls.has_authorities()) else { return ServerCertificate::Missing };
    match tls.check_own_certificate() {
        Err(reason) => ServerCertificate::Invalid(reason),
        Ok(()) if tls.is_invited() => ServerCertificate::Invited,
        Ok(()) => ServerCertificate::FromFiles,
    }
}

fn describe(invitation: &Invitation) -> routes::Invitation {
    routes::Invitation {
        id: invitation.id.to_string(),
        role: invitation.role.into(),
        datacenter: invitation.datacenter.to_string(),
        ephemeral: invitation.is_ephemeral,
        uses: invitation.uses_left,
        expiration_time: encode::time(invitation.expires_at / 1_000_000_000 * 1_000_000_000),
        services: invitation.services.iter().map(ToString::to_string).collect(),
        ..routes::Invitation::default()
    }
}

/// Returns the catalog if this datacenter may execute a request about hosts or invitations.
pub(super) fn catalog_for_hosts(call: &Call) -> Result<Arc<Catalog>, HttpError> {
    let catalog = call.api.cluster.read_source().catalog();
    let Some(primary) = other_primary(call).filter(|_| catalog.manages_own_hosts()) else {
        return primary_catalog(call);
    };
    if !call.is_get() && owner(call, &catalog).as_ref() != Some(call.api.datacenter()) {
        // The role or the leadership has moved since the request was routed.
        return Err(HttpError::failed(format!("this needs the primary datacenter {primary}; try again")));
    }
    // The web page has a local token during an outage. With `acl:write`, that can read the global tokens anyway.
    if authorization(call)?.token().is_local {
        call.check(Resource::Acl, Operation::Write, "")?;
        if !is_primary_unreachable(call) {
            let text = format!(
                "Permission denied: hosts and invitations need a global token while the primary datacenter {primary} is reachable"
            );
            return Err(HttpError::new(StatusCode::FORBIDDEN, text));
        }
    }
    Ok(catalog)
}

/// Waits briefly until both the primary datacenter and that of the host have a write.
/// Returns a warning if the latter may lack it, or else an empty text.
pub(super) async fn settle(call: &Call, datacenter: &str) -> String {
    match call.api.cluster.server() {
        Some(server) if !server.link().settle(&datacenter.to_lowercase()).await => format!(
            "{datacenter} has not confirmed this change yet. If it is cut off, repeat the command on one of its hosts."
        ),
        _ => String::new(),
    }
}

pub(super) fn primary_catalog(call: &Call) -> Result<Arc<Catalog>, HttpError> {
    authorization(call)?;
    match other_primary(call) {
        Some(primary) => {
            Err(HttpError::bad(format!("only the primary datacenter has invitations; ask for dc={primary}")))
        }
        None => Ok(call.api.cluster.read_source().catalog()),
    }
}

pub(super) async fn write(call: &Call, write: HostWrite) -> Result<(), HttpError> {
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

/// Returns the servers of this datacenter, the voters first. Those that have just joined do not vote yet.
fn own_servers(call: &Call) -> Result<Vec<SocketAddr>, HttpError> {
    let mut servers = call.api.cluster.require_server()?.raft().servers();
    servers.sort_by_key(|server| !server.votes);
    Ok(servers.into_iter().map(|server| server.peer.address).collect())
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
