//! Invitations, the authority that signs the certificates of invited agents, and the commands that add and remove hosts.
//! A secondary datacenter has these tables once it is linked, see [`crate::federation`].

use std::sync::Arc;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    HostAgent, HostIdentity, KeyChange, Links, Policy, Secret, SecretsWrite, ServicesAuthority,
    SharedSecrets, Token, checks::check_secret, secrets::paired_accessor,
};
use crate::{
    Catalog, Mismatch, RecordKey, Text,
    acl::{Operation, Resource, Right},
    command::write::Write,
    fold_key,
    table::{Distribution, OnRestore, Reader, Record, indexes_in_fields},
};

/// Lets hosts join. It has only the digest of its secret.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Invitation {
    /// See [`Invitation::id_of`].
    pub id: Uuid,
    pub role: HostRole,
    pub datacenter: Text,
    /// See [`HostIdentity::services`].
    pub services: Arc<[Text]>,
    /// See [`HostIdentity::is_ephemeral`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_ephemeral: bool,
    pub uses_left: u32,
    /// How often a host that has failed to start can still give its use back.
    pub returns_left: u32,
    /// Whether it was revoked. In a federation it stays until it expires, so that no other datacenter adds it again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_revoked: bool,
    /// Nanoseconds since 1970.
    pub expires_at: u64,
    pub created: u64,
    pub modified: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostRole {
    #[default]
    Client,
    Server,
    /// The first server of another datacenter.
    Datacenter,
}

/// The authority of the invited agents. It is not that of the mesh.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentsAuthority {
    /// The certificate and the private key, as PEM.
    pub certificate: Text,
    pub key: Secret,
    /// The key that encrypts gossip, so that a snapshot is enough to replace all servers. Empty if they were secured by
    /// hand.
    pub gossip_key: Secret,
    #[serde(skip_serializing_if = "SharedSecrets::is_unused")]
    pub shared: SharedSecrets,
    /// `None` until `lictor cert` is first used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub services: Option<Box<ServicesAuthority>>,
    pub created: u64,
    pub modified: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HostWrite {
    /// Stores the authority, unless there is one.
    CreateAuthority(AgentsAuthority),
    SetGossipKey(Secret),
    /// Adds an invitation, and deletes those that have expired. `now` is in nanoseconds since 1970.
    Invite {
        invitation: Invitation,
        now: u64,
    },
    Revoke(Uuid),
    /// Spends a use of an invitation, unless this host has done that already.
    Join {
        invitation: Uuid,
        host: NewHost,
        is_name_taken: bool,
    },
    /// Adds the first server, which replaces a host with the same name.
    First {
        datacenter: Text,
        host: NewHost,
    },
    /// Ends the tokens and certificates of a host. With `returns_use`, its invitation can be used once more.
    Remove {
        datacenter: Text,
        node: Text,
        returns_use: bool,
    },
    /// Removes the host with this token. The token expires at `forget_at`, in nanoseconds since 1970.
    Retire {
        accessor: Uuid,
        forget_at: u64,
    },
    /// Replaces the names of the services that the host with this token may register.
    SetServices {
        accessor: Uuid,
        services: Arc<[Text]>,
    },
    /// Stores what the host with this token has reported. `former_key` is the key that was stored when that was checked.
    SetAgent {
        accessor: Uuid,
        agent: HostAgent,
        former_key: Option<Uuid>,
    },
    Secrets(SecretsWrite),
    /// Stores the authority of `lictor cert`, unless there is one.
    CreateServicesAuthority(Box<ServicesAuthority>),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NewHost {
    pub node: Text,
    pub accessor: Uuid,
    pub secret: Secret,
    /// Accessor ID and secret of the replication token, which only servers of other datacenters get.
    pub replication: Option<(Uuid, Secret)>,
    /// Nanoseconds since 1970.
    pub now: u64,
    /// `None` if the servers were secured by hand, and in logs of 0.1.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent: Option<HostAgent>,
}

/// ID of the policy with what all hosts may read. Operators can change it, but not delete it.
pub const HOSTS_POLICY: Uuid = Uuid::from_u128(0x6c69_6374_6f72_4000_8000_686f_7374_7300);
const HOSTS_RULES: &str = r#"node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
query_prefix "" { policy = "read" }
"#;
/// Maximum number of invitations that have not expired. Further ones are rejected.
const INVITATIONS_MAX: usize = 10_000;
/// The reason for a secret that no invitation has.
pub const UNKNOWN_INVITATION: &str = "the servers do not know this invitation; it may have expired or been revoked. Create one with `lictor invite`";

macro_rules! host_table {
    ($name:literal, $version:expr) => {
        type Lookups = ();

        const NAME: &'static str = $name;
        const VERSION: u32 = $version;
        const READERS: &'static [Reader] = &[Reader::All(Resource::Acl, Operation::Write)];
        const DISTRIBUTION: Distribution<Self> = Distribution::SERVERS_ONLY;
        const ON_RESTORE: OnRestore<Self> = OnRestore::Stays;

        fn right(&self, _: Operation) -> Option<Right<'_>> {
            Some(Right::new(Resource::Acl, Operation::Write, ""))
        }

        fn check(&self, _: &Catalog) -> Result<(), Mismatch> {
            Ok(())
        }

        indexes_in_fields!();
    };
}

