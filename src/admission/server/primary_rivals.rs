//! Reports in a secondary datacenter that the primary one has a second set of servers.
//!
//! A server asks the addresses that its primary servers announce, and those that have called it. Only their answers count.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc};

use crate::{
    context::Context,
    gossip_port::Visitor,
    host::{Keeper, stored::authorities},
    restore::search::{Leader, Search, trusting_only},
};
use lictor_cluster::problems::Code;
use lictor_io::{mutex::lock, pace::SLOW};

/// The tag with which a primary server names a server of another set, in the pool of all datacenters.
pub(super) const RIVAL_TAG: &str = "lictor_rival";

/// Watches for other sets of primary servers. Never returns.
pub async fn watch(context: Arc<Context>, keeper: Arc<Keeper>) {
    let job = context.cluster.supervisor().job(Code::TwoPrimarySets);
    let driver = context.driver("looking for other sets of primary servers").every(SLOW);
    let mut rivals = BTreeSet::new();
    let report = async move || {
        rivals = find_rivals(&context, &keeper, std::mem::take(&mut rivals)).await.unwrap_or_default();
        let addresses = Vec::from_iter(rivals.iter().map(|server| server.ip().to_string())).join(", ");
        job.report(&if rivals.is_empty() { Ok(()) } else { Err(format!("it answers at {addresses}")) });
    };
    driver.run(report).await
}

/// Returns the servers of other sets that have a leader. `None` if there is no address to ask, or no living primary server.
async fn find_rivals(
    context: &Context,
    keeper: &Keeper,
    mut servers: BTreeSet<SocketAddr>,
) -> Option<BTreeSet<SocketAddr>> {
    if context.is_in_primary() {
        return None;
    }
    let followed = context.primary_servers();
    servers.extend(std::mem::take(&mut *lock(&keeper.rivals)));
    servers.extend(followed.iter().filter_map(|server| server.tag(RIVAL_TAG)?.parse::<SocketAddr>().ok()));
    if servers.is_empty() {
        return None;
    }
    let harmless = [Leader::Missing, Leader::Of(context.primary_id()?)];
    let primary = &context.cluster.token_resolver().primary_datacenter();
    let search = Search {
        visitor: Visitor::of_agent(context, keeper),
        tls: trusting_only(authorities(keeper.stored().fetched()?)).ok()?,
        server_name: context.connector_for(primary).tls?.server_name(),
        server_port: None,
    };
    let own = Vec::from_iter(followed.iter().filter_map(|server| server.rpc_address()));
    let found = search.run(servers, Vec::new(), &own).await;
    Some(
        found
            .into_iter()
            .filter(|(_, leader)| !harmless.contains(leader))
            .map(|(server, _)| server)
            .collect(),
    )
}
