//! Calls the invited hosts that this server misses. They may know neither the gossip key nor the address of any server.

use std::{net::SocketAddr, sync::Arc};

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::{context::Context, gossip_port::call};
use lictor_catalog::{Catalog, Subscribe, fold_key};
use lictor_gossip::Status;
use lictor_io::pace::SLOW;
use lictor_raft::Raft;
use lictor_rpc::Wait;

/// Maximum number of missing hosts that a server calls at once. If there are more, each round chooses others.
const CALLS_MAX: usize = 64;

/// Calls them while this server leads, or while none does, unless a restore is on hold. Never returns.
pub async fn call_missing(context: Arc<Context>, raft: Raft) {
    let driver = context.driver("calling missing hosts").every(SLOW);
    let call_some = async move || {
        if (raft.is_leader() || raft.leader().is_none()) && !context.is_on_hold() {
            let chosen = fastrand::choose_multiple(missing(&context, &raft.catalog()), CALLS_MAX);
            join_all(chosen.into_iter().map(|member| timeout(Wait::DIRECT.0, call(&context, member)))).await;
        }
    };
    driver.run(call_some).await
}

/// Returns their last addresses for gossip. The primary datacenter adds the servers of the others.
pub(super) fn missing(context: &Context, catalog: &Catalog) -> Vec<SocketAddr> {
    let members = context.pool.members().borrow().clone();
    let port = context.cluster.identity().serf_lan_port;
    let own = catalog.hosts(context.datacenter()).filter_map(|(_, host)| {
        let key = fold_key(&host.node);
        match members.get(&key) {
            Some(member) => (member.status != Status::Alive).then_some(member.address),
            None => Some(SocketAddr::new(catalog.node(&key)?.node().address.parse().ok()?, port)),
        }
    });
    let wan = context.wan_pool.as_ref().filter(|_| context.is_in_primary());
    let servers = wan.map(|pool| pool.members().borrow().clone()).unwrap_or_default();
    let others = catalog.invited_servers().filter(|host| host.datacenter != *context.datacenter());
    let others = others
        .filter_map(|host| servers.get(&fold_key(&format!("{}.{}", host.node, host.datacenter).into())));
    own.chain(others.filter(|member| member.status != Status::Alive).map(|member| member.address)).collect()
}