pub(crate) use host_table;

impl Record for Invitation {
    type Key = Uuid;
    host_table!("Invitations", 6);

    fn key(&self) -> Uuid {
        self.id
    }
}

impl Record for AgentsAuthority {
    type Key = ();
    host_table!("AgentsAuthority", 6);

    fn key(&self) {}
}

impl Invitation {
    /// Returns whether a secondary datacenter counts the uses. The primary one admits the first server of another.
    pub fn is_counted_in(&self, datacenter: &str) -> bool {
        *self.datacenter == *datacenter && self.role != HostRole::Datacenter
    }

    /// Returns the ID of the invitation with this secret, which is the start of its SHA-256.
    pub fn id_of(secret: Uuid) -> Uuid {
        Uuid::from_slice(&digest(&SHA256, secret.as_bytes()).as_ref()[..16]).unwrap_or_default()
    }
}

impl Catalog {
    pub fn invitation(&self, id: Uuid) -> Option<&Arc<Invitation>> {
        self.acls.invitations.get(&id).filter(|invitation| !invitation.is_revoked)
    }

    pub fn invitations(&self) -> impl Iterator<Item = &Arc<Invitation>> {
        self.acls.invitations.values().filter(|invitation| !invitation.is_revoked)
    }

    /// Returns whether another datacenter counts the uses of an invitation.
    pub fn is_counted_elsewhere(&self, invitation: &Invitation) -> bool {
        let name = &invitation.datacenter;
        invitation.is_counted_in(name)
            && self.is_linked(name)
            && self.federation().is_some_and(|federation| federation.own != *name)
    }

    pub fn agents_authority(&self) -> Option<&Arc<AgentsAuthority>> {
        self.acls.authority.get(&())
    }

