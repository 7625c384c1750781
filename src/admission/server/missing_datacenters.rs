//! Keeps invited datacenters known even if gossip lacks them, and reports a primary datacenter without the agents' CA.

use std::sync::Arc;

use crate::context::Context;
use lictor_catalog::{Subscribe, Table, changes_of};
use lictor_cluster::problems::Code;
use lictor_io::pace::{QUICK, SLOW};
use lictor_raft::Raft;

/// Follows the invited servers in the catalog. Never returns.
pub async fn report(context: Arc<Context>, raft: Raft) {
    let job = context.cluster.supervisor().job(Code::PrimaryWithoutAuthority);
    let changes = changes_of(&raft, vec![Table::AclTokens.topic(), Table::AgentsAuthority.topic()]);
    let driver = context.driver("looking for datacenters").on(changes).every(SLOW).resting(QUICK);
    let compare = async move || {
        let catalog = raft.catalog();
        let names = catalog.invited_servers().map(|host| host.datacenter.clone());
        let others = names.filter(|name| name != context.datacenter());
        context.cluster.known_datacenters().set_invited(others.collect());

        // A new datacenter stores its authority before its first server.
        let lacks_authority = catalog.invited_servers().next().is_some()
            && catalog.agents_authority().is_none_or(|authority| authority.certificate.is_empty());
        if lacks_authority && raft.is_leader() && context.is_in_primary() {
            job.failed(format!("datacenter {}", context.datacenter()));
        } else {
            job.succeeded();
        }
    };
    driver.run(compare).await
}
