//! Answers the leader of another datacenter.

use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::{
    caller::{Caller, CallerFacts, identify},
    link::{Link, LinkError, now},
    messages::{Action, CHANGE_WAIT, COPY_TIMEOUT, Follow, Greeting, Outcome, Request, Response},
};
use crate::requests::router::{Consistency, Place, Repeat, Rules, Sender};
use lictor_catalog::{
    AclRow, Catalog, Subscribe, Text,
    federation::{FederationWrite, GlobalData, PrimaryRole, VERSION},
    msgpack, wait_until,
};
use lictor_io::mutex::lock;
use lictor_raft::ProposeError;
use lictor_rpc::{CallError, Failure, LinkCall, LinkReply};

/// Why a request gets only a greeting.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("it needs servers from `lictor init`, all with lictor 0.4.0 or later")]
    NotUpgraded,
    #[error("it has removed the datacenter {0}, or has never invited it")]
    Removed(Text),
    #[error(
        "it does not know the leader of {0}; if that server was restored from a backup, reset it and use `lictor invite -datacenter {0}`"
    )]
    UnknownServer(Text),
    #[error("its primary datacenter is {0}")]
    OtherRole(Text),
    #[error(transparent)]
    Link(#[from] LinkError),
}

impl Link {
    /// Answers a call, or forwards it once to the leader.
    pub fn answer(&self, call: LinkCall) -> BoxFuture<'_, Result<LinkReply, Failure>> {
        Box::pin(async move {
            let sender = if call.forwarded_key.is_some() { Sender::Server } else { Sender::ClientAgent };
            let rules =
                Rules { consistency: Consistency::Leader, sender, repeat: Repeat::Always, waits: true };
            let attempt = async |place| match place {
                Place::Here => self.answer_here(&call).await,
                Place::Leader { address, .. } => {
                    let body = self
                        .rpc
                        .at(address)
                        .link(call.body.clone(), Some(call.peer_key), COPY_TIMEOUT)
                        .await?;
                    Ok(LinkReply { body, has_secrets: false })
                }
                Place::AnyServer => Err(CallError::NoLeader),
            };
            self.router.handle(rules, attempt).await.map_err(|error| match error {
                CallError::Refused(text) => Failure::Other(text),
                _ => Failure::NoLeader,
            })
        })
    }

    async fn answer_here(&self, call: &LinkCall) -> Result<LinkReply, CallError> {
        let Request { greeting, action } = msgpack::decode(&call.body).map_err(CallError::Refused)?;
        let outcome = tokio::select! {
            outcome = self.execute(call, &greeting, action) => outcome,
            () = self.leadership_ended() => return Err(CallError::NoLeader),
        };
        // The sender may have been removed while its request waited.
        let outcome = match self.admit(call, &greeting).and(outcome) {
            Err(Refusal::Link(LinkError::Write(ProposeError::NoLeader))) => return Err(CallError::NoLeader),
            outcome => outcome.unwrap_or_else(|refusal| Outcome::Refused(refusal.to_string())),
        };
        let has_secrets = match &outcome {
            Outcome::Copy(data) | Outcome::Merged { data: Some(data), .. } => {
                data.acls.rows.iter().any(|row| matches!(row, AclRow::Token(_)))
            }
            _ => false,
        };
        let body =
            msgpack::encode(&Response { greeting: self.greeting(), outcome }).map_err(CallError::Refused)?;
        Ok(LinkReply { body: body.into(), has_secrets })
    }

    /// Checks that the sender is a server of the datacenter in its greeting.
    fn admit(&self, call: &LinkCall, greeting: &Greeting) -> Result<(), Refusal> {
        let catalog = self.raft.catalog();
        let name = &greeting.datacenter;
        let key = call.forwarded_key.unwrap_or(call.peer_key);
        let linked = catalog.federation().and_then(|federation| federation.datacenters.get(name));
        let caller = identify(&CallerFacts {
            has_link: self.is_invited() && self.raft.command_version() >= VERSION,
            is_invited_datacenter: self.others().contains(name),
            has_stored_id: linked.is_some_and(|linked| linked.id == greeting.id),
            has_unknown_forwarder: call.forwarded_key.is_some()
                && !has_server_key(&catalog, &self.identity.datacenter, call.peer_key),
            has_known_key: has_server_key(&catalog, name, key),
            has_removed_key: is_removed_key(&catalog, key),
            is_rotating: catalog.rotation().is_running(),
        });
        match caller {
            Caller::KnownServer | Caller::NewServer => Ok(()),
            Caller::Unproved => Err(Refusal::UnknownServer(name.clone())),
            Caller::UninvitedDatacenter => Err(Refusal::Removed(name.clone())),
            Caller::NoLink => Err(Refusal::NotUpgraded),
        }
    }

    async fn execute(
        &self,
        call: &LinkCall,
        greeting: &Greeting,
        action: Action,
    ) -> Result<Outcome, Refusal> {
        self.admit(call, greeting)?;
        self.learn(greeting).await?;
        let role = self.role();
        let is_their_primary = self.is_primary() && greeting.role == role;
        match action {
            Action::Greet => Ok(Outcome::Greeted(self.raft.catalog().unsent_servers())),
            Action::Fetch => self.whole_copy(greeting),
            Action::Follow(follow) if is_their_primary => self.serve_follower(greeting, *follow).await,
            Action::HandOver if is_their_primary => {
                let name = greeting.datacenter.clone();
                let next = PrimaryRole {
                    epoch: role.epoch.saturating_add(1),
                    moved_at: now(),
                    name,
                    is_forced: false,
                };
                self.write(FederationWrite::HandOver(next)).await?;
                Ok(Outcome::Greeted(Default::default()))
            }
            Action::Follow(_) | Action::HandOver => self.last_copy(greeting),
        }
    }

    async fn serve_follower(&self, greeting: &Greeting, follow: Follow) -> Result<Outcome, Refusal> {
        let authority = self.raft.catalog().agents_authority().cloned();
        let authority = authority
            .filter(|authority| !authority.shared.gossip_keys.is_empty())
            .ok_or(Refusal::NotUpgraded)?;
        self.begin_period().await?;
        self.register(greeting).await?;
        let known =
            follow.known.filter(|known| self.raft.catalog().includes(*known)).map(|known| known.index);
        lock(&self.progress)
            .followers
            .insert(greeting.datacenter.clone(), (Instant::now(), known.unwrap_or(0)));
        if follow.seen.is_some_and(|seen| !self.raft.catalog().includes(seen)) {
            let version = self.raft.catalog().data_version();
            return Ok(Outcome::NeedsAllHosts { version, key_changed_at: authority.shared.key_changed_at });
        }

        // Merge the changes, or else wait for news.
        let has_changes = !follow.changes.rows.is_empty();
        let has_news = |catalog: &Catalog| known != Some(catalog.data_version().index);
        if has_changes {
            self.merge(&greeting.datacenter, follow.changes).await?;
        } else {
            let news =
                wait_until(&self.raft, GlobalData::topics(), |catalog| has_news(&catalog).then_some(()));
            let _nothing_is_new = timeout(CHANGE_WAIT, news).await;
        }

        let catalog = self.raft.catalog();
        if !self.is_primary() {
            return self.last_copy(greeting);
        }
        // A waiting datacenter compares all records each time.
        let since = known.filter(|_| !greeting.is_waiting).unwrap_or(0);
        let needs_data = !follow.has_more && (has_changes || has_news(&catalog));
        let data = needs_data.then(|| catalog.global_data(&greeting.datacenter, since, now())).flatten();
        Ok(Outcome::Merged {
            version: catalog.data_version(),
            has_needed: catalog.includes(follow.needed),
            data: data.map(Box::new),
        })
    }

    async fn register(&self, greeting: &Greeting) -> Result<(), LinkError> {
        let Greeting { datacenter, id, is_waiting, .. } = greeting;
        let federation = self.raft.catalog().federation().cloned().unwrap_or_default();
        if federation
            .datacenters
            .get(datacenter)
            .is_some_and(|stored| stored.id == *id && stored.is_waiting == *is_waiting)
        {
            return Ok(());
        }
        self.write(FederationWrite::Register { name: datacenter.clone(), id: *id, is_waiting: *is_waiting })
            .await
    }

    /// Sends the data of this former primary datacenter to the successor that it has chosen.
    fn last_copy(&self, greeting: &Greeting) -> Result<Outcome, Refusal> {
        let role = self.role();
        let has_own_data =
            self.raft.catalog().federation().is_some_and(|federation| federation.has_own_data());
        match has_own_data && role.name == greeting.datacenter && role.epoch > 0 && !role.is_forced {
            true => self.whole_copy(greeting),
            false => Err(Refusal::OtherRole(role.name)),
        }
    }

    fn whole_copy(&self, greeting: &Greeting) -> Result<Outcome, Refusal> {
        let data = self.raft.catalog().global_data(&greeting.datacenter, 0, now());
        Ok(Outcome::Copy(data.ok_or(Refusal::NotUpgraded)?.into()))
    }
}

fn has_server_key(catalog: &Catalog, datacenter: &Text, key: Uuid) -> bool {
    let servers = catalog.invited_servers().filter(|server| server.datacenter == *datacenter);
    servers.filter_map(|server| server.agent.as_ref()).any(|agent| agent.key == key)
}

fn is_removed_key(catalog: &Catalog, key: Uuid) -> bool {
    let removed = catalog.removed_server_tokens().iter();
    removed
        .filter_map(|accessor| catalog.token(*accessor)?.host.as_ref()?.agent.as_ref())
        .any(|agent| agent.key == key)
}