    /// Returns the tokens of a host, unless it was removed.
    pub fn host_tokens(&self, datacenter: &str, node: &str) -> impl Iterator<Item = &Arc<Token>> + use<'_> {
        let key = |id| (fold_key(&datacenter.into()), fold_key(&node.into()), id);
        let hosts = self.acls.tokens.lookups.by_host.range(key(Uuid::nil())..=key(Uuid::max()));
        hosts.filter_map(|(_, _, id)| self.token(*id))
    }

    /// Returns the hosts of a datacenter that were not removed, each with its own token, in the order of their names.
    pub fn hosts(&self, datacenter: &str) -> impl Iterator<Item = (&Token, &HostIdentity)> + use<'_> {
        let key = fold_key(&datacenter.into());
        let ids = self.acls.tokens.lookups.by_host.range((key.clone(), Text::default(), Uuid::nil())..);
        let tokens = ids.take_while(move |(own, ..)| *own == key).filter_map(|(_, _, id)| self.token(*id));
        let hosts = tokens.filter_map(|token| Some((&**token, token.host.as_deref()?)));
        hosts.filter(|(_, host)| !host.is_for_replication)
    }

    /// Returns whether a server of a datacenter has joined with an invitation, and has not been removed.
    pub fn has_invited_server(&self, datacenter: &str) -> bool {
        self.hosts(datacenter).any(|(_, host)| host.is_server)
    }

    /// Returns the accessor IDs of the tokens of removed hosts.
    pub fn removed_hosts(&self) -> &imbl::OrdSet<Uuid> {
        &self.acls.tokens.lookups.of_removed_hosts
    }

    /// Returns the accessor IDs of the tokens of removed servers.
    pub fn removed_server_tokens(&self) -> &imbl::OrdSet<Uuid> {
        &self.acls.tokens.lookups.of_removed_servers
    }

    /// Returns the tokens of the removed hosts with this name.
    pub fn removed_host_tokens(
        &self,
        datacenter: &str,
        node: &str,
    ) -> impl Iterator<Item = &Arc<Token>> + use<'_> {
        let key = |id| (fold_key(&datacenter.into()), fold_key(&node.into()), id);
        let hosts = self.acls.tokens.lookups.by_removed_host.range(key(Uuid::nil())..=key(Uuid::max()));
        hosts.filter_map(|(_, _, id)| self.token(*id))
    }

    /// Returns the datacenter, the node and the accessor ID of each token of a current host. Comparing two versions of this set
    /// costs only their difference.
    pub fn host_index(&self) -> &imbl::OrdSet<(Text, Text, Uuid)> {
        &self.acls.tokens.lookups.by_host
    }

    /// Gives a restored catalog the hosts of `current` with their authority. A restore must neither lock out the hosts that
    /// have joined since the snapshot, nor undo a removal or a change of allowed services.
    pub(crate) fn keep_hosts(&mut self, current: &Catalog) {
        if current.agents_authority().is_none() {
            return;
        }
        (self.acls.authority, self.acls.invitations) =
            (current.acls.authority.clone(), current.acls.invitations.clone());
        let is_managed = current.agents_authority().is_some_and(|it| !it.shared.gossip_keys.is_empty());
        self.keep_host_tokens(current, is_managed);
    }

    /// Returns this snapshot with the hosts that a secondary datacenter has copied. Its leader does this before a restore.
    pub fn with_copied_hosts(&self, current: &Catalog) -> Catalog {
        let mut merged = self.clone();
        let is_secondary =
            current.agents_authority().is_none_or(|authority| authority.certificate.is_empty());
        // A snapshot without tokens keeps all current ones, so it must not get any.
        if is_secondary && current.all_hosts().next().is_some() && self.acl_reset_index().is_some() {
            merged.keep_host_tokens(current, true);
        }
        merged
    }

    /// Returns each removed host whose name another one has taken, with the token of that one.
    pub fn displaced_hosts(&self) -> impl Iterator<Item = (&HostIdentity, &Arc<Token>)> {
        // With ephemeral hosts, there can be far more removed names than current ones.
        let lookups = &self.acls.tokens.lookups;
        let smaller = std::cmp::min_by_key(&lookups.by_removed_host, &lookups.by_host, |index| index.len());
        let mut last = None;
        let names = smaller.iter().map(|(datacenter, node, _)| (datacenter, node));
        names.filter(move |name| last.replace(*name) != Some(*name)).flat_map(move |(datacenter, node)| {
            let removed =
                self.removed_host_tokens(datacenter, node).filter_map(|token| token.host.as_deref());
            removed.filter_map(move |host| Some((host, self.host_tokens(datacenter, node).next()?)))
        })
    }

    fn keep_host_tokens(&mut self, current: &Catalog, deletes_others: bool) {
        let mut write = Write::new(self);
        // The token that blocks a removed host may have been deleted since.
        let is_gone = |token: &&Arc<Token>| {
            deletes_others && token.host.is_some() && current.token(token.accessor).is_none()
        };
        for accessor in Vec::from_iter(write.catalog.tokens().filter(is_gone).map(|token| token.accessor)) {
            write.delete(RecordKey::AclTokens(accessor));
        }
        for token in current.tokens().filter(|token| token.host.is_some()) {
            let former = write.catalog.token(token.accessor).cloned();
            let is_removed = |token: &Token| token.host.as_ref().is_some_and(|host| host.is_removed);
            if former.is_none() && write.catalog.token_by_secret(&token.secret.0).is_none()
                || is_removed(token)
                || former.as_ref().is_some_and(|former| is_outdated(former, token))
            {
                let links = write.links_of(token);
                write.put(Token { links, roles: Vec::new(), ..Token::clone(token) }, former.as_deref());
            }
        }
        write.finish();
    }
}

