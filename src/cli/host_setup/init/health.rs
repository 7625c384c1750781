//! Waits until the agent of a host is a healthy member of its datacenter.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::{https, layout::Layout};
use crate::{client::Client, output::print_error};
use lictor_client::{Request, status::Problem};
use lictor_cluster::problems::Code;
use lictor_config::Config;
use lictor_io::pace::wait_until;

/// Why the agent is not a healthy member.
enum Obstacle {
    NotSeen,
    Fault(String),
    /// The servers have removed this host, so waiting does not help.
    Removed(String),
}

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
    let port =
        if config.server { format!(", and on TCP port {}", config.server_port) } else { String::new() };
    let mut shown = String::new();
    let check = async || {
        let checked = timeout(QUIET_TIME, check_health(client, &config.node_name)).await;
        let reason = match checked.unwrap_or(Err(Obstacle::NotSeen)) {
            Ok(()) => return Ok(Ok(())),
            Err(Obstacle::Removed(reason)) => return Ok(Err(reason)),
            Err(Obstacle::NotSeen) => format!(
                "the servers do not see it; they must reach this host on port {} with TCP and UDP{port}",
                config.serf_lan_port
            ),
            Err(Obstacle::Fault(reason)) => layout.standby().unwrap_or(reason),
        };
        // A text with a time changes again and again.
        let has_changed = reason.split(char::is_numeric).next() != shown.split(char::is_numeric).next();
        if start.elapsed() >= QUIET_TIME && has_changed {
            print_error(format_args!("Waiting for the agent: {reason}"));
            shown.clone_from(&reason);
        }
        Err(reason)
    };
    let result = wait_until(HEALTH_WAIT.max(deadline - start), HEALTH_INTERVAL, check).await.flatten();
    result.map_err(|reason| format!("the agent has not become a healthy member: {reason}"))
}

/// Checks that the agent has no fault, and that its node is alive in the catalog.
async fn check_health(client: &Client, node: &str) -> Result<(), Obstacle> {
    let problems = client.read::<Vec<Problem>>(Request::get("/v1/agent/problems")).await;
    let problems = problems.map_err(|error| Obstacle::Fault(error.to_string()))?;
    if let Some(removal) = problems.iter().find(|problem| problem.code == Code::HostRemoved.row().name) {
        return Err(Obstacle::Removed(removal.text.clone()));
    }
    // The next step connects the resolver, and the operator completes a restore. Many new hosts can overload the servers.
    // A webhook that fails does not make this host unhealthy.
    let for_later = [
        Code::ResolverDisconnected,
        Code::RecursorDead,
        Code::TwoSetsOfServers,
        Code::RestoreOnHold,
        Code::ServerOverloaded,
        Code::NotificationFailed,
    ]
    .map(|code| code.row().name);
    // A host can join while another datacenter is lost. Only the first server of a datacenter needs the primary one.
    let (remote, problems): (Vec<_>, Vec<_>) =
        problems.into_iter().partition(Problem::concerns_other_datacenter);
    let is_own_fault = |problem: &Problem| {
        problem.is_fault() && !for_later.contains(&&*problem.code) && !problem.concerns_other_servers(node)
    };
    problems.into_iter().find(is_own_fault).map_or(Ok(()), |problem| Err(Obstacle::Fault(problem.text)))?;
    let checks = client.read(Request::get(format!("/v1/health/node/{node}"))).await;
    let checks: Vec<Value> = checks.unwrap_or_default();
    if !checks.iter().any(|check| check["CheckID"] == "serfHealth" && check["Status"] == "passing") {
        let lost = remote.into_iter().find(|problem| problem.code == Code::PrimaryUnreachable.row().name);
        return Err(lost.map_or(Obstacle::NotSeen, |problem| Obstacle::Fault(problem.text)));
    }
    https::check_certificate(client).await.map_err(Obstacle::Fault)
}
