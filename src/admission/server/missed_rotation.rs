//! Reports the servers that keep running with the certificate authority from before a rotation.
//!
//! An image of the first server knows no key of the others, so it can neither verify them nor notice that it is outdated. The
//! leader still recognizes its key.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc};

use futures_util::future::join_all;
use tokio::time::timeout;
use uuid::Uuid;

use crate::context::Context;
use lictor_catalog::{Catalog, Subscribe, Text, fold_key};
use lictor_cluster::problems::Code;
use lictor_gossip::Status;
use lictor_io::{net::Stream, pace::SLOW, supervisor::Cause};
use lictor_raft::Raft;
use lictor_rpc::{ConnectError, SecretsConnection, Wait};

/// An invited server of this datacenter that is not alive in gossip.
struct MissingServer {
    node: Text,
    address: SocketAddr,
    key: Uuid,
}

/// Reports the servers that missed a rotation, while this server leads. Never returns.
pub async fn report(context: Arc<Context>, raft: Raft) {
    let job = context.cluster.supervisor().job(Code::ServerMissedRotation);
    let driver = context.driver("looking for servers that missed a rotation").every(SLOW);
    let examine_all = async move || {
        let is_needed = raft.is_leader() && raft.catalog().rotation().number > 0;
        let missing = if is_needed { missing_servers(&context, &raft.catalog()) } else { Vec::new() };
        let causes =
            join_all(missing.into_iter().map(|server| timeout(Wait::DIRECT.0, examine(&context, server))))
                .await;
        job.set(causes.into_iter().flatten().flatten().map(|cause| (cause.node.clone(), cause)).collect());
    };
    driver.run(examine_all).await
}

fn missing_servers(context: &Context, catalog: &Catalog) -> Vec<MissingServer> {
    let members = context.pool.members().borrow().clone();
    let own = catalog.invited_servers().filter(|host| host.datacenter == *context.datacenter());
    let missing = own.filter_map(|host| {
        let name = fold_key(&host.node);
        let address = match members.get(&name) {
            Some(member) => member.rpc_address().filter(|_| member.status != Status::Alive)?,
            None => SocketAddr::new(
                catalog.node(&name)?.node().address.parse().ok()?,
                context.cluster.identity().server_port,
            ),
        };
        Some(MissingServer { node: host.node.clone(), address, key: host.agent.as_ref()?.key })
    });
    missing.collect()
}

/// Returns a cause if TLS accepts a server only by its key. No request is sent.
async fn examine(context: &Context, server: MissingServer) -> Option<Cause> {
    let Err(ConnectError::Untrusted(_)) = connect(context, server.address, BTreeSet::new()).await else {
        return None;
    };
    connect(context, server.address, [server.key].into()).await.ok()?;
    Some(Cause {
        node: server.node.to_string(),
        ..Cause::new(format!("it answers at {}", server.address.ip()))
    })
}

async fn connect(context: &Context, server: SocketAddr, known: BTreeSet<Uuid>) -> Result<(), ConnectError> {
    let stream = Stream::connect_from(context.local_address(), server).await?;
    SecretsConnection::over(stream, context.cluster.rpc().connector(), server, known).await.map(drop)
}
