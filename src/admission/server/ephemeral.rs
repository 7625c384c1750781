//! Removes the ephemeral hosts that are gone. The leader of their datacenter sends `HostAction::Leave` on their behalf.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::admit::{Admissions, AnswerError};
use crate::{
    context::Context,
    decide::ephemeral::{Absences, Sighting},
};
use lictor_catalog::{Catalog, Secret, Subscribe, Text, fold_key};
use lictor_cluster::{Server, now, problems::Code};
use lictor_io::pace::SLOW;
use lictor_rpc::{HostAction, HostRequest, HostResponse};

/// Maximum number of removals at the same time.
const REMOVALS_MAX: usize = 16;

/// Removes hosts while this server leads. Never returns.
pub async fn remove_when_gone(context: Arc<Context>, server: Arc<Server>) {
    let admissions = Admissions::new(context.clone(), server.clone());
    let driver = context.driver("removing ephemeral hosts").every(SLOW);
    let mut absences = Absences::default();
    let remove_all = async move || {
        // A follower may be the one that is cut off, so the timers run only while this server leads.
        let gone: Vec<(Text, Secret)> = {
            let catalog = server.raft().catalog();
            let hosts = if server.raft().is_leader() { sightings(&context, &catalog) } else { Vec::new() };
            let tokens = absences.follow(&hosts, now()).into_iter().filter_map(|id| catalog.token(id));
            tokens
                .filter_map(|token| Some((token.host.as_ref()?.node.clone(), token.secret.clone())))
                .collect()
        };
        let remove_one = |(node, token)| remove(&admissions, node, token);
        stream::iter(gone).map(Ok).try_for_each_concurrent(REMOVALS_MAX, remove_one).await
    };
    driver.reporting(Code::EphemeralHostsNotRemoved).run(remove_all).await
}

fn sightings(context: &Context, catalog: &Catalog) -> Vec<Sighting> {
    let members = context.cluster.members().borrow().clone();
    let hosts = catalog.hosts(context.datacenter()).map(|(token, host)| Sighting {
        accessor: token.accessor,
        is_ephemeral: host.is_ephemeral,
        status: members.get(&fold_key(&host.node)).map(|member| member.status),
    });
    hosts.collect()
}

async fn remove(admissions: &Admissions, node: Text, token: Secret) -> Result<(), AnswerError> {
    let request = HostRequest { action: HostAction::Leave { token }, origin: None, id: None };
    match admissions.answer(request, admissions.context.cluster.identity().advertise).await? {
        HostResponse::Withdrawn => {
            tracing::info!(%node, "removed an ephemeral host");
            Ok(())
        }
        _ => Err(AnswerError::Relay("the leader has not confirmed the removal".into())),
    }
}
