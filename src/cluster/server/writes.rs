//! Writes to the catalog on a server: those of this agent, of its clients, and of other agents.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::Server;
use crate::{
    requests::{
        router::{Consistency, Place, Repeat, Rules, Sender},
        write_error::WriteError,
    },
    time::clock::now,
    tokens::resolver::TokenScope,
};
use lictor_catalog::{
    Authorization, Command, Denied, HostIdentity, Refusal, Reply, Secret, Subscribe, fold_key,
};
use lictor_io::task::{LongWork, spawn};
use lictor_raft::{ProposeError, Proposer};
use lictor_rpc::{Actor, Attribution, CallError};

/// Maximum number of attempts to write a command. An attempt fails if another write changes the needed rights after
/// their check.
const CHECKS_MAX: usize = 16;
/// Longest time that a write of config entries waits for earlier ones. After it, the write is rejected.
const COST_CHECK_WAIT: Duration = Duration::from_secs(10);

static COST_CHECKS: LongWork = LongWork::new();

/// The rights with which the leader writes a command of an agent.
#[derive(Clone, Copy)]
pub enum Rights<'a> {
    OfToken(&'a Secret),
    /// A server has made the command, or has checked the rights for its parts.
    Unchecked,
}

impl Server {
    /// Lets the leader write a command that another agent has sent, or one of this agent. If the command is forwarded, the
    /// leader also gets `attribution`.
    pub fn propose_via_leader<'a>(
        &'a self,
        sender: Sender,
        command: Command,
        rights: Rights<'a>,
        attribution: Attribution,
    ) -> BoxFuture<'a, Result<Reply, WriteError>> {
        Box::pin(async move {
            let rules =
                Rules { consistency: Consistency::Leader, sender, repeat: repeat(&command), waits: false };
            let sent = match rights {
                Rights::OfToken(token) => token.clone(),
                Rights::Unchecked => Secret::default(),
            };
            let attempt = async |place| match place {
                Place::Here => match self.write_for_agent(command.clone(), rights).await {
                    Err(WriteError::Raft(ProposeError::NoLeader)) => Err(CallError::NoLeader),
                    Err(WriteError::Raft(error @ ProposeError::Unknown))
                        if rules.repeat == Repeat::Always =>
                    {
                        Err(CallError::Broken(error.to_string()))
                    }
                    result => Ok(result),
                },
                Place::Leader { address, .. } => {
                    Ok(Ok(self.rpc.at(address).propose(&command, &sent, attribution.clone()).await?))
                }
                Place::AnyServer => Ok(Ok(self.rpc.propose(&command, &sent, attribution.clone()).await?)),
            };
            match self.router.handle(rules, attempt).await {
                Err(CallError::NoLeader) => Err(ProposeError::NoLeader.into()),
                result => result?,
            }
        })
    }

    async fn write_for_agent(&self, command: Command, rights: Rights<'_>) -> Result<Reply, WriteError> {
        let authorization = match rights {
            Rights::OfToken(token) => self.tokens.authorize(token, TokenScope::Catalog).await?,
            Rights::Unchecked => None,
        };
        let Some(authorization) = authorization else { return self.propose_unchecked(command, None).await };
        let node = self.local_host(&authorization).map(|host| fold_key(&host.node));
        let missing_node = node.filter(|node| self.raft.catalog().node(node).is_none());
        let reply = self.propose_checked(command, &authorization, None).await?;
        // An agent that registers its node again cannot add `serfHealth` itself.
        if let Some(node) = missing_node {
            self.duties.member_sync.recheck(node);
        }
        Ok(reply)
    }

    /// Returns the host of this datacenter to which a token belongs.
    fn local_host<'a>(&self, authorization: &'a Authorization) -> Option<&'a HostIdentity> {
        authorization.token().host.as_deref().filter(|host| host.datacenter == self.identity.datacenter)
    }

    /// Writes a command if this server leads and the caller has the rights for it. `actor` is the client that the events of
    /// the command name. It is `None` if an agent sends the command for itself.
    ///
    /// # Errors
    /// If the caller lacks a right, or if the write fails. A transaction is rejected with [`Refusal::Txn`] instead.
    pub fn propose_checked<'a>(
        &'a self,
        command: Command,
        authorization: &'a Authorization,
        actor: Option<&'a Actor>,
    ) -> BoxFuture<'a, Result<Reply, WriteError>> {
        Box::pin(async move {
            let is_agent = actor.is_none() && self.local_host(authorization).is_some();
            for _ in 0..CHECKS_MAX {
                let needs = self.raft.catalog().needs(&command);
                if let Command::Txn(_) = command {
                    let denied = authorization.denied_ops(&needs);
                    if !denied.is_empty() {
                        return Ok(Err(Refusal::Txn(denied)));
                    }
                }
                let meet = |need| match is_agent {
                    true => authorization.meet_as_agent(need, &command),
                    false => authorization.meet(need),
                };
                let rights = needs.iter().map(meet).collect::<Result<_, Denied>>()?;
                let checked = match &command {
                    // The right for a write to a key does not depend on the stored data.
                    Command::Kv(_) => command.clone(),
                    _ => Command::Permitted { command: Box::new(command.clone()), rights },
                };
                match self.propose_unchecked(checked, actor).await? {
                    Err(Refusal::OtherRights) => {}
                    reply => return Ok(reply),
                }
            }
            Ok(Err(Refusal::OtherRights))
        })
    }

    /// Writes a command if this server leads. Rights are not checked. `actor` is the client that its events name.
    pub fn propose_unchecked<'a>(
        &'a self,
        mut command: Command,
        actor: Option<&'a Actor>,
    ) -> BoxFuture<'a, Result<Reply, WriteError>> {
        Box::pin(async move {
            self.wait_after_boot().await?;
            let (summary, start) = (self.write_durations.of(&command), now());
            let _turn = self.external_checks.keep_results(&mut command).await?;
            let reply = match command.has_shared_cost() {
                true => self.write_in_turn(command).await?,
                false => match self.check_cost(&command) {
                    Ok(()) => {
                        let expected = self.write_events().expect(&self.raft.catalog(), &command, actor);
                        let proposer = actor.map_or(Proposer::Agent, Proposer::Client);
                        let result = self.raft.propose(command, proposer).await;
                        expected.finish(result.as_ref());
                        result?
                    }
                    Err(refusal) => Err(refusal),
                },
            };
            if let Some(summary) = summary {
                summary.record_time(now() - start);
            }
            Ok(reply)
        })
    }

    /// Checks the cost of a command, and writes it. Such commands take turns, because two cheap ones can be expensive
    /// together. Other writes therefore wait for one of them at most.
    async fn write_in_turn(&self, command: Command) -> Result<Reply, ProposeError> {
        let turn = timeout(COST_CHECK_WAIT, self.cost_check.clone().lock_owned()).await;
        let turn = turn.map_err(|_| ProposeError::Overloaded)?;
        let is_slow = self.raft.catalog().is_slow_to_check(&command);
        if let Err(refusal) = COST_CHECKS.run_if(is_slow, || self.check_cost(&command)).await {
            return Ok(Err(refusal));
        }
        // The task keeps the turn if the client goes away.
        let raft = self.raft.clone();
        let write = spawn(async move {
            let _turn = turn;
            raft.propose(command, Proposer::Agent).await
        });
        write.await.unwrap_or(Err(ProposeError::Unknown))
    }

    fn check_cost(&self, command: &Command) -> Result<(), Refusal> {
        match command.without_rights() {
            Command::ConfigEntries(_) | Command::Intention(_) => {
                self.raft.catalog().check_cost(command).map_err(Refusal::Record)
            }
            _ => Ok(()),
        }
    }

    /// Writes network coordinates through the leader. If this fails, agents send their coordinates again.
    pub(crate) async fn write_coordinates(self: Arc<Self>) {
        loop {
            self.coordinates.collect().await;
            for batch in self.coordinates.batches(&self.raft.catalog()) {
                let command = Command::Coordinates(batch);
                let write = self.propose_via_leader(
                    Sender::Client,
                    command,
                    Rights::Unchecked,
                    Attribution::default(),
                );
                if let Err(error) = write.await {
                    tracing::debug!(%error, "failed to write network coordinates");
                }
            }
        }
    }
}

/// Returns when a command may be sent again after an error. Registrations have the same effect if they are applied
/// twice.
fn repeat(command: &Command) -> Repeat {
    match command {
        Command::Register(_) | Command::Deregister { .. } | Command::Coordinates(_) => Repeat::Always,
        _ => Repeat::IfNotExecuted,
    }
}
