//! Checks on the leader that the removal of a host or of a token ends neither a quorum nor the replication.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::{sync::OwnedMutexGuard, time::timeout};

use crate::context::Context;
use lictor_catalog::{
    AclRow, AclWrite, Catalog, Command, HostIdentity, HostWrite, Subscribe, Token, fold_key,
};
use lictor_cluster::{EndsQuorum, Voters};
use lictor_gossip::{Member, Status};
use lictor_io::net::Stream;

/// Time after which a server of another datacenter counts as lost.
const CONNECT_WAIT: Duration = Duration::from_secs(2);

/// Why a command needs `-force`.
#[derive(Debug, thiserror::Error)]
pub enum Harm {
    #[error(transparent)]
    Quorum(#[from] EndsQuorum),
    #[error(
        "the running server {0} copies the tokens of this datacenter with this token; with -force, it gets a new one"
    )]
    Replication(String),
}

/// Returns whether a command may end a token of a host.
pub fn is_removal(command: &Command) -> bool {
    match command {
        Command::Host(write) => matches!(**write, HostWrite::Remove { .. }),
        command => matches!(command, Command::Acl(AclWrite::DeleteToken { .. })),
    }
}

/// Prepares such a command. The result keeps other removals of servers waiting, until the caller has written this one.
pub async fn prepare(
    context: &Context,
    command: &Command,
    is_forced: bool,
) -> Result<Option<OwnedMutexGuard<()>>, Harm> {
    let Some(server) = context.cluster.server() else { return Ok(None) };
    let Some((token, host)) = ended_token(&server.raft().catalog(), command) else { return Ok(None) };
    if host.is_ephemeral {
        // The removal of a permanent host changes the gossip key at once.
        let host = Some(HostIdentity { is_ephemeral: false, ..host }.into());
        let rows = vec![AclRow::Token(Token { host, ..token }.into())];
        let _removal_fails_too =
            server.propose_as_leader(Command::Acl(AclWrite::Copy { deleted: Vec::new(), rows })).await;
        return Ok(None);
    }
    if is_forced || !host.is_server {
        return Ok(None);
    }

    let turn = server.removal_turn().await;
    if host.datacenter == *context.datacenter() {
        server.voters().await.check_loss(&host.node)?;
        return Ok(Some(turn));
    }
    let voters = voters_elsewhere(context, &server.raft().catalog(), &host).await;
    match command {
        _ if host.is_for_replication && voters.is_alive(&host.node) => {
            return Err(Harm::Replication(host.node.to_string()));
        }
        // `lictor remove` has taken the server out of Raft before.
        Command::Host(_) => voters.check_departure(&host.node)?,
        _ => voters.check_loss(&host.node)?,
    }
    Ok(Some(turn))
}

fn ended_token(catalog: &Catalog, command: &Command) -> Option<(Token, HostIdentity)> {
    let token = match command {
        Command::Acl(AclWrite::DeleteToken { accessor, .. }) => catalog.token(*accessor)?,
        Command::Host(write) => {
            let HostWrite::Remove { datacenter, node, .. } = &**write else { return None };
            let mut tokens = catalog.host_tokens(datacenter, node);
            tokens.find(|token| token.host.as_ref().is_some_and(|host| !host.is_for_replication))?
        }
        _ => return None,
    };
    let host = token.host.as_deref().filter(|host| !host.is_removed && !host.is_former)?;
    Some((Token::clone(token), host.clone()))
}

/// Returns the servers of a host's datacenter. Which of them vote is not known here.
async fn voters_elsewhere(context: &Context, catalog: &Catalog, host: &HostIdentity) -> Voters {
    let members = context.wan_pool.as_ref().map(|pool| pool.members().borrow().clone()).unwrap_or_default();
    let servers = catalog.invited_servers().filter(|other| other.datacenter == host.datacenter);
    let mut voters = Vec::new();
    for server in servers {
        let member = members.get(&fold_key(&format!("{}.{}", server.node, server.datacenter).into()));
        if let Some(member) = member.filter(|member| member.status != Status::Left) {
            voters.push(async { (server.node.clone(), is_running(context, member).await) });
        }
    }
    Voters(join_all(voters).await)
}

/// Gossip between datacenters needs minutes to notice a failure, so this also tries the port of the server.
async fn is_running(context: &Context, server: &Member) -> bool {
    let Some(address) = server.rpc_address().filter(|_| server.status == Status::Alive) else { return false };
    let connect = Stream::connect_from(context.cluster.rpc().connector().local_address, address);
    matches!(timeout(CONNECT_WAIT, connect).await, Ok(Ok(_)))
}
