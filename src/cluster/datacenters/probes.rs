//! Tests on each server whether other datacenters respond. It probes the primary datacenter, and those for which gossip
//! or a request has failed. Gossip can be wrong, because it also spreads the reports of servers that have no route there.

use std::{path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::{
    datacenter::Datacenter,
    known::Datacenters,
    outages::{Outages, ProbeError, Starts},
};
use crate::{handle::state::Cluster, problems::Code, requests::own_request::OwnRequest};
use lictor_catalog::{Secret, Text};
use lictor_io::{
    atomic_file,
    backoff::Backoff,
    clock,
    driver::{Driver, Run},
    mutex::lock,
    pace::STEADY,
    task::spawn_blocking,
};
use lictor_rpc::ErrorKind;

const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for a probe. It is long enough to try a second server.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// The file in the data directory that has the start of each outage.
const OUTAGES_FILE: &str = "datacenters/outages.json";

/// Probes other datacenters, and saves their outages. Never returns on a server.
pub async fn probe_datacenters(cluster: Arc<Cluster>) {
    let Some(changes) = cluster.datacenters().map(|datacenters| datacenters.changes()) else { return };
    let driver =
        Driver::new(&cluster.supervisor, "probing other datacenters").on_change(changes).resting(STEADY);
    let path = cluster.data_dir.as_ref().map(|folder| folder.join(OUTAGES_FILE));
    let mut saved = load(path.clone()).await.unwrap_or_default();
    *lock(&cluster.datacenters.outages) = Outages::restore(&saved, Instant::now());
    let round = async move || {
        let next_round = Instant::now() + PROBE_INTERVAL;
        let datacenters = &cluster.datacenters;

        // In a setup by hand, gossip may have forgotten the primary datacenter.
        let primary = cluster.resolver.primary_datacenter();
        let mut names = datacenters.names_by_distance();
        if primary != cluster.identity.datacenter && !names.contains(&primary) {
            names.push(primary.clone());
        }
        lock(&datacenters.outages).retain(&names);
        let probes =
            Vec::from_iter(names.iter().map(|name| update_contact(datacenters, name, *name == primary)));
        join_all(probes).await;

        let starts = lock(&datacenters.outages).starts(Instant::now());
        if starts != saved {
            if let Err(error) = save(path.clone(), starts.clone()).await {
                return Run::Failed(error);
            }
            saved = starts;
        }
        if names.is_empty() { Run::Done } else { Run::Again(next_round.duration_since(Instant::now())) }
    };
    let retries = Backoff::doubling(PROBE_INTERVAL, PROBE_INTERVAL);
    driver.retrying(retries).reporting(Code::DatacenterNamesNotSaved).run(round).await
}

impl Datacenter {
    /// Returns whether one of its servers responds and knows a leader.
    pub async fn has_leader(&self) -> bool {
        probe(self).await.is_ok()
    }
}

/// Probes a datacenter if that is necessary, and records the result.
async fn update_contact(datacenters: &Datacenters, name: &Text, is_primary: bool) {
    let mut result = Err(ProbeError::NoServers);
    if let Ok(datacenter) = datacenters.find(name) {
        let has_failed = datacenter.has_failed_request();
        // After a failed probe, only a successful one counts, because gossip keeps listing a server behind NAT as alive again.
        let has_failed_probe = lock(&datacenters.outages).has_failed(name);
        let is_in_doubt = has_failed || !datacenter.is_alive() || has_failed_probe;
        result = if is_primary || is_in_doubt { probe(&datacenter).await } else { Ok(()) };
        let responds = matches!(result, Ok(()) | Err(ProbeError::NoLeader));
        datacenters.set_responding(&datacenter, responds);
        if has_failed && responds {
            datacenter.report(&Ok(()));
        }
        if responds && !is_primary {
            result = Ok(());
        }
    }
    lock(&datacenters.outages).record(name, result, Instant::now(), clock::utc());
}

/// Asks a server for its leader. Servers of all versions answer that without a token.
async fn probe(datacenter: &Datacenter) -> Result<(), ProbeError> {
    let server = datacenter.rpc().next_server().ok_or(ProbeError::NoServers)?;
    let request = OwnRequest::new("/v1/status/leader".into(), &Secret::default());
    let error = match timeout(PROBE_TIMEOUT, request.send_uncounted(datacenter)).await {
        Ok(Ok(response)) if response.body.trim_ascii() == b"\"\"" => ProbeError::NoLeader,
        Ok(Err(error)) if error.kind == ErrorKind::NoLeader => ProbeError::NoLeader,
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) if error.is_response => return Ok(()),
        _ if !datacenter.is_alive() => ProbeError::Failed,
        Ok(Err(error)) => ProbeError::NoResponse(error.text),
        Err(_) => ProbeError::NoResponse(format!("{server} does not respond")),
    };
    // The next probe goes to another server, because only this one may be cut off.
    datacenter.rpc().server_failed(server);
    Err(error)
}

/// Returns `None` if the file is missing or malformed. Outages then begin with the start of the agent.
async fn load(path: Option<PathBuf>) -> Option<Starts> {
    let path = path?;
    spawn_blocking(move || atomic_file::read_json(&path)).await.ok()?.ok()?
}

async fn save(path: Option<PathBuf>, starts: Starts) -> Result<(), String> {
    let Some(path) = path else { return Ok(()) };
    spawn_blocking(move || atomic_file::write_json(&path, &starts))
        .await
        .map_err(|error| error.to_string())?
}
