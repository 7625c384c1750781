//! Keeps a server of a linked secondary datacenter in the pool of all datacenters.
//!
//! Its secrets come from its own catalog. Without a leader, or after the primary servers were replaced, that lacks the current WAN
//! key, so the server asks the primary datacenter for that key alone. No round waits for the answer, because that datacenter may be
//! lost for good.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::{Follower, wan_number};
use crate::decide::progress::Progress;
use crate::host::{
    belief::Answer,
    fetch::{Candidate, choose},
    steps::Steps,
};
use lictor_cluster::now;
use lictor_gossip::Kind;
use lictor_io::{pace::URGENT_RETRIES, task::SpawnBoxed};

/// The search for the primary datacenter.
#[derive(Default)]
pub(super) struct Search {
    /// At most one attempt.
    request: JoinSet<Vec<Answer>>,
    attempts: u32,
    next_at: Option<Instant>,
    /// The version from which the WAN keys are, unless they came with the other secrets.
    pub fetched: Option<u64>,
}

/// Time that the link gets to deliver new keys, before this server asks for them itself.
const COPY_WAIT: Duration = Duration::from_millis(500);

impl Follower {
    pub(super) async fn follow_wan_keys(&mut self) {
        if !self.fetcher.is_linked_server() || self.fetcher.context.wan_pool.is_none() {
            self.search = Search::default();
            return;
        }
        if let Some(Ok(answers)) = self.search.request.try_join_next() {
            self.adopt_wan_keys(&answers).await;
            self.search.next_at = Some(now() + URGENT_RETRIES.pause(self.search.attempts));
            self.search.attempts = self.search.attempts.saturating_add(1);
        }

        let servers = self.fetcher.context.primary_servers();
        let announced = servers.iter().filter_map(|server| Some(Progress::of(server)?.number)).max();
        let copied = self.fetcher.credentials.stored().fetched().map(wan_number);
        if !servers.is_empty() && announced <= copied.max(self.search.fetched) {
            self.search.attempts = 0;
            self.search.next_at = None;
        } else if self.search.request.is_empty()
            && now() >= *self.search.next_at.get_or_insert(now() + COPY_WAIT)
        {
            self.search.request.spawn_boxed(self.fetcher.clone().ask_primary(Vec::new()));
        }
    }

    /// Asks the servers from `lictor join -wan`. Returns whether one has sent the key.
    pub(super) async fn follow_named_primary(&mut self, named: Vec<Candidate>) -> bool {
        let answers = self.fetcher.clone().ask_primary(named.clone()).await;
        let is_found = self.adopt_wan_keys(&answers).await;
        // Servers from a backup do not know a server that has joined since, until the link has reported it.
        if let Some(server) = self.fetcher.context.cluster.server().filter(|_| !is_found) {
            server.link().name_primary_servers(named.into_iter().map(|(address, _)| address).collect());
        }
        is_found
    }

    async fn adopt_wan_keys(&mut self, answers: &[Answer]) -> bool {
        let Ok((response, _)) = choose(&self.fetcher.credentials.stored(), answers) else { return false };
        let Some(pool) = self.pools.iter_mut().find(|pool| pool.kind == Kind::Wan) else { return false };
        let keys = response.secrets.wan_keys;
        if keys != pool.steps.target {
            pool.steps = Steps::new(keys.clone());
        }
        pool.steps.of_servers = pool.steps.of_servers.max(response.step);
        self.search.fetched = Some(response.secrets.number);
        self.store(|stored| stored.secrets.iter_mut().for_each(|secrets| secrets.wan_keys.clone_from(&keys)))
            .await;
        self.apply().await;
        self.join(Kind::Wan, response.member).await;
        true
    }
}
