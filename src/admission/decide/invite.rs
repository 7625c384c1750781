//! Decides whether a server creates an invitation, and which servers that invitation names.

use std::net::SocketAddr;

use uuid::Uuid;

use super::rights::{NeedsManagement, check_management};
use crate::line::InvitationLine;
use lictor_catalog::{
    Catalog, HostRole, Invitation, RotationStep, Text, Token, check_host_name, host_services,
    syntax::{decode::keys, parse_duration},
};
use lictor_cluster::pki::first_certificate;

keys! {
    /// The request for an invitation. Empty values select the defaults.
    pub struct InvitationBody {
        role: String,
        datacenter: String,
        uses: Option<u32>,
        ttl: String = "TTL",
        services: Option<Vec<String>>,
        ephemeral: bool,
    }
}

/// What a server knows when it is asked for an invitation.
pub struct Inviter<'a> {
    /// Name of the primary datacenter.
    pub datacenter: &'a Text,
    pub catalog: &'a Catalog,
    /// The token of the caller. It has the right `acl:write`.
    pub token: &'a Token,
    pub certificate: ServerCertificate,
    /// Returns whether the servers of another datacenter can be reached.
    pub reaches: &'a dyn Fn(&str) -> bool,
}

/// The certificate with which a server proves its identity to invited hosts.
#[derive(Clone, Debug, PartialEq)]
pub enum ServerCertificate {
    /// There is no TLS between agents.
    Missing,
    /// Hosts would reject the certificate for this reason.
    Invalid(String),
    /// The certificate is in a file from the operator.
    FromFiles,
    /// The authority of the invited agents has signed it.
    Invited,
}

/// The servers that an invitation names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contacts {
    /// Those of the primary datacenter.
    Primary,
    /// Those of the primary datacenter, with the addresses at which other datacenters reach them.
    PrimaryByWan,
    /// Those of the secondary datacenter that the host joins.
    Secondary,
}

/// Why no invitation is created.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum InviteError {
    #[error("Role: found {0:?}; expected client, server or datacenter")]
    InvalidRole(String),
    /// The name of the datacenter or of a service is invalid, or there are too many services.
    #[error("{0}")]
    InvalidName(String),
    #[error("Datacenter: found {0:?}; expected a name without dots")]
    DotInDatacenter(Text),
    #[error("Uses: found {found}; expected 1 to {max}")]
    InvalidUses { found: u32, max: u32 },
    #[error("TTL: found {0:?}; expected a duration such as 24h")]
    InvalidTtl(String),
    #[error("only client agents can be ephemeral")]
    EphemeralServer,
    #[error("ephemeral hosts need servers from `lictor init`")]
    EphemeralWithFiles,
    #[error(transparent)]
    Denied(#[from] NeedsManagement),
    #[error(
        "invitations need TLS between agents; set ca_file, cert_file and key_file in tls.internal_rpc of the servers"
    )]
    NoTls,
    #[error("{0}")]
    InvalidCertificate(String),
    #[error(
        "servers with certificate files can invite only client agents, and only into the primary datacenter"
    )]
    OnlyClientAgents,
    #[error("the datacenter {0} exists already")]
    DatacenterExists(Text),
    #[error("no server has an address for this invitation; other datacenters need ports.serf_wan")]
    NoAddresses,
    #[error("the first server has not stored the authority yet; try again")]
    NoAuthorityYet,
}

/// Maximum number of uses of an invitation. More are rejected.
const USES_MAX: u32 = 1_000_000;
/// Number of failed starts, beyond one for each use, after which an invitation gets no more uses back.
const RETURNS: u32 = 10;
/// Maximum number of addresses in an invitation. Further servers are left out.
const ADDRESSES_MAX: usize = 5;

impl InvitationBody {
    /// Returns the datacenter that the hosts will join. `None` if the request names none, or invites a new one.
    pub fn existing_datacenter(&self) -> Option<Text> {
        (self.role != "datacenter" && !self.datacenter.is_empty())
            .then(|| self.datacenter.to_lowercase().into())
    }

