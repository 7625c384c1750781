//! Announces by gossip which servers were removed. Client agents need that list, because their replicas have no tokens.
//!
//! The tag has only a digest. A client agent that sees a new one requests the list over TLS.

use std::sync::Arc;

use crate::{
    context::Context,
    decide::remove::{REMOVED_TAG, digest, removed_server_names, removed_servers},
};
use lictor_catalog::{Subscribe, Table, changes_of, fold_key};
use lictor_cluster::ServerView;
use lictor_gossip::Status;
use lictor_io::pace::{LOCAL_RETRIES, QUICK, SLOW};
use lictor_raft::Raft;

/// Keeps the digest in the gossip tag of this server current. Never returns.
pub async fn announce(context: Arc<Context>, raft: Raft) {
    let changes = changes_of(&raft, vec![Table::AclTokens.topic()]);
    let driver = context.driver("announcing removed servers").on(changes).resting(QUICK);
    let mut announced = None;
    let announce = async move || {
        let removed = removed_servers(&raft.catalog(), context.datacenter());
        let current = (!removed.is_empty()).then(|| digest(&removed));
        // Tags have a size limit, and a health report may fill it for a while.
        if current != announced
            && context.pool.set_tag(REMOVED_TAG.into(), current.clone()).await != Ok(Ok(()))
        {
            return Err("gossip has not accepted the tag");
        }
        announced = current;
        Ok(())
    };
    driver.retrying(LOCAL_RETRIES).run(announce).await
}

/// Marks removed servers as left while this server leads. A host that was cut off during their removal brings them back as
/// failed members. Never returns.
pub async fn mark_as_left(context: Arc<Context>, raft: Raft) {
    let view = ServerView::new(context.pool.members());
    let driver = context.driver("marking removed servers as left").every(SLOW);
    let mark = async move || {
        let servers = view.get();
        if !raft.is_leader() || servers.values().all(|server| server.status != Status::Failed) {
            return;
        }
        for (datacenter, node) in removed_server_names(&raft.catalog()) {
            let is_failed =
                servers.get(&fold_key(&node)).is_some_and(|server| server.status == Status::Failed);
            if is_failed && datacenter == *context.datacenter() {
                let _may_be_gone = context.pool.force_leave(&node, false).await;
            }
        }
    };
    driver.run(mark).await
}
