//! Waits until the agent of a host is a healthy member of its datacenter.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::{https, layout::Layout};
use crate::{
    client::{Client, Request},
    output::print_error,
};
use lictor_api::http::status::Problem;
use lictor_config::Config;
use lictor_io::problems::Code;

/// Time limit for the agent to become a healthy member.
const HEALTH_WAIT: Duration = Duration::from_secs(90);
/// Time after which the command says what it waits for.
const QUIET_TIME: Duration = Duration::from_secs(6);
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the leader has registered the node as alive, and the agent has no fault. A later `deadline` extends
/// the time limit.
pub async fn wait_until_healthy(
    client: &Client,
    layout: &Layout,
    config: &Config,
    deadline: Instant,
) -> Result<(), String> {
    let start = Instant::now();
    let mut shown = String::new();
    loop {
        let checked = timeout(QUIET_TIME, check_health(client, &config.node_name)).await;
        let reason = match checked.unwrap_or(Ok(false)) {
            Ok(true) => return Ok(()),
            Ok(false) => format!(
                "the servers do not see it; they must reach this host on port {} with TCP and UDP{}",
                config.serf_lan_port,
                if config.server {
                    format!(", and on TCP port {}", config.server_port)
                } else {
                    String::new()
                }
            ),
            Err(reason) => layout.standby().unwrap_or(reason),
        };
        let is_final = reason.contains(Code::HostRemoved.row().summary);
        if is_final || Instant::now() >= deadline.max(start + HEALTH_WAIT) {
            return Err(format!("the agent has not become a healthy member: {reason}"));
        }
        // A text with a time changes again and again.
        let has_changed = reason.split(char::is_numeric).next() != shown.split(char::is_numeric).next();
        if Instant::now() >= start + QUIET_TIME && has_changed {
            print_error(format_args!("Waiting for the agent: {reason}"));
            shown = reason;
        }
        sleep(HEALTH_INTERVAL).await;
    }
}

/// Returns whether the node is alive in the catalog.
///
/// # Errors
/// Returns the first fault of the agent.
async fn check_health(client: &Client, node: &str) -> Result<bool, String> {
    let problems: Vec<Problem> =
        client.read(Request::get("/v1/agent/problems")).await.map_err(|error| error.to_string())?;
    // The next step connects the resolver.
    let of_resolver = [Code::ResolverDisconnected, Code::RecursorDead].map(|code| code.row().name);
    let is_own_fault = |problem: &Problem| {
        problem.is_fault() && !of_resolver.contains(&&*problem.code) && !problem.concerns_other_servers(node)
    };
    problems.into_iter().find(is_own_fault).map_or(Ok(()), |problem| Err(problem.text))?;
    let checks = client.read(Request::get(format!("/v1/health/node/{node}"))).await;
    let checks: Vec<Value> = checks.unwrap_or_default();
    if !checks.iter().any(|check| check["CheckID"] == "serfHealth" && check["Status"] == "passing") {
        return Ok(false);
    }
    https::check_certificate(client).await.map(|()| true)
}
