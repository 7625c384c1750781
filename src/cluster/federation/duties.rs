//! Runs the link during each leadership of this server, and starts it again when the primary role moves.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    link::{GREETING_TIMEOUT, Link, LinkError, Progress},
    messages::{Action, Greeting, Outcome},
};
use crate::problems::Code;
use lictor_catalog::{
    Subscribe, Table, Text, Watcher,
    federation::{PrimaryRole, VERSION},
};
use lictor_io::{
    mutex::lock,
    pace::{SLOW, STEADY},
    random,
};
use lictor_raft::Leadership;

/// Number of another datacenter's servers in gossip whose addresses are stored.
const STORED_SERVERS: usize = 5;
/// Number of lost writes that `lictor status` names.
const NAMED_WRITES: usize = 3;

impl Link {
    /// Runs the link whenever this invited server leads, until Raft stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut leadership = self.raft.leadership();
        while self.is_invited()
            && leadership.wait_for(|current| matches!(current, Leadership::Leads { .. })).await.is_ok()
        {
            let role = self.role();
            tokio::select! {
                () = self.lead(&role) => {}
                () = self.leadership_ended() => {}
                () = self.tokens.role_changed(|| self.role() != role) => {
                    let PrimaryRole { name, epoch, is_forced, .. } = self.role();
                    tracing::info!(primary = %name, epoch, is_forced, "the primary role has moved");
                }
            }
            *lock(&self.progress) = Progress::default();
            if leadership.has_changed().is_err() {
                return;
            }
        }
    }

    async fn lead(self: &Arc<Self>, role: &PrimaryRole) {
        self.raft.wait_for_command_version(VERSION).await;
        while let Err(error) = self.prepare(role).await {
            tracing::debug!(%error, "cannot prepare the link to the other datacenters");
            sleep(STEADY).await;
        }
        let follow = async {
            if !self.is_primary() {
                self.clone().follow(role.clone()).await;
            }
        };
        tokio::join!(follow, self.keep_contact(), self.watch());
    }

    /// Stores a changed `primary_datacenter`, and the period of this leader. A datacenter without a link writes nothing.
    async fn prepare(&self, role: &PrimaryRole) -> Result<(), LinkError> {
        let federation = self.raft.catalog().federation().cloned();
        if federation.as_ref().is_some_and(|federation| federation.role != *role) {
            self.set_role(role.clone()).await?;
        }
        if self.is_primary() {
            lock(&self.progress).period = Some(random::id());
            if federation.is_some() {
                self.begin_period().await?;
            }
        }
        Ok(())
    }

    /// Greets the datacenters that may know another role. While the link works, it sends nothing.
    async fn keep_contact(&self) {
        loop {
            let primary = self.role().name;
            let is_linked = self.raft.catalog().federation().is_some();
            let is_out_of_contact = |name: &Text| match self.is_primary() {
                true => self.follower_index(name).is_none() || self.clients.in_gossip(name).is_none(),
                false => self.is_down() && *name != primary,
            };
            self.greet_all(
                self.others().into_iter().filter(|name| is_linked && is_out_of_contact(name)).collect(),
            )
            .await;
            sleep(SLOW).await;
        }
    }

    /// Returns the greetings of the datacenters whose leader responds.
    pub(super) async fn greet_all(&self, names: Vec<Text>) -> Vec<Greeting> {
        join_all(names.iter().map(|name| self.greet(name))).await.into_iter().flatten().collect()
    }

    async fn greet(&self, name: &Text) -> Result<Greeting, LinkError> {
        let response = self.send(name, Action::Greet, GREETING_TIMEOUT).await?;
        if let Outcome::Greeted(servers) = response.outcome
            && self.is_primary()
            && servers.rows.iter().any(|row| self.raft.catalog().token(row.id).is_none())
        {
            self.merge(name, servers).await?;
        }
        Ok(response.greeting)
    }

    /// Reports what waits for an operator, and stores the addresses that gossip has.
    async fn watch(&self) {
        let jobs = [
            Code::PrimaryHasOlderData,
            Code::DatacenterWaits,
            Code::WritesLost,
            Code::RemovedPrimaryFollowed,
        ]
        .map(|code| self.supervisor.job(code));
        let mut changes = Watcher::new(&self.raft, vec![Table::Federation.topic()]);
        loop {
            for (job, cause) in jobs.iter().zip(self.causes()) {
                job.report(&cause.map_or(Ok(()), Err));
                job.escalate();
            }
            for name in self.others() {
                let mut addresses =
                    self.clients.in_gossip(&name).map(|client| client.addresses()).unwrap_or_default();
                addresses.sort();
                addresses.truncate(STORED_SERVERS);
                let _is_repeated_later = self.remember(&name, addresses).await;
            }
            let _period_is_over = timeout(SLOW, changes.changed()).await;
        }
    }

    /// Returns the cause of each problem in [`Link::watch`], if it exists.
    fn causes(&self) -> [Option<String>; 4] {
        let catalog = self.raft.catalog();
        let federation = catalog.federation().cloned().unwrap_or_default();
        let waits = federation
            .is_waiting
            .then(|| format!("{} has changes that {} lacks", federation.own, federation.role.name));
        let waiting =
            Some(catalog.waiting_datacenters()).filter(|names| federation.is_primary() && !names.is_empty());
        let lost = federation.lost.as_ref().map(|lost| {
            let named = &lost.first[..lost.first.len().min(NAMED_WRITES)];
            format!("{} in total: {}; the backup is {}", lost.count, named.join(", "), lost.backup)
        });
        let astray = lock(&self.progress)
            .removed_primaries
            .iter()
            .find(|(name, _)| catalog.is_linked(name))
            .map(|(name, removed)| format!("{name} follows {removed}"));
        [waits, waiting.map(|names| names.join(", ")), lost, astray]
    }
}
