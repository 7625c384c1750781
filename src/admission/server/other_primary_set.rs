//! Reports in a secondary datacenter that the primary one has a second set of servers.
//!
//! A server asks the addresses that its primary servers announce, and those that have called it. Only their answers count.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc};

use crate::{
    context::Context,
    gossip_port::KeylessCaller,
    host::{HostCredentials, stored::authorities},
    restore::search::{Leader, Search, trusting_only},
};
use lictor_cluster::problems::Code;
use lictor_io::{mutex::lock, pace::SLOW};

/// The tag with which a primary server names a server of another set, in the pool of all datacenters.
pub(super) const OTHER_SET_TAG: &str = "lictor_rival";

/// Watches for other sets of primary servers. Never returns.
pub async fn watch(context: Arc<Context>, credentials: Arc<HostCredentials>) {
    let job = context.cluster.supervisor().job(Code::TwoPrimarySets);
    let driver = context.driver("looking for other sets of primary servers").every(SLOW);
    let mut other_servers = BTreeSet::new();
    let report = async move || {
        other_servers = find_other_servers(&context, &credentials, std::mem::take(&mut other_servers))
            .await
            .unwrap_or_default();
        let addresses = Vec::from_iter(other_servers.iter().map(|server| server.ip().to_string())).join(", ");
        job.report(&if other_servers.is_empty() {
            Ok(())
        } else {
            Err(format!("it answers at {addresses}"))
        });
    };
    driver.run(report).await
}

/// Returns the servers of other sets that have a leader. `None` if there is no address to ask, or no living primary server.
async fn find_other_servers(
    context: &Context,
    credentials: &HostCredentials,
    mut servers: BTreeSet<SocketAddr>,
) -> Option<BTreeSet<SocketAddr>> {
    if context.is_in_primary() {
        return None;
    }
    let followed = context.primary_servers();
    servers.extend(std::mem::take(&mut *lock(&credentials.other_servers)));
    servers
        .extend(followed.iter().filter_map(|server| server.tag(OTHER_SET_TAG)?.parse::<SocketAddr>().ok()));
    if servers.is_empty() {
        return None;
    }
    let harmless = [Leader::Missing, Leader::Of(context.primary_id()?)];
    let primary = &context.cluster.token_resolver().primary_datacenter();
    let search = Search {
        caller: KeylessCaller::of_agent(context, credentials),
        tls: trusting_only(authorities(credentials.stored().fetched()?)).ok()?,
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