    /// Returns the invitation with this secret. Its datacenter is `primary` unless the request names one. `now` is in
    /// nanoseconds since 1970.
    pub fn invitation(self, secret: Uuid, primary: &Text, now: u64) -> Result<Invitation, InviteError> {
        let role = match &*self.role {
            "" | "client" => HostRole::Client,
            "server" => HostRole::Server,
            "datacenter" => HostRole::Datacenter,
            other => return Err(InviteError::InvalidRole(other.into())),
        };

        let datacenter: Text =
            if self.datacenter.is_empty() { primary.clone() } else { self.datacenter.to_lowercase().into() };
        check_host_name("datacenter", &datacenter).map_err(InviteError::InvalidName)?;
        if datacenter.contains('.') {
            return Err(InviteError::DotInDatacenter(datacenter));
        }

        let uses = self.uses.unwrap_or(1);
        let uses_max = if role == HostRole::Datacenter { 1 } else { USES_MAX };
        if !(1..=uses_max).contains(&uses) {
            return Err(InviteError::InvalidUses { found: uses, max: uses_max });
        }

        let ttl = parse_duration(if self.ttl.is_empty() { "1h" } else { &self.ttl }).ok();
        let ttl_nanos = ttl.and_then(|ttl| u64::try_from(ttl.nanos).ok()).filter(|nanos| *nanos > 0);
        let ttl_nanos = ttl_nanos.ok_or(InviteError::InvalidTtl(self.ttl))?;

        let services = self.services.unwrap_or_else(|| vec!["*".into()]);
        Ok(Invitation {
            id: Invitation::id_of(secret),
            role,
            datacenter,
            services: host_services(&services).map_err(InviteError::InvalidName)?,
            is_ephemeral: self.ephemeral,
            uses_left: uses,
            returns_left: uses + RETURNS,
            expires_at: now.saturating_add(ttl_nanos),
            ..Invitation::default()
        })
    }
}

impl Inviter<'_> {
    /// Checks that the caller may create an invitation, and that a host could use it. Returns the servers that it names.
    pub fn check(&self, invitation: &Invitation) -> Result<Contacts, InviteError> {
        let Invitation { role, datacenter, .. } = invitation;
        let is_primary = datacenter == self.datacenter;
        let is_privileged = *role != HostRole::Client || !is_primary;
        if is_privileged {
            check_management(self.catalog, self.token)?;
        }

        match &self.certificate {
            ServerCertificate::Missing => return Err(InviteError::NoTls),
            ServerCertificate::Invalid(reason) => {
                return Err(InviteError::InvalidCertificate(reason.clone()));
            }
            ServerCertificate::FromFiles if is_privileged => return Err(InviteError::OnlyClientAgents),
            ServerCertificate::FromFiles | ServerCertificate::Invited => {}
        }
        if invitation.is_ephemeral && *role != HostRole::Client {
            return Err(InviteError::EphemeralServer);
        }
        if invitation.is_ephemeral && self.certificate == ServerCertificate::FromFiles {
            return Err(InviteError::EphemeralWithFiles);
        }

        let exists = is_primary || self.catalog.has_invited_server(datacenter) || (self.reaches)(datacenter);
        match role {
            HostRole::Datacenter if exists => Err(InviteError::DatacenterExists(datacenter.clone())),
            HostRole::Datacenter => Ok(Contacts::PrimaryByWan),
            HostRole::Client | HostRole::Server if is_primary => Ok(Contacts::Primary),
            HostRole::Client | HostRole::Server => Ok(Contacts::Secondary),
        }
    }
}

/// Returns the addresses that an invitation contains, given those of all its servers.
pub fn listed_addresses(mut servers: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, InviteError> {
    if servers.is_empty() {
        return Err(InviteError::NoAddresses);
    }
    servers.truncate(ADDRESSES_MAX);
    Ok(servers)
}

/// Returns whether a server must create the authority of the agents before it stores an invitation. One that
/// `is_invited` itself never does, because its own certificate is from the authority of the first server.
pub fn needs_authority(catalog: &Catalog, is_invited: bool) -> Result<bool, InviteError> {
    match catalog.agents_authority() {
        Some(_) => Ok(false),
        None if is_invited => Err(InviteError::NoAuthorityYet),
        None => Ok(true),
    }
}

/// Returns the invitations that a host can still use, with the oldest one first. `now` is in nanoseconds since 1970.
pub fn open_invitations(catalog: &Catalog, now: u64) -> Vec<&Invitation> {
    let all = catalog.invitations().map(|invitation| &**invitation);
    let mut open: Vec<_> =
        all.filter(|invitation| invitation.uses_left > 0 && invitation.expires_at > now).collect();
    open.sort_by_key(|invitation| invitation.created);
    open
}

/// Returns the digest of the authority that will remain after the running rotation. `None` if there is no second one.
pub fn digest_after_rotation(catalog: &Catalog) -> Option<Uuid> {
    let authority = catalog.agents_authority()?;
    let pem = match authority.shared.rotation.step {
        RotationStep::LockOut => &authority.shared.rotation.other_authority,
        RotationStep::Replace | RotationStep::Drop => &authority.certificate,
        RotationStep::Pin | RotationStep::Done => return None,
    };
    Some(InvitationLine::digest_of(&[first_certificate(pem).ok()?.to_vec()]))
}

/// Returns whether all servers whose addresses an invitation has were removed since.
pub fn has_lost_servers(catalog: &Catalog, invitation: &Invitation, primary: &str) -> bool {
    let datacenter = if invitation.role == HostRole::Datacenter { primary } else { &invitation.datacenter };
    let servers = catalog.invited_servers().filter(|host| *host.datacenter == *datacenter);
    let joins =
        servers.flat_map(|host| catalog.host_tokens(datacenter, &host.node)).map(|token| token.created);
    joins.min().is_some_and(|first| first > invitation.created)
}
