//! The parts of the loop that learn of removals: which servers were removed, and whether this host was removed or is a copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Instant,
};

use futures_util::future::BoxFuture;

use super::Follower;
use crate::{
    context::Context,
    decide::remove::{REMOVED_TAG, digest},
    host::{
        belief::{Answer, Claim, believe},
        stored::Stored,
        validity::{Objection, RefusedCopy},
    },
};
use lictor_catalog::Text;
use lictor_cluster::{Identity, now};
use lictor_gossip::{EndReason, Kind};
use lictor_io::{pace::PATIENT_RETRIES, task::SpawnBoxed};
use lictor_rpc::{HostValidity, Inquiry, SecretsRequest};

/// The digests with which servers announce their lists of removed servers.
#[derive(Default)]
pub struct Digests {
    /// The digests whose lists this agent has received.
    known: BTreeSet<Text>,
    /// The digests that the last attempt has requested, each with the servers that announced it.
    asked: BTreeMap<Text, Vec<SocketAddr>>,
    asked_at: Option<Instant>,
    retries: u32,
}

/// Maximum number of lists that are requested at once. If there are more, each attempt chooses others.
const LISTS_MAX: usize = 8;

impl Follower {
    /// Returns the living servers whose lists this client agent lacks, by their digests.
    pub(super) fn servers_with_new_digests(&self) -> BTreeMap<Text, Vec<SocketAddr>> {
        let own = digest(&self.fetcher.credentials.stored().removed_servers);
        let is_new = |digest: &&Text| **digest != own && !self.digests.known.contains(*digest);
        let mut by_digest = BTreeMap::<_, Vec<_>>::new();
        for server in
            self.fetcher.living_servers().filter(|_| !self.fetcher.context.cluster.identity().server)
        {
            if let Some(digest) = server.tag(REMOVED_TAG).filter(is_new) {
                by_digest.entry(digest.clone()).or_default().extend(server.rpc_address());
            }
        }
        by_digest
    }

    /// Uses the pending answers that have arrived, and requests new lists. It waits for no server.
    pub(super) async fn follow_removals(&mut self) {
        while let Some(Ok((former, mut answer))) = self.pending.try_join_next() {
            // Ignore a late `Good`, because a name conflict may have ended gossip since the server sent it.
            answer.status.validity.take_if(|validity| *validity == HostValidity::Good);
            let answers = [answer];
            self.adopt_removed_servers(&former, &answers).await;
            self.adopt_validity(&answers);
        }
        self.request_removed_servers();
    }

    pub(super) fn leave_pending(&mut self, request: BoxFuture<'static, Answer>) {
        let former = self.fetcher.credentials.stored();
        self.pending.spawn_boxed(async { (former, request.await) });
    }

    /// Asks one server for each new list. Unlike a request for new secrets, this is not spread over time.
    fn request_removed_servers(&mut self) {
        let announced = self.servers_with_new_digests();
        let Digests { asked, asked_at, retries, .. } = &mut self.digests;
        // A false digest makes the pause grow, but must not delay a real removal.
        *retries = if announced == *asked { *retries } else { 0 };
        let is_asking = announced == *asked && !self.pending.is_empty();
        let pauses = asked_at.is_some_and(|at| now() < at + PATIENT_RETRIES.pause(*retries));
        if announced.is_empty() || is_asking || pauses {
            return;
        }
        let servers = announced.values().cloned().filter_map(fastrand::choice);
        let servers = fastrand::choose_multiple(servers, LISTS_MAX);
        *asked = announced;
        *retries = retries.saturating_add(1);
        *asked_at = Some(now());

        let request =
            SecretsRequest { needs_removed_servers: true, skips_secrets: true, ..self.fetcher.request() };
        for server in servers {
            self.leave_pending(self.fetcher.ask((server, Kind::Lan), &request, false));
        }
    }

    /// Refuses the servers in the believed lists. `former` is the state from before the request, so that the first list cannot
    /// invalidate the others by naming their senders.
    pub(super) async fn adopt_removed_servers(&mut self, former: &Stored, answers: &[Answer]) {
        for answer in answers {
            if let Some(list) = &answer.status.removed_servers
                && believe(former, answer, Claim::RemovedServers).is_ok()
            {
                self.digests.known.insert(digest(list));
                self.store(|stored| stored.removed_servers.extend(list)).await;
                self.save().await;
            }
        }
    }

    /// Returns whether the other agents accept this one. A removed server hears from no leader.
    pub(super) fn is_accepted(&self) -> bool {
        let Context { cluster, pool, .. } = &*self.fetcher.context;
        *pool.admitted().borrow() && (!cluster.identity().server || cluster.leader().is_some())
    }

    /// Returns the part of a request that asks whether this agent is removed or a copy. The first request omits it, because the
    /// agent has not joined the pool yet.
    pub(super) fn inquiry(&self, is_rejected: bool) -> Option<Inquiry> {
        let cluster = &self.fetcher.context.cluster;
        let Identity { node_id, advertise: address, .. } = *cluster.identity();
        let is_in_doubt = is_rejected || !self.is_accepted() && self.asked_at.is_some();
        // The only member of a pool is never accepted, and has no server to ask.
        (is_in_doubt
            && !self.fetcher.own_servers().is_empty()
            && !self.fetcher.credentials.objection.initialized())
        .then(|| Inquiry { token: cluster.tokens().own(), node_id, address })
    }

    /// Publishes an objection. That of one server is enough, because the others may not know its reason yet.
    pub(super) fn adopt_validity(&self, answers: &[Answer]) {
        let credentials = &self.fetcher.credentials;
        let believed =
            answers.iter().filter(|answer| believe(&credentials.stored(), answer, Claim::Validity).is_ok());
        let validity = believed
            .filter_map(|answer| answer.status.validity)
            .min_by_key(|validity| *validity == HostValidity::Good);
        let has_conflict =
            matches!(*self.fetcher.context.pool.ended().borrow(), Some(EndReason::Conflict(_)));
        let objection = match validity {
            Some(HostValidity::Removed) => {
                credentials.removed.cancel();
                Objection::Removed
            }
            Some(HostValidity::Copy { original }) => {
                Objection::Copy(RefusedCopy { original, servers: self.fetcher.own_servers() })
            }
            Some(HostValidity::Good) if has_conflict => Objection::LostGossip,
            Some(HostValidity::Good) | None => return,
        };
        let _first_one_counts = credentials.objection.set(objection);
    }
}
