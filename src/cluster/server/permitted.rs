//! What other agents and DNS clients receive from a server with access control: the part of the catalog that their
//! token may read. The token is checked after changes, and not for each query or each changed row.

use std::{
    collections::BTreeSet,
    future::ready,
    mem::replace,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{StreamExt, future::BoxFuture, stream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Server;
use crate::{
    datacenters::datacenter::Datacenter,
    replica::{
        Source,
        permitted_catalogs::{PermittedCatalogs, Readable, TooManyParts},
        permitted_source::catalog_topics,
    },
    tokens::{
        acls::{Resolution, now_nanos},
        dns::{DnsToken, MissingRights},
        resolver::TokenScope,
    },
};
use lictor_catalog::{
    Authorization, Catalog, Key, Secret, Subscribe, Table, TokenError, Topic, Watcher, fold_key,
};
use lictor_raft::publish::Published;
use lictor_rpc::{Failure, ReplicaPart, ReplicaParts, ReplicaRequest};

/// Maximum time until the token for DNS of this server is checked again.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Pause before the tokens of other agents are checked after a change, because many tokens may change one after the
/// other.
const CHANGE_PAUSE: Duration = Duration::from_secs(1);
/// Longest time that an agent waits until its part of the catalog is published for the first time.
const PUBLISH_WAIT: Duration = Duration::from_secs(10);
/// Longest time that a DNS query waits until the part of the catalog for its token is published.
const QUERY_WAIT: Duration = Duration::from_secs(2);

/// Selects the part of the catalog for a caller: [`PermittedCatalogs::for_dns`] or [`PermittedCatalogs::for_replica`].
type Select = fn(&PermittedCatalogs, &Authorization) -> Result<Readable, TooManyParts>;

impl Server {
    /// Sends a replica, and then its changes, to another agent. It is that of this datacenter, unless the request names
    /// another one.
    ///
    /// # Errors
    /// If this server does not have the catalog yet.
    pub fn feed_replica(self: &Arc<Self>, request: ReplicaRequest) -> Result<ReplicaParts, Failure> {
        let is_own = request.datacenter.is_empty() || request.datacenter == self.identity.datacenter;
        match (is_own, self.tokens.acls().is_some()) {
            (true, false) => self.feed.serve(&request),
            (true, true) => self.feed_permitted(request),
            (false, true) if !request.is_preparation => self.feed_from_elsewhere(request),
            (false, _) => self.datacenters.feed_replica(request),
        }
    }

    /// Returns what the owner of a token may read on this server.
    ///
    /// # Errors
    /// If the token is unknown, or if this server may not have the newest tokens.
    async fn readable(&self, token: &Secret, select: Select) -> Result<(Authorization, Readable), Failure> {
        let authorization = self.tokens.authorize(token, TokenScope::Catalog).await;
        let authorization =
            authorization.map_err(|error| self.token_failure(error))?.ok_or(Failure::NoLeader)?;
        let readable = select(&self.permitted, &authorization);
        Ok((authorization, readable.map_err(|error| Failure::Other(error.to_string()))?))
    }

    /// Returns the error for a token that cannot be used. If this server may lack changes, the error for an unknown
    /// token is `NoLeader`, because another server may have the token.
    pub fn token_failure(&self, error: TokenError) -> Failure {
        let is_current = self.raft.is_complete() && self.raft.fresh().load(Ordering::Acquire);
        if error.is_unknown_token() && !is_current { Failure::NoLeader } else { error.into() }
    }

    /// Sends the part of the catalog that the token of a request may read, and then its changes, to another agent. The
    /// stream ends when the rights of the token change. The agent then sends a new request.
    ///
    /// # Errors
    /// If this server does not know the token, or does not have the whole catalog yet.
    fn feed_permitted(self: &Arc<Self>, request: ReplicaRequest) -> Result<ReplicaParts, Failure> {
        Source::datacenter_id(&self.raft).ok_or(Failure::NoLeader)?;
        if let Some(Resolution::Known(Err(error))) = self.tokens.resolve(&request.token, TokenScope::Catalog)
        {
            return Err(self.token_failure(error));
        }
        let server = self.clone();
        let parts = async move {
            let parts = server.permitted_parts(request).await;
            parts.unwrap_or_else(|failure| {
                let refusal = if failure == Failure::NoLeader { String::new() } else { failure.to_string() };
                Box::pin(stream::iter([ReplicaPart { refusal, ..ReplicaPart::default() }]))
            })
        };
        Ok(Box::pin(stream::once(parts).flatten()))
    }

    /// Waits until the part of the catalog is published that the token of a request may read, and returns what the
    /// agent receives.
    async fn permitted_parts(self: Arc<Self>, request: ReplicaRequest) -> Result<ReplicaParts, Failure> {
        let (authorization, readable) = self.readable(&request.token, PermittedCatalogs::for_replica).await?;
        // The agent may have received a newer index from another server.
        let index = self.raft.catalog().index();
        timeout(PUBLISH_WAIT, readable.catalog_since(index)).await.map_err(|_| Failure::NoLeader)?;
        let parts = readable.feed.serve(&request)?;
        let change = async move {
            self.rights_changed(&request.token, &authorization, CHANGE_PAUSE).await;
        };
        Ok(Box::pin(parts.take_until(Box::pin(change))))
    }

    /// Sends the replica of another datacenter to a client agent, for as long as its token may use that replica.
    ///
    /// # Errors
    /// If it may not, or if there is no such datacenter.
    fn feed_from_elsewhere(self: &Arc<Self>, request: ReplicaRequest) -> Result<ReplicaParts, Failure> {
        let datacenter =
            self.datacenters.find(&request.datacenter).map_err(|error| Failure::Other(error.to_string()))?;
        let token = request.token.clone();
        if !self.fits_replica(&token, &datacenter).map_err(|error| self.token_failure(error))? {
            let reason = "the servers' token for DNS has other permissions in that datacenter, so they cannot send their replica";
            return Err(Failure::Forbidden(reason.into()));
        }
        let server = self.clone();
        let still_fits = move |_: &ReplicaPart| ready(server.fits_replica(&token, &datacenter) == Ok(true));
        Ok(Box::pin(self.datacenters.feed_replica(request)?.take_while(still_fits)))
    }

    /// Returns whether this server's replicas of other datacenters may answer the queries of a token.
    pub fn fits_replicas(&self, token: &Secret) -> bool {
        self.datacenters
            .by_distance()
            .iter()
            .all(|datacenter| self.fits_replica(token, datacenter) == Ok(true))
    }

    /// Returns whether the replica of another datacenter has exactly what a token may read there, or will have that.
    fn fits_replica(&self, token: &Secret, datacenter: &Datacenter) -> Result<bool, TokenError> {
        let own = self.tokens.agent_tokens().dns();
        let Some(acls) = self.tokens.acls().filter(|_| own != *token) else { return Ok(true) };
        let catalog = self.raft.catalog();
        let scope_of = |token| acls.scope_in(datacenter.name(), &catalog, token);
        let of_replica = match datacenter.replica().filter(|replica| replica.published().load().is_some()) {
            Some(replica) => Some(Source::scope(&*replica)),
            None => scope_of(&own).ok(),
        };
        Ok(of_replica == Some(scope_of(token)?))
    }

    /// Returns the catalog with what the owner of a token may read, for a single query.
    ///
    /// # Errors
    /// If the token is unknown, or if this server does not have the whole catalog yet.
    pub fn catalog_for<'a>(&'a self, token: &'a Secret) -> BoxFuture<'a, Result<Arc<Catalog>, Failure>> {
        Box::pin(async move {
            if self.tokens.acls().is_none() {
                return Ok(self.raft.catalog());
            }
            let (_, readable) = self.readable(token, PermittedCatalogs::for_dns).await?;
            timeout(QUERY_WAIT, readable.catalog()).await.map_err(|_| Failure::NoLeader)
        })
    }

    /// Returns once the owner of a token may read other objects than `former` says, or the token is invalid.
    async fn rights_changed(&self, token: &Secret, former: &Authorization, pause: Duration) {
        let mut watcher = Watcher::new(&self.raft, acl_topics());
        loop {
            let Ok(Some(current)) = self.tokens.authorize(token, TokenScope::Catalog).await else { return };
            if current.read_scope() != former.read_scope() {
                return;
            }
            // The clock can jump, so it is read again after a while.
            let valid =
                current.token().expires_at.map(|at| Duration::from_nanos(at.saturating_sub(now_nanos())));
            drop(timeout(valid.unwrap_or(Duration::MAX).min(CHECK_INTERVAL), watcher.changed()).await);
            sleep(pause).await;
        }
    }

    /// Publishes what the token for DNS of this server may read, until `stop`. `published` has no catalog while this
    /// token is unknown or has expired. Clients then receive errors, because missing names would look like services
    /// that do not exist.
    pub fn publish_permitted(
        self: Arc<Self>,
        published: Published,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if self.tokens.acls().is_none() {
                return stop.cancelled().await;
            }
            let (mut tokens, mut is_valid) = (self.tokens.agent_tokens().subscribe(), true);
            let mut missing_rights = MissingRights::default();
            let dns_token = DnsToken::new(self.tokens.agent_tokens().clone(), true);
            let job = dns_token.job(&self.supervisor);
            let mut watcher = Watcher::new(&self.raft, acl_topics());
            while !stop.is_cancelled() {
                tokens.mark_unchanged();
                let token = dns_token.get();
                let publish = async {
                    match self.readable(&token, PermittedCatalogs::for_dns).await {
                        Ok((authorization, readable)) => {
                            is_valid = true;
                            job.succeeded();
                            // Shortly after the first start, there is no anonymous token yet.
                            let is_created = !authorization.token().accessor.is_nil();
                            let is_missing = is_created && !authorization.may_read_services();
                            if missing_rights.must_log(&token, is_missing) {
                                dns_token.warn_of_missing_rights();
                            }
                            tokio::select! {
                                () = self.copy(&readable, &published) => {}
                                () = self.rights_changed(&token, &authorization, Duration::ZERO) => {}
                            }
                        }
                        // After a missed rotation, the catalog has the new token a moment before this agent uses it.
                        Err(_) if dns_token.is_in_rotation(&token) => drop(watcher.changed().await),
                        Err(error) => {
                            if error.kind().is_forbidden() && replace(&mut is_valid, false) {
                                dns_token.warn_of_rejection(&error);
                            }
                            // Without a leader, the cause is not the token.
                            if error != Failure::NoLeader {
                                job.failed(dns_token.cause(&error));
                            }
                            published.store(None);
                            watcher.changed().await;
                        }
                    }
                };
                tokio::select! {
                    () = stop.cancelled() => {}
                    _ = tokens.changed() => {}
                    // This also shows that the part of the catalog is in use.
                    _ = timeout(CHECK_INTERVAL, publish) => {}
                }
            }
        })
    }

    /// Copies each version of a part of the catalog to `published`, without the instances that this agent leaves out.
    /// Never returns.
    async fn copy(&self, readable: &Readable, published: &Published) {
        let mut watcher = Watcher::new(&*readable.source, catalog_topics());
        let (node, mut left_out) = (fold_key(&self.identity.node_name), self.left_out.subscribe());
        loop {
            let ids = left_out.borrow_and_update().clone();
            if let Some(mut catalog) = readable.source.published().load_full() {
                if !ids.is_empty() {
                    Arc::make_mut(&mut catalog).leave_out(&node, &ids);
                }
                published.store(Some(catalog));
            }
            tokio::select! {
                _ = watcher.changed() => {}
                // `self` owns the sender, so this cannot fail.
                _ = left_out.changed() => {}
            }
        }
    }

    /// Lets other datacenters know whether the leader has yet to write failures from before its election.
    pub fn set_lacks_failures(&self, lacks_failures: bool) {
        self.feed.set_lacks_failures(lacks_failures);
    }

    pub(crate) fn leave_out(&self, ids: BTreeSet<Key>) {
        self.left_out.send_if_modified(|former| replace(former, ids) != *former);
    }
}

impl Readable {
    /// Waits until the catalog is published, and returns it.
    pub async fn catalog(&self) -> Arc<Catalog> {
        self.catalog_since(0).await
    }

    /// Waits until a catalog with at least this index is published, and returns it.
    pub(crate) async fn catalog_since(&self, index: u64) -> Arc<Catalog> {
        let mut watcher = Watcher::new(&*self.source, catalog_topics());
        loop {
            if let Some(catalog) = self.source.published().load_full().filter(|own| own.index() >= index) {
                return catalog;
            }
            self.update_wanted.notify_one();
            watcher.changed().await;
        }
    }
}

/// Returns the changes after which tokens may have other rights.
fn acl_topics() -> Vec<Topic> {
    [Table::AclTokens, Table::AclPolicies, Table::AclRoles].map(Topic::Acl).into()
}
