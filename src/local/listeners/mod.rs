//! Watches the TCP listeners of this host through the kernel.
//!
//! - `early`: runs a check as soon as its port closes or opens
//! - `published`: finds the instances that do not listen at the address that DNS returns

mod early;
mod published;

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::registrations::Registrations;
use early::{EarlyRuns, may_fail_early};
use lictor_catalog::Key;
use lictor_cluster::{now, problems::Code};
use lictor_io::{
    clock::next_round,
    net::{
        listeners::{Listeners, Protocol},
        own_addresses,
    },
};

/// Interval at which the ports of the checks are looked up.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which the addresses of this host are read, and the published ones are compared with the listeners.
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// Time limit for a server to name the checks of sessions. After it, a failure waits for the interval of its check.
const SESSIONS_WAIT: Duration = Duration::from_secs(1);

/// Watches the listeners. Never returns.
pub fn watch_listeners(registrations: Arc<Registrations>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::join!(run_checks_early(&registrations), compare_addresses(&registrations));
    })
}

async fn run_checks_early(registrations: &Registrations) {
    let node = &registrations.cluster.identity().node_name;
    let mut listeners = Listeners::default();
    let mut runs = EarlyRuns::default();
    let mut changes = registrations.changes();
    loop {
        changes.mark_unchanged();
        let own = own_ips();
        runs.set_targets(&registrations.state.lock().local, node, &own);
        if runs.addresses().is_empty() {
            tokio::select! {
                () = next_round(SURVEY_INTERVAL) => {}
                _ = changes.changed() => sleep(POLL_INTERVAL).await,
            }
            continue;
        }
        let next_survey = now() + SURVEY_INTERVAL;
        loop {
            match listeners.accept(runs.addresses()) {
                Ok(accepting) => {
                    let due = runs.observe(&accepting, &registrations.state.lock().local, now());
                    due.opened.iter().for_each(|id| registrations.state.lock().runner.run_now(id));
                    fail_early(registrations, &due.closed).await;
                }
                Err(error) => tracing::debug!(%error, "cannot look up the listeners of this host"),
            }
            next_round(POLL_INTERVAL).await;
            if now() >= next_survey || changes.has_changed().unwrap_or(false) {
                break;
            }
        }
    }
}

/// Runs the checks whose port has closed, unless their failure would do harm.
async fn fail_early(registrations: &Registrations, closed: &[Key]) {
    if closed.is_empty() {
        return;
    }
    let cluster = &registrations.cluster;
    let Ok(Some(of_sessions)) = timeout(SESSIONS_WAIT, cluster.own_session_checks()).await else { return };
    let catalog = cluster.read_source().catalog();
    let state = registrations.state.lock();
    for id in may_fail_early(closed, &state.local, &of_sessions, &catalog, &cluster.identity().node_name) {
        state.runner.run_now(id);
    }
}

async fn compare_addresses(registrations: &Registrations) {
    let cluster = &registrations.cluster;
    let advertised = cluster.identity().advertise;
    let unreachable = cluster.supervisor().job(Code::ServiceListensElsewhere);
    let closed = cluster.supervisor().job(Code::PublishedPortClosed);
    let loopback = cluster.supervisor().job(Code::LoopbackPublished);
    loop {
        next_round(SURVEY_INTERVAL).await;
        let services = registrations.services();
        let mut endpoints = published::endpoints(&services, advertised);
        let has_other_hosts = cluster.member_count() > 1 && !advertised.is_loopback();
        loopback.set(if has_other_hosts { published::at_loopback(&endpoints) } else { BTreeMap::new() });

        // Usually all instances listen, so that the lists are not needed.
        let own = if endpoints.is_empty() { Vec::new() } else { own_ips() };
        endpoints.retain(|endpoint| own.contains(&endpoint.address.ip()));
        let mut listeners = Listeners::default();
        let addresses = Vec::from_iter(endpoints.iter().map(|endpoint| endpoint.address));
        let mut accepting = listeners.accept(&addresses).unwrap_or_default().into_iter();
        endpoints.retain(|_| accepting.next() == Some(false));
        if endpoints.is_empty() {
            unreachable.succeeded();
            closed.succeeded();
        } else if let (Ok(tcp), Ok(udp)) = (listeners.list(Protocol::Tcp), listeners.list(Protocol::Udp)) {
            let node = &cluster.identity().node_name;
            let passing = published::passing_targets(&registrations.state.lock().local, node, &own);
            let findings = published::examine(&endpoints, &passing, &tcp, &udp);
            unreachable.set(findings.elsewhere);
            closed.set(findings.closed);
        }
    }
}

/// Returns the addresses at which other hosts reach this one.
fn own_ips() -> Vec<IpAddr> {
    own_addresses().into_iter().map(|address| address.ip).filter(|ip| !ip.is_loopback()).collect()
}
