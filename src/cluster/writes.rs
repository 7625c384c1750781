//! Writes to the catalog: those of this agent, of its clients, and of other agents.

use std::sync::atomic::Ordering;

use super::{
    Cluster, Consistency, Place, Repeat, Rules, Sender, Source, clock::now, write_error::WriteError,
};
use crate::{
    catalog::{Authorization, Command, Denied, Refusal, Reply, Secret, Service, Subscribe},
    raft::ProposeError,
    rpc::CallError,
};

/// Maximum number of attempts to write a command. An attempt fails if another write changes the needed rights after
/// their check.
const CHECKS_MAX: usize = 16;

impl Cluster {
    /// Writes a command of this agent to the catalog, and records how long that took.
    ///
    /// # Errors
    /// If the token lacks a right for the command, or if the write fails.
    pub async fn propose(&self, command: Command, token: &Secret) -> Result<Reply, WriteError> {
        self.propose_for(Sender::Client, command, Some(token)).await
    }

    /// Returns whether this is a server that has a leader and lacks its writes, for example because its disk is full.
    pub(crate) fn lags_behind_leader(&self) -> bool {
        self.raft().is_some_and(|raft| raft.leader().is_some() && !raft.fresh().load(Ordering::Acquire))
    }

    /// Returns the index at which the servers last changed a service of this agent's node.
    pub(crate) fn modified_on_servers(&self, service: &Service) -> u64 {
        match &self.source {
            Source::Server(_) => service.modified,
            Source::Client(client) => client.nodes.modified_on_servers(service),
        }
    }

    /// Writes a command that another agent has sent, or one of this agent. The leader executes it. Without a token, no
    /// rights are checked.
    pub async fn propose_for(
        &self,
        sender: Sender,
        command: Command,
        token: Option<&Secret>,
    ) -> Result<Reply, WriteError> {
        let rules =
            Rules { consistency: Consistency::Leader, sender, repeat: repeat(&command), waits: false };
        let sent = token.cloned().unwrap_or_default();
        let attempt = async |place| match place {
            Place::Here => match self.propose_with(command.clone(), token).await {
                Err(WriteError::Raft(ProposeError::NoLeader)) => Err(CallError::NoLeader),
                Err(WriteError::Raft(error @ ProposeError::Unknown)) if rules.repeat == Repeat::Always => {
                    Err(CallError::Broken(error.to_string()))
                }
                result => Ok(result),
            },
            Place::Leader { address, .. } => Ok(Ok(self.rpc.at(address).propose(&command, &sent).await?)),
            Place::AnyServer => Ok(Ok(self.rpc.propose(&command, &sent).await?)),
        };
        match self.handle(rules, attempt).await {
            Err(CallError::NoLeader) if self.server().is_some() => Err(ProposeError::NoLeader.into()),
            result => result?,
        }
    }

    async fn propose_with(&self, command: Command, token: Option<&Secret>) -> Result<Reply, WriteError> {
        let authorization = match token {
            Some(token) => self.authorize(token).await?,
            None => None,
        };
        match authorization {
            Some(authorization) => self.propose_permitted(command, &authorization).await,
            None => self.propose_as_leader(command).await,
        }
    }

    /// Writes a command if this server leads and the caller has the rights for it. If the caller lacks a right for an
    /// operation of a transaction, the result is [`Refusal::Txn`].
    ///
    /// # Errors
    /// If the caller lacks a right, or if the write fails.
    pub async fn propose_permitted(
        &self,
        command: Command,
        authorization: &Authorization,
    ) -> Result<Reply, WriteError> {
        for _ in 0..CHECKS_MAX {
            let needs = self.catalog().needs(&command);
            if let Command::Txn(_) = command {
                let denied = authorization.denied_ops(&needs);
                if !denied.is_empty() {
                    return Ok(Err(Refusal::Txn(denied)));
                }
            }
            let rights = needs.iter().map(|need| authorization.meet(need)).collect::<Result<_, Denied>>()?;
            let checked = match &command {
                // The right for a write to a key does not depend on the stored data.
                Command::Kv(_) => command.clone(),
                _ => Command::Permitted { command: Box::new(command.clone()), rights },
            };
            match self.propose_as_leader(checked).await? {
                Err(Refusal::OtherRights) => {}
                reply => return Ok(reply),
            }
        }
        Ok(Err(Refusal::OtherRights))
    }

    /// Writes a command to the catalog if this server leads. Rights are not checked.
    pub async fn propose_as_leader(&self, command: Command) -> Result<Reply, WriteError> {
        let (summary, start) = (self.write_durations.of(&command), now());
        let reply = self.raft().ok_or(ProposeError::NoLeader)?.propose(command).await?;
        if let Some(summary) = summary {
            summary.record_time(start.elapsed());
        }
        Ok(reply)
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
