//! Describes lost datacenters, and a setting that differs from the stored primary role.

use chrono::{DateTime, Utc};
use tokio::time::Instant;

use super::outages::Outage;
use crate::{
    handle::state::Cluster,
    pki::CertificateInfo,
    problems::{Code, texts},
};
use lictor_catalog::{Catalog, Subscribe, Text};
use lictor_io::mutex::lock;
use lictor_rpc::Problem;

/// The problems that a lost primary datacenter always explains.
const CONSEQUENCES: [Code; 6] = [
    Code::AclsNotCopied,
    Code::ConfigEntriesNotCopied,
    Code::MeshCaNotRenewed,
    Code::MeshNotJoined,
    Code::MeshRootsNotCopied,
    Code::WanNotJoined,
];

/// The problems that a lost primary datacenter explains only if their text names that datacenter.
const WITH_OTHER_CAUSES: [Code; 11] = [
    Code::AgentCertificateNotRenewed,
    Code::CatalogLags,
    Code::DatacenterNotInGossip,
    Code::DatacenterUnreachable,
    Code::EphemeralHostsNotRemoved,
    Code::HttpsCertificateNotRenewed,
    Code::MeshDataOutdated,
    Code::ReplicaNotReceived,
    Code::SecretsNotFetched,
    Code::SecretsNotReplaced,
    Code::PrimaryUnreachable,
];

/// Returns whether the loss of the datacenter `primary` explains a problem.
pub fn follows_from_lost_primary(code: &str, text: &str, primary: &str) -> bool {
    let is_among = |codes: &[Code]| codes.iter().any(|known| known.row().name == code);
    is_among(&CONSEQUENCES) || is_among(&WITH_OTHER_CAUSES) && texts::names_datacenter(text, primary)
}

/// Returns the lost datacenters that only the leader reports, so that each is listed once. `of_agents` returns the
/// leader's own problems and those that other agents have reported.
pub(crate) fn of_leader(cluster: &Cluster, of_agents: impl Fn() -> Vec<Problem>) -> Vec<Problem> {
    let Some(raft) = cluster.raft().filter(|raft| raft.is_leader()) else { return Vec::new() };
    let primary = cluster.resolver.primary_datacenter();
    let mut problems = Vec::from_iter(lost_primary(cluster, &raft.catalog(), &primary, of_agents));
    let others = cluster.datacenters.invited_without_servers().into_iter().filter(|name| *name != primary);
    problems.extend(others.filter_map(|name| lost_secondary(cluster, &name)));
    problems
}

/// Returns the note that `primary_datacenter` is outdated. It is the same on all servers, so that it is listed once.
pub(crate) fn ignored_setting(cluster: &Cluster) -> Option<Problem> {
    let catalog = cluster.raft()?.catalog();
    let role = &catalog.federation()?.role;
    (role.epoch > 0 && role.name != *cluster.resolver.configured_primary()).then(|| {
        let summary = format!("{} to {}", Code::PrimarySettingIgnored.row().summary, role.name);
        Problem::with_summary(Code::PrimarySettingIgnored, &Text::default(), summary)
    })
}

fn lost_secondary(cluster: &Cluster, name: &str) -> Option<Problem> {
    let since = date(cluster.datacenters.outage(name)?.since);
    let summary = format!("{} (since {since}): datacenter {name}", Code::DatacenterNotJoined.row().summary);
    Some(Problem::with_summary(Code::DatacenterNotJoined, &Text::default(), summary))
}

fn lost_primary(
    cluster: &Cluster,
    catalog: &Catalog,
    primary: &str,
    of_agents: impl Fn() -> Vec<Problem>,
) -> Option<Problem> {
    let state = match cluster.datacenters.outage(primary) {
        Some(Outage { since, cause }) => {
            let effects = effects(cluster, catalog).join(", ");
            format!(
                "has been unavailable since {} ({cause}): {effects}; {}",
                date(since),
                remedy(cluster, catalog)
            )
        }
        None if is_catching_up(cluster, primary, of_agents) => {
            "responds again, but its changes have not arrived yet; wait a minute".into()
        }
        None => return None,
    };
    let text = texts::lost_primary(primary, &state);
    Some(Problem::with_text(Code::PrimaryUnreachable, &Text::default(), text))
}

/// Returns whether work that has failed on any agent during an outage still waits for its next attempt.
fn is_catching_up(cluster: &Cluster, primary: &str, of_agents: impl Fn() -> Vec<Problem>) -> bool {
    let has_returned = lock(&cluster.datacenters.outages).has_just_returned(primary, Instant::now());
    let is_consequence = |problem: &Problem| follows_from_lost_primary(&problem.code, &problem.text, primary);
    has_returned && of_agents().iter().any(is_consequence)
}

/// Returns what does not work without the primary datacenter.
fn effects(cluster: &Cluster, catalog: &Catalog) -> Vec<String> {
    let mut effects = vec!["DNS for its names is stale or fails".to_string()];
    effects.push(match cluster.acls() {
        Some(_) => "global tokens, policies, intentions and config entries cannot change".into(),
        None => "intentions and config entries cannot change".into(),
    });
    if cluster.acls().is_some_and(|acls| !acls.has_tokens()) {
        effects.push("tokens cannot be checked".into());
    }
    if is_invited(cluster) && !catalog.manages_own_hosts() {
        effects.push("hosts cannot join, be removed or renew their certificates".into());
        let end_secs = cluster.rpc.connector().tls.as_ref().and_then(|tls| tls.https_end_secs());
        effects.extend(deadline("the leader's HTTPS certificate", end_secs));
    }
    match catalog.ca_state().and_then(|state| state.intermediate.as_ref()) {
        Some(intermediate) => {
            let end_secs = CertificateInfo::parse(&intermediate.certificate).ok().map(|info| info.not_after);
            effects.extend(deadline("the mesh's intermediate certificate", end_secs));
        }
        None if cluster.is_mesh_enabled() && catalog.ca_roots().is_none() => {
            effects.push("services get no mesh certificates".into());
        }
        None => {}
    }
    effects
}

fn remedy(cluster: &Cluster, catalog: &Catalog) -> String {
    let recovery = if catalog.manages_own_hosts() {
        format!("run `lictor operator primary move -force {}`", cluster.identity.datacenter)
    } else if is_invited(cluster) {
        "restore it on a new host with `sudo lictor init -restore FILE`".into()
    } else {
        "start new servers for it, and run `lictor snapshot restore FILE` there".into()
    };
    format!("check its servers and their ports 8300 and 8302; if it is lost, {recovery}")
}

fn is_invited(cluster: &Cluster) -> bool {
    cluster.rpc.connector().tls.as_ref().is_some_and(|tls| tls.is_invited())
}

fn deadline(certificate: &str, end_secs: Option<i64>) -> Option<String> {
    Some(format!("{certificate} is valid until {}", date(DateTime::from_timestamp(end_secs?, 0)?)))
}

fn date(time: DateTime<Utc>) -> String {
    time.format("%F %T UTC").to_string()
}
