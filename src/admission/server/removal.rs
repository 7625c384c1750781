//! The operation with which a leader removes a host. `lictor remove`, `lictor reset`, the deletion of
//! a host's token and the end of an ephemeral host all use it. It can be repeated, because it skips a host that is removed.

use futures_util::future::{join, join_all};

use crate::{context::Context, decide::join::withdrawn_node};
use lictor_catalog::{
    AclRow, AclWrite, Catalog, Command, HostIdentity, HostWrite, Reply, Subscribe, Target, Text, Token,
    fold_key,
};
use lictor_cluster::{EndsQuorum, Exit, Server, Voter, WriteError, may_go};
use lictor_gossip::Status;
use lictor_raft::Proposer;
use lictor_rpc::{Actor, responds};

/// Who wants a removal.
#[derive(Clone, Copy, PartialEq)]
pub enum Initiator<'a> {
    /// The host itself, or the leader for an ephemeral host. Its agent has stopped.
    Host,
    Operator {
        is_forced: bool,
        actor: &'a Actor,
    },
}

/// Why a host is not removed. `-force` overrides the first two reasons.
#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
    #[error(transparent)]
    Quorum(#[from] EndsQuorum),
    #[error(
        "the running server {0} copies the tokens of this datacenter with this token; with -force, it gets a new one"
    )]
    Replication(Text),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Executes a command that revokes a token of a host. The caller has checked the rights.
pub async fn remove(
    context: &Context,
    server: &Server,
    command: Command,
    initiator: Initiator<'_>,
) -> Result<Reply, RemovalError> {
    let catalog = server.raft().catalog();
    let Some((token, host)) = revoked_token(&catalog, &command) else {
        return Ok(server.propose_unchecked(command, None).await?);
    };

    // Check that the datacenter can do without a server. The next check waits for this write, so that it sees the result.
    let mut _turn = None;
    if host.is_server && matches!(initiator, Initiator::Operator { is_forced: false, .. }) {
        _turn = Some(server.removal_turn().await);
        let voters = voters(context, server, host).await;
        if host.is_for_replication && voters.iter().any(|voter| voter.is_going && voter.responds) {
            return Err(RemovalError::Replication(host.node.clone()));
        }
        may_go(&voters, Exit::CutOff)?;
    }

    // Make an ephemeral host permanent, so that the gossip key changes at once. A full disk must not prevent the removal.
    let would_succeed = || Catalog::clone(&catalog).apply(command.clone()).0.is_ok();
    let changes_key = host.is_ephemeral && initiator != Initiator::Host && would_succeed();
    let make_permanent = async {
        if changes_key {
            let host = Some(HostIdentity { is_ephemeral: false, ..host.clone() }.into());
            let rows = vec![AclRow::Token(Token { host, ..token.clone() }.into())];
            let write = AclWrite::Copy { deleted: Vec::new(), rows };
            let _key_changes_later = server.raft().propose(Command::Acl(write), Proposer::Agent).await;
        }
    };

    // Revoke the token. Raft queues both writes in this order without waiting, so that they normally share a log entry.
    let actor = if let Initiator::Operator { actor, .. } = initiator { Some(actor) } else { None };
    let expected = server.write_events().expect_removal(host, actor);
    let ((), reply) = join(make_permanent, server.propose_unchecked(command, None)).await;
    expected.finish_write(&reply);
    let reply = reply?;

    // Free the name. A server that may still run stays a member until it is out of Raft.
    let node = withdrawn_node(&catalog, context.datacenter(), &token.secret).filter(|_| reply.is_ok());
    if let Some(node) = node.filter(|_| !host.is_server || initiator == Initiator::Host) {
        free_name(context, server, node).await;
    }
    Ok(reply)
}

/// Removes the member of a host, and on the leader also its node.
pub(super) async fn free_name(context: &Context, server: &Server, node: Text) {
    let _is_known = context.pool.force_leave(&node, true).await;
    let _is_removed =
        server.propose_unchecked(Command::Deregister { node, target: Target::Node }, None).await;
}

/// Returns the token of a current host that a command revokes.
pub fn revoked_token<'a>(catalog: &'a Catalog, command: &Command) -> Option<(&'a Token, &'a HostIdentity)> {
    let token = match command {
        Command::Acl(AclWrite::DeleteToken { accessor, .. }) => catalog.token(*accessor)?,
        Command::Host(write) => match &**write {
            HostWrite::Retire { accessor, .. } => catalog.token(*accessor)?,
            HostWrite::Remove { datacenter, node, .. } => {
                let mut tokens = catalog.host_tokens(datacenter, node);
                tokens.find(|token| token.host.as_ref().is_some_and(|host| !host.is_for_replication))?
            }
            _ => return None,
        },
        _ => return None,
    };
    Some((token, token.host.as_deref().filter(|host| !host.is_removed && !host.is_former)?))
}

/// Asks the voters in a host's datacenter whether they are alive. In another datacenter, each server counts as a voter.
async fn voters(context: &Context, server: &Server, host: &HostIdentity) -> Vec<Voter> {
    if host.datacenter == *context.datacenter() {
        return server.voters(&host.node).await;
    }
    let catalog = server.raft().catalog();
    let members = context.wan_members();
    let connector = &context.connector_for(&host.datacenter);
    let mut voters = Vec::new();
    for other in catalog.invited_servers().filter(|other| other.datacenter == host.datacenter) {
        let member = members.get(&fold_key(&format!("{}.{}", other.node, other.datacenter).into()));
        let member = member.filter(|member| member.status != Status::Left);
        let is_going = other.node == host.node;
        if let Some(address) = member.and_then(|member| member.rpc_address()) {
            voters.push(async move { Voter { is_going, responds: responds(connector, address).await } });
        }
    }
    join_all(voters).await
}
