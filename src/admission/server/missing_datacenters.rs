//! Reports the invited datacenters that gossip does not know at all, as after a restore of the primary one.

use std::sync::Arc;

use crate::context::Context;
use lictor_catalog::Subscribe;
use lictor_io::{pace::SLOW, problems::Code, supervisor::Cause};
use lictor_raft::Raft;

/// Reports them while this server leads the primary datacenter. Never returns in that datacenter.
pub async fn report(context: Arc<Context>, raft: Raft) {
    let Some(wan) = context.wan_pool.clone().filter(|_| context.is_in_primary()) else { return };
    let job = context.cluster.supervisor().job(Code::DatacenterNotJoined);
    let driver = context.driver("looking for datacenters").on_change(wan.members()).every(SLOW);
    let compare = async move || {
        let (catalog, members) = (raft.catalog(), wan.members().borrow().clone());
        let missing = catalog.invited_datacenters().filter(|name| {
            let is_known = *name == context.datacenter()
                || members.values().any(|server| server.tag("dc") == Some(name));
            raft.is_leader() && !is_known && catalog.has_invited_server(name)
        });
        job.set(missing.map(|name| (name.to_string(), Cause::new(format!("datacenter {name}")))).collect());
    };
    driver.run(compare).await
}
