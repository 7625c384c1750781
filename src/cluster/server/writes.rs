//! Writes to the catalog on a server: those of this agent, of its clients, and of other agents.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::Server;
use crate::{
    clock::now,
    router::{Consistency, Place, Repeat, Rules, Sender},
    tokens::resolver::TokenScope,
    write_error::WriteError,
};
use lictor_catalog::{Authorization, Command, Denied, Refusal, Reply, Secret, Subscribe, fold_key};
use lictor_io::task::{LongWork, spawn};
use lictor_raft::ProposeError;
use lictor_rpc::{Actor, Attribution, CallError};

/// Maximum number of attempts to write a command. An attempt fails if another write changes the needed rights after
/// their check.
const CHECKS_MAX: usize = 16;
/// Longest time that a write of config entries waits for earlier ones. After it, the write is rejected.
const COST_CHECK_WAIT: Duration = Duration::from_secs(10);

static COST_CHECKS: LongWork = LongWork::new();

impl Server {
    /// Writes a command that another agent has sent, or one of this agent. The leader executes it. Without a token, no
    /// rights are checked.
    pub fn propose_for<'a>(
        &'a self,
        sender: Sender,
        command: Command,
        token: Option<&'a Secret>,
    ) -> BoxFuture<'a, Result<Reply, WriteError>> {
        self.propose_attributed(sender, command, token, Attribution::default())
    }

    /// Works like [`Server::propose_for`]. If the command is forwarded, the leader also gets `attribution`.
    pub fn propose_attributed<'a>(
        &'a self,
        sender: Sender,
        command: Command,
        token: Option<&'a Secret>,
        attribution: Attribution,
    ) -> BoxFuture<'a, Result<Reply, WriteError>> {
        Box::pin(async move {
            let rules =
                Rules { consistency: Consistency::Leader, sender, repeat: repeat(&command), waits: false };
            let sent = token.cloned().unwrap_or_default();
            let attempt = async |place| match place {
                Place::Here => match self.propose_with(command.clone(), token).await {
                    Err(WriteError::Raft(ProposeError::NoLeader)) => Err(CallError::NoLeader),
                    Err(WriteError::Raft(error @ ProposeError::Unknown))
                        if rules.repeat == Repeat::Always =>
                    {
                        Err(CallError::Broken(error.to_string()))
                    }
                    result => Ok(result),
                },
                Place::Leader { address, .. } => Ok(Ok(self
                    .rpc
                    .at(address)
                    .propose_attributed(&command, &sent, attribution.clone())
                    .await?)),
                Place::AnyServer => {
                    Ok(Ok(self.rpc.propose_attributed(&command, &sent, attribution.clone()).await?))
                }
            };
            match self.router.handle(rules, attempt).await {
                Err(CallError::NoLeader) => Err(ProposeError::NoLeader.into()),
                result => result?,
            }
        })
    }

    async fn propose_with(&self, command: Command, token: Option<&Secret>) -> Result<Reply, WriteError> {
        let authorization = match token {
            Some(token) => self.tokens.authorize(token, TokenScope::Catalog).await?,
            None => None,
        };
        match authorization {
            Some(authorization) => {
                let host = authorization.token().host.as_ref();
                let is_agent = host.is_some_and(|host| host.datacenter == self.identity.datacenter);
                let node = host.filter(|_| is_agent).map(|host| fold_key(&host.node));
                let missing_node = node.filter(|node| self.raft.catalog().node(node).is_none());
                let reply = self.propose_checked(command, &authorization, is_agent, None).await?;
                // An agent that registers its node again cannot add `serfHealth` itself.
                if let Some(node) = missing_node {
                    self.duties.member_sync.recheck(node);
                }
                Ok(reply)
            }
            None => self.propose_as_leader(command).await,
        }
    }

    /// Writes a command if this server leads and the caller has the rights for it. If the caller lacks a right for an
    /// operation of a transaction, the result is [`Refusal::Txn`].
    ///
    /// # Errors
    /// If the caller lacks a right, or if the write fails.
    pub fn propose_permitted<'a>(
        &'a self,
        command: Command,
        authorization: &'a Authorization,
    ) -> BoxFuture<'a, Result<Reply, WriteError>> {
        self.propose_checked(command, authorization, false, None)
    }

    /// Works like [`Server::propose_permitted`], and names the client in the events of the command. `authorization` is `None`
    /// without access control.
    pub fn propose_for_client<'a>(
        &'a self,
        command: Command,
        authorization: Option<&'a Authorization>,
        actor: &'a Actor,
    ) -> BoxFuture<'a, Result<Reply, WriteError>> {
        match authorization {
            Some(authorization) => self.propose_checked(command, authorization, false, Some(actor)),
            None => self.propose_unchecked(command, Some(actor)),
        }
    }

    /// `is_agent` says whether an agent of this datacenter sends the command with the token of its host.
    fn propose_checked<'a>(
        &'a self,
        command: Command,
        authorization: &'a Authorization,
        is_agent: bool,
        actor: Option<&'a Actor>,
    ) -> BoxFuture<'a, Result<Reply, WriteError>> {
        Box::pin(async move {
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

    /// Writes a command to the catalog if this server leads. Rights are not checked.
    pub fn propose_as_leader(&self, command: Command) -> BoxFuture<'_, Result<Reply, WriteError>> {
        self.propose_unchecked(command, None)
    }

    fn propose_unchecked<'a>(
        &'a self,
        mut command: Command,
        actor: Option<&'a Actor>,
    ) -> BoxFuture<'a, Result<Reply, WriteError>> {
        Box::pin(async move {
            let (summary, start) = (self.write_durations.of(&command), now());
            let _turn = self.external_checks.keep_results(&mut command).await?;
            let reply = match command.has_shared_cost() {
                true => self.propose_in_turn(command).await?,
                false => match self.check_cost(&command) {
                    Ok(()) => {
                        let expected = self.write_events().expect(&self.raft.catalog(), &command, actor);
                        let result = self.raft.propose_by(actor, command).await;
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
    async fn propose_in_turn(&self, command: Command) -> Result<Reply, ProposeError> {
        let turn = timeout(COST_CHECK_WAIT, self.cost_check.clone().lock_owned()).await;
        let turn = turn.map_err(|_| ProposeError::Overloaded)?;
        if let Err(refusal) = COST_CHECKS.run(|| self.check_cost(&command)).await {
            return Ok(Err(refusal));
        }
        // The task keeps the turn if the client goes away.
        let raft = self.raft.clone();
        let write = spawn(async move {
            let _turn = turn;
            raft.propose(command).await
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
                if let Err(error) = self.propose_for(Sender::Client, Command::Coordinates(batch), None).await
                {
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
