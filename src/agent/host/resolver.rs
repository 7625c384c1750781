//! Tests the way that programs take: through the resolver of the host to the agent, and on to its recursors.

use std::{process::Stdio, sync::Arc, time::Duration};

use tokio::{process::Command, time::timeout};

use super::resolv_conf::HostRecursors;
use lictor_cluster::problems::Code;
use lictor_dns::{HttpsQueries, Published, has_preferences};
use lictor_io::{clock::next_round, driver::Driver, net::lookup, supervisor::Supervisor};

/// Time between two lookups through the resolver of the host.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(15);
/// The same after a failure, so that a repair shows soon.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two probes of recursors that have failed.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit of a lookup through the resolver of the host.
const LOOKUP_WAIT: Duration = Duration::from_secs(15);
/// The address in the name that is looked up. Such a name exists whatever the token for DNS may read.
const ADDRESS: &str = "192.0.2.1";

/// Looks a name of the catalog up as a program does. `getent` also follows `nsswitch.conf`, so it is used if the host has it.
///
/// # Errors
/// Returns the command that fails.
pub async fn look_up(domain: &str) -> Result<(), String> {
    let name = format!("c0000201.addr.{}.", domain.trim_end_matches('.'));
    let is_found = async {
        let mut getent = Command::new("getent");
        match getent.args(["hosts", &name]).stdin(Stdio::null()).kill_on_drop(true).output().await {
            Ok(output) => output.stdout.starts_with(format!("{ADDRESS} ").as_bytes()),
            Err(_) => lookup(&name, 0).await.iter().flatten().any(|found| found.ip().to_string() == ADDRESS),
        }
    };
    match timeout(LOOKUP_WAIT, is_found).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(format!("`getent hosts {name}` does not find {ADDRESS}")),
    }
}

/// Reports if the programs of a connected host find no names, or ignore weights. Never returns.
pub(crate) async fn watch_programs(host: Arc<HostRecursors>, published: Published, supervisor: Supervisor) {
    let connected = supervisor.job(Code::ResolverDisconnected);
    let weighted = supervisor.job(Code::WeightsIgnored);
    let mut result = Ok(());
    loop {
        next_round(if result.is_ok() { LOOKUP_INTERVAL } else { RETRY_INTERVAL }).await;
        let settings = published.settings.load_full();
        let is_undecided =
            host.is_connected() && settings.host.port.is_none() && settings.host.spread.is_none();
        if is_undecided && published.catalog.load().as_deref().is_some_and(has_preferences) {
            weighted.failed("lictor.dns.host_port is not set");
            weighted.escalate();
        } else {
            weighted.succeeded();
        }
        // A wrong file and an agent that cannot answer are other problems.
        let can_answer = published.freshness.has_all_writes() && published.catalog.load().is_some();
        result = if host.is_connected() && can_answer { look_up(&settings.domain).await } else { Ok(()) };
        connected.report(&result);
    }
}

/// Reports the recursors that stay dead. Never returns.
pub(crate) async fn watch_recursors(dns: Arc<HttpsQueries>, supervisor: Supervisor) {
    let job = supervisor.job(Code::RecursorDead);
    let driver = Driver::new(&supervisor, "probing dead recursors").every(PROBE_INTERVAL);
    let round = async move || match &dns.probe_failed_recursors()[..] {
        [] => job.succeeded(),
        dead => job.failed(Vec::from_iter(dead.iter().map(ToString::to_string)).join(", ")),
    };
    driver.run(round).await
}