fn is_outdated(former: &Token, current: &Token) -> bool {
    former.host.as_ref().zip(current.host.as_ref()).is_some_and(|(former, current)| {
        !former.is_removed && (former.services != current.services || former.agent != current.agent)
    })
}

impl Write<'_> {
    pub(crate) fn host(&mut self, write: HostWrite) -> Result<(), String> {
        match write {
            HostWrite::CreateAuthority(authority) if self.catalog.agents_authority().is_none() => {
                self.put(authority, None)
            }
            HostWrite::CreateAuthority(_) => {}
            HostWrite::Secrets(write) => self.secrets(write)?,
            HostWrite::CreateServicesAuthority(created) => self.create_services_authority(created)?,
            HostWrite::SetAgent { accessor, agent, former_key } => {
                self.set_agent(accessor, agent, former_key)?
            }
            HostWrite::SetGossipKey(gossip_key) => {
                let former = self.catalog.agents_authority().cloned().ok_or("there is no authority")?;
                self.put(AgentsAuthority { gossip_key, ..AgentsAuthority::clone(&former) }, Some(&former));
            }
            HostWrite::Invite { invitation, now } => {
                let expired =
                    self.catalog.acls.invitations.values().filter(|it| it.expires_at <= now).map(|it| it.id);
                let expired: Vec<Uuid> = expired.collect();
                if self.catalog.invitations().filter(|open| open.expires_at > now).count() >= INVITATIONS_MAX
                {
                    return Err(format!("there are {INVITATIONS_MAX} invitations already; revoke some"));
                }
                for id in expired {
                    self.delete(RecordKey::Invitations(id));
                }
                self.put(invitation, None);
            }
            HostWrite::Revoke(id) => {
                let former = self
                    .catalog
                    .invitation(id)
                    .cloned()
                    .ok_or_else(|| format!("there is no invitation {id}"))?;
                match self.catalog.federation() {
                    Some(_) => {
                        self.put(Invitation { is_revoked: true, ..Invitation::clone(&former) }, Some(&former))
                    }
                    None => drop(self.delete(RecordKey::Invitations(id))),
                }
            }
            HostWrite::Join { invitation, host, is_name_taken } => {
                self.join(invitation, host, is_name_taken)?
            }
            HostWrite::First { .. } if self.catalog.agents_authority().is_none() => {
                return Err("there is no authority".into());
            }
            HostWrite::First { datacenter, host } => {
                if self.catalog.token_by_secret(&host.secret.0).is_none() {
                    let key_change = self.catalog.agents_authority().map(|it| it.shared.key_change);
                    self.remove_host(&datacenter, &host.node, false);
                    if host.agent.is_some() {
                        // The hosts must still find this server with the key in the snapshot. They may have a higher number than that.
                        self.change_authority(|AgentsAuthority { shared, .. }| {
                            shared.key_change = key_change.unwrap_or_default();
                            shared.number = shared.number.max(host.now / 1_000_000);
                        });
                    }
                    let (node, services) = (host.node.clone(), [Text::from("*")].into());
                    let identity = HostIdentity { node, datacenter, services, ..HostIdentity::default() };
                    self.add_host(HostIdentity { is_server: true, ..identity }, host);
                }
            }
            HostWrite::Remove { datacenter, node, returns_use } => {
                self.remove_host(&datacenter, &node, returns_use)
            }
            HostWrite::Retire { accessor, forget_at } => self.retire(accessor, forget_at),
            HostWrite::SetServices { accessor, services } => {
                let (former, host) = self.current_host(accessor).ok_or("the host was removed")?;
                let host = Some(HostIdentity { services, ..host }.into());
                self.put(Token { host, ..Token::clone(&former) }, Some(&former));
            }
        }
        Ok(())
    }

    /// Returns a token with its host, unless that was removed.
    fn current_host(&self, accessor: Uuid) -> Option<(Arc<Token>, HostIdentity)> {
        let token = self.catalog.token(accessor)?;
        let host = token.host.as_deref().filter(|host| !host.is_removed)?;
        Some((token.clone(), host.clone()))
    }

    fn set_agent(
        &mut self,
        accessor: Uuid,
        agent: HostAgent,
        former_key: Option<Uuid>,
    ) -> Result<(), String> {
        let (former, host) = self.current_host(accessor).ok_or("the host was removed")?;
        let stored = host.agent.as_ref();
        let same = stored.filter(|stored| stored.key == agent.key);
        if stored.map(|stored| stored.key) != former_key
            || same.is_none() && self.catalog.rotation().is_running()
        {
            return Err("the key of this host cannot be replaced now".into());
        }
        let (key_since, key_index) =
            same.map_or((agent.key_since, self.index), |it| (it.key_since, it.key_index));
        if same.is_none() && (host.is_server || stored.is_some()) {
            self.announce(|_| {});
        }
        let agent = Some(HostAgent { key_since, key_index, ..agent });
        self.put(
            Token { host: Some(HostIdentity { agent, ..host }.into()), ..Token::clone(&former) },
            Some(&former),
        );
        Ok(())
    }

    fn retire(&mut self, accessor: Uuid, forget_at: u64) {
        let Some((_, host)) = self.current_host(accessor) else { return };
        self.remove_host(&host.datacenter, &host.node, false);
        if let Some(former) = self.catalog.token(accessor).cloned() {
            self.put(Token { expires_at: Some(forget_at), ..Token::clone(&former) }, Some(&former));
        }
    }

    fn join(&mut self, id: Uuid, host: NewHost, is_name_taken: bool) -> Result<(), String> {
        let former = self.catalog.invitation(id).cloned().ok_or(UNKNOWN_INVITATION)?;
        let Invitation { role, datacenter, services, .. } = &*former;
        let identity = HostIdentity {
            node: host.node.clone(),
            datacenter: datacenter.clone(),
            is_server: *role != HostRole::Client,
            services: services.clone(),
            invitation: id,
            is_ephemeral: former.is_ephemeral,
            ..HostIdentity::default()
        };
        match self.catalog.token_by_secret(&host.secret.0).map(|token| token.host.as_deref()) {
            Some(Some(known)) if HostIdentity { agent: None, ..known.clone() } == identity => return Ok(()),
            Some(Some(known)) if known.invitation == id && !known.is_removed => {
                return Err(format!("this host has used the invitation with the name {}", known.node));
            }
            Some(_) => return Err("the secret of this host is in use".into()),
            None => check_secret(&host.secret).map_err(|refusal| refusal.to_string())?,
        }
        if self.catalog.is_counted_elsewhere(&former) {
            return Err(format!("{datacenter} admits its own hosts now; try again"));
        }
        if former.expires_at <= host.now {
            return Err("the invitation has expired; create another one with `lictor invite`".into());
        }
        if former.uses_left == 0 {
            return Err("the invitation is used up; create another one with `lictor invite`".into());
        }
        if is_name_taken || self.catalog.host_tokens(datacenter, &host.node).next().is_some() {
            return Err(format!(
                "{datacenter} has a node {0} already; choose another name with -node, or run `lictor remove {0}` if it is gone",
                host.node
            ));
        }
        if *role == HostRole::Datacenter && self.catalog.has_invited_server(datacenter) {
            return Err(format!(
                "{datacenter} has its first server already; invite further ones with -server"
            ));
        }
        let shared = self.catalog.agents_authority().map(|it| &it.shared).filter(|_| host.agent.is_none());
        if shared
            .is_some_and(|it| !it.gossip_keys.is_empty() && (identity.is_server || it.rotation.is_running()))
        {
            return Err(
                "this host has lictor 0.1.0; expected 0.2.0 or later for a server, and during a rotation"
                    .into(),
            );
        }
        self.put(Invitation { uses_left: former.uses_left - 1, ..Invitation::clone(&former) }, Some(&former));
        if *role == HostRole::Datacenter {
            // A removed datacenter may have had this name.
            self.change_federation(|federation| drop(federation.datacenters.remove(datacenter)));
        }
        self.add_host(identity, host);
        Ok(())
    }

    /// Makes the hosts fetch their secrets if a new host changes them.
    pub(crate) fn announce_host(&mut self, is_server: bool, has_key: bool) {
        let shared =
            self.catalog.agents_authority().map(|authority| authority.shared.clone()).unwrap_or_default();
        match has_key {
            // All hosts must know the keys of the servers. During a rotation, the servers must know all keys.
            true if is_server || shared.rotation.is_running() => self.announce(|_| {}),
            false if shared.are_managed() => self.announce(|authority| authority.shared.has_old_hosts = true),
            _ => {}
        }
    }

    /// Records that a removed host knows the gossip key.
    pub(crate) fn require_key_change(&mut self, host: &HostIdentity) {
        if self.catalog.agents_authority().is_some_and(|authority| !authority.shared.gossip_keys.is_empty()) {
            let needed = if host.is_ephemeral { KeyChange::Daily } else { KeyChange::Now };
            self.change_authority(|authority| {
                authority.shared.key_change = authority.shared.key_change.max(needed)
            });
        }
    }

    fn add_host(&mut self, identity: HostIdentity, host: NewHost) {
        let agent = host.agent.map(|agent| HostAgent { key_since: host.now, key_index: self.index, ..agent });
        self.announce_host(identity.is_server, agent.is_some());
        let replication = host.replication.filter(|_| identity.is_server).map(|token| (token, true));
        for ((accessor, secret), is_for_replication) in
            [((host.accessor, host.secret), false)].into_iter().chain(replication)
        {
            let agent = agent.clone().filter(|_| !is_for_replication);
            let purpose = if is_for_replication { "Replication at the host" } else { "Host" };
            let token = Token {
                accessor,
                secret,
                description: format!("{purpose} {} in {}", identity.node, identity.datacenter).into(),
                host: Some(HostIdentity { is_for_replication, agent, ..identity.clone() }.into()),
                created_at: host.now,
                ..Token::default()
            };
            let links = self.links_of(&token);
            self.put(Token { links, ..token }, None);
        }
    }

    /// Returns the links of a host's token, and creates their policy if it is missing.
    pub(crate) fn links_of(&mut self, token: &Token) -> Links {
        if token.host.as_ref().is_none_or(|host| host.is_removed || host.is_for_replication) {
            return Links::default();
        }
        if self.catalog.policy(HOSTS_POLICY).is_none() {
            let names = ["invited-hosts".to_string()]
                .into_iter()
                .chain((2..).map(|at| format!("invited-hosts-{at}")));
            let name = names.into_iter().find(|name| self.catalog.policy_by_name(name).is_none());
            let policy = Policy {
                id: HOSTS_POLICY,
                name: name.unwrap_or_default().into(),
                description: "What invited hosts may read, also for DNS".into(),
                rules: HOSTS_RULES.into(),
                ..Policy::default()
            };
            self.put(policy, None);
        }
        Links { policies: vec![HOSTS_POLICY], ..Links::default() }
    }

    pub(crate) fn remove_host(&mut self, datacenter: &str, node: &str, returns_use: bool) {
        for former in self.catalog.host_tokens(datacenter, node).cloned().collect::<Vec<_>>() {
            let Some(host) = former.host.as_deref() else { continue };
            let paired = self.catalog.token(paired_accessor(former.accessor));
            if paired.and_then(|paired| paired.host.as_ref()).is_some_and(|paired| paired.is_former) {
                self.delete(RecordKey::AclTokens(paired_accessor(former.accessor)));
            }
            self.require_key_change(host);
            let invitation = self.catalog.invitation(host.invitation).cloned();
            let is_returned = returns_use && !host.is_for_replication;
            if let Some(former) = invitation.filter(|it| is_returned && it.returns_left > 0) {
                let (uses_left, returns_left) = (former.uses_left + 1, former.returns_left - 1);
                self.put(Invitation { uses_left, returns_left, ..Invitation::clone(&former) }, Some(&former));
            }
            let token = Token {
                description: format!(
                    "Removed host {node} in {datacenter}; this entry blocks its certificate"
                )
                .into(),
                links: Links::default(),
                roles: Vec::new(),
                host: Some(
                    HostIdentity { is_removed: true, services: Arc::default(), ..host.clone() }.into(),
                ),
                ..Token::clone(&former)
            };
            self.put(token, Some(&former));
        }
    }
}
