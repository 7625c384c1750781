//! `lictor maint`: enables, disables and lists maintenance mode. DNS responses leave out nodes and services
//! in maintenance.

use std::{collections::BTreeMap, time::Duration};

use clap::Args;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    drain::Drain,
    external::{self, HostFlags},
    near_names,
};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::parse_duration,
    output::{print, value_text},
};
use lictor_catalog::{HOST_SHUTDOWN, NODE_MAINTENANCE, SERVICE_MAINTENANCE, Service, Text};
use lictor_client::{ClientError, Request};
use lictor_dns::ServiceTtl;
use lictor_io::{
    pace::{MODERATE, QUICK, wait_until},
    telemetry::escape_controls,
};
use lictor_local::SPREAD_TIME;

#[derive(Args)]
pub struct Maint {
    /// enable maintenance mode
    #[arg(long)]
    enable: bool,
    /// disable maintenance mode
    #[arg(long)]
    disable: bool,
    /// with -enable: reason, shown in the notes of the maintenance check
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// ID of the service (default: the node)
    #[arg(long, value_name = "ID")]
    service: Option<String>,
    /// with -enable: fail instead of taking the last healthy instance of a service or role out of DNS
    #[arg(long)]
    spare_last: bool,
    /// return only when DNS shows the change; with -disable, that needs checks that are not critical
    #[arg(long)]
    wait: bool,
    /// with -wait: fail if the servers do not have the change after this time (default: 1m)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// take this host out of DNS until its agent starts again; systemd runs this at a shutdown
    #[arg(long)]
    shutdown: bool,
    #[command(flatten)]
    host: HostFlags,
}

#[derive(Deserialize)]
struct Check {
    #[serde(rename = "CheckID")]
    id: String,
    #[serde(rename = "Name")]
    name: String,
    #[serde(rename = "Notes")]
    notes: String,
    #[serde(rename = "Status")]
    status: String,
    #[serde(rename = "ServiceID")]
    instance: String,
    #[serde(rename = "ServiceName")]
    service: String,
}

const TIMEOUT: Duration = Duration::from_secs(60);

pub async fn maint(client: Client, arguments: Maint) -> Outcome {
    let Maint { enable, disable, reason, service, spare_last, wait, timeout, shutdown, host } = arguments;
    // An unset variable in a script must not select the whole node.
    if service.as_deref() == Some("") && (enable || disable) {
        return Err(Failure::new(
            "-service is empty; give the ID of a service, or leave the flag out for the whole node",
        ));
    }
    if spare_last && (!enable || host.is_external()?) {
        return Err(Failure::new("-spare-last requires -enable, and cannot be combined with -external"));
    }
    if host.is_external()? {
        if enable == disable || wait || shutdown || timeout.is_some() {
            return Err(Failure::new("-external requires either -enable or -disable, and cannot wait"));
        }
        return external::maintain(client, host, service, enable.then(|| reason.unwrap_or_default())).await;
    }
    if timeout.is_some() && !wait {
        return Err(Failure::new("-timeout requires -wait"));
    }
    if shutdown {
        if enable || disable || reason.is_some() || service.is_some() {
            return Err(Failure::new(
                "-shutdown cannot be combined with -enable, -disable, -reason or -service",
            ));
        }
        return begin_shutdown(&client).await;
    }
    if wait && !enable && !disable {
        return Err(Failure::new("-wait requires either -enable or -disable"));
    }
    let (reason, service) = (reason.unwrap_or_default(), service.unwrap_or_default());
    if enable && disable {
        return Err(Failure::new("Only one of -enable or -disable may be provided"));
    }
    if !enable && !reason.is_empty() {
        return Err(Failure::new("Reason may only be provided with -enable"));
    }
    if !service.is_empty() && !enable && !disable {
        return Err(Failure::new("Service requires either -enable or -disable"));
    }
    let agent = client.agent_info().await.context("Error querying the agent")?;
    if !enable && !disable {
        return list(&client, &value_text(&agent["Config"]["NodeName"])).await;
    }
    let (path, what, of) = match service.as_str() {
        "" => ("/v1/agent/maintenance".to_string(), "node", String::new()),
        id => (format!("/v1/agent/service/maintenance/{id}"), "service", format!(" for {id:?}")),
    };
    let (doing, done) = if enable { ("enabling", "enabled") } else { ("disabling", "disabled") };
    let deadline = Instant::now() + timeout.unwrap_or(TIMEOUT);
    let failing = if wait && disable { wait_for_probes(&client, &path, deadline).await } else { None };
    let drain =
        Drain { client: &client, node: &value_text(&agent["Config"]["NodeName"]), instance: &service };
    let needs_confirmation = spare_last && drain.begin().await?;
    let mut request = Request::put(path.clone()).with("enable", enable.to_string());
    if enable {
        request = request.with("reason", reason);
    }
    if let Err(error) = client.ok(request).await {
        let mut lines = vec![format!("Error {doing} {what} maintenance: {error}")];
        if matches!(error, ClientError::Status(404, _)) && !service.is_empty() {
            lines.extend(
                near_names::locate(&client, &value_text(&agent["Config"]["NodeName"]), &service).await,
            );
        }
        return Err(Failure::new(lines.join("\n")));
    }
    if needs_confirmation {
        drain.confirm_or_undo(&path, deadline).await?;
    }
    if let Some(reason) = failing {
        return Err(Failure::new(format!("Maintenance mode has ended after the timeout, although {reason}")));
    }
    if disable && is_shutting_down(&client).await {
        return Err(Failure::new(
            "This host has announced its shutdown, so it stays out of DNS until you restart its agent. A host that lacks its address also stays out, until the address arrives",
        ));
    }
    if wait {
        wait_for_dns(&client, &agent, &service, enable, deadline).await?;
    }
    let what = if service.is_empty() { "Node" } else { "Service" };
    print(format_args!("{what} maintenance is now {done}{of}"))
}

async fn begin_shutdown(client: &Client) -> Outcome {
    match client.read(Request::put("/v1/agent/shutdown")).await.context("Error announcing the shutdown")? {
        true => print("This host has announced its shutdown. To undo that, restart its agent"),
        false => print(
            "Nothing has changed: this host is ephemeral, has leave_on_terminate, or is not from `lictor init`",
        ),
    }
}

async fn is_shutting_down(client: &Client) -> bool {
    let checks = client.read::<Value>(Request::get("/v1/agent/checks")).await;
    checks.is_ok_and(|checks| checks.get(HOST_SHUTDOWN).is_some())
}

/// Ends the maintenance mode once fresh probes succeed. Returns what has prevented that until the deadline. Other errors
/// are left to the next request.
async fn wait_for_probes(client: &Client, path: &str, deadline: Instant) -> Option<String> {
    let mut obstacle = "a check has not finished".to_string();
    let poll = wait_until(Duration::MAX, MODERATE, async || {
        let response = client.send(Request::put(path).with("enable", "false").with("probe", "")).await;
        let Some(refusal) = response.ok().filter(|response| response.code == 409) else { return Ok(()) };
        obstacle = refusal.text();
        Err(())
    });
    timeout_at(deadline, poll).await.is_err().then_some(obstacle)
}

/// Waits until the servers have the change, and then until other agents and caches have it. `instance` is empty for the node.
pub async fn wait_for_dns(
    client: &Client,
    agent: &Value,
    instance: &str,
    is_enabled: bool,
    deadline: Instant,
) -> Outcome {
    let path = format!("/v1/health/node/{}", value_text(&agent["Config"]["NodeName"]));
    let mut obstacle = "no server has responded".to_string();
    let service = read_metadata(client, instance).await;
    let read = async || {
        let request = Request::get(path.clone()).with("consistent", "");
        let checks: Vec<Check> = client.read(request).await.map_err(|error| error.to_string())?;
        find_obstacle(&checks, &service, is_enabled).map_or(Ok(checks), Err)
    };
    let poll = wait_until(Duration::MAX, QUICK, async || read().await.map_err(|found| obstacle = found));
    let Ok(Ok(checks)) = timeout_at(deadline, poll).await else {
        return Err(Failure::new(format!(
            "This agent has the change, but DNS does not show it in time: {obstacle}"
        )));
    };

    let configured = agent["DebugConfig"]["DNSServiceTTL"].as_object().into_iter().flatten();
    let ttls = configured.filter_map(|(name, ttl)| Some((name.clone(), parse_duration(ttl.as_str()?).ok()?)));
    let ttl = match checks
        .iter()
        .find(|check| !instance.is_empty() && check.instance.eq_ignore_ascii_case(instance))
    {
        Some(check) => ServiceTtl::from_iter(ttls).for_service(&check.service.to_lowercase()),
        None => ttls.map(|(_, ttl)| ttl).max().unwrap_or_default(),
    };
    // A cached answer does harm only if it has an instance that stops.
    sleep(SPREAD_TIME + if is_enabled { ttl } else { Duration::ZERO }).await;
    Ok(())
}

/// Returns an instance of this agent with only its ID and its metadata, which may declare a role.
async fn read_metadata(client: &Client, instance: &str) -> Service {
    let all: Value = client.read(Request::get("/v1/agent/services")).await.unwrap_or_default();
    let meta = all[instance]["Meta"].as_object().into_iter().flatten();
    let meta = meta.map(|(key, value)| (key.as_str(), Text::from(value_text(value))));
    Service { id: instance.into(), meta: Some(meta.collect()), ..Service::default() }
}

/// Returns why DNS does not show the change yet, from the checks that the servers have for the node.
fn find_obstacle(checks: &[Check], service: &Service, is_enabled: bool) -> Option<String> {
    if checks.is_empty() {
        return Some("the servers do not have this node, or the token may not read it".into());
    }
    let mut applying = checks
        .iter()
        .filter(|check| check.instance.is_empty() || check.instance.eq_ignore_ascii_case(&service.id));
    if is_enabled {
        let is_out =
            applying.any(|check| check.id == NODE_MAINTENANCE || check.id.starts_with(SERVICE_MAINTENANCE));
        return (!is_out).then(|| "the servers do not have it".into());
    }
    let is_standby = |check: &Check| {
        !check.instance.is_empty()
            && service.role().is_some_and(|role| role.is_selected_by(&check.id, &check.name))
    };
    let critical = applying.find(|check| check.status == "critical" && !is_standby(check))?;
    Some(format!("the check {:?} is critical", critical.id))
}

async fn list(client: &Client, node: &str) -> Outcome {
    let checks: BTreeMap<String, Check> =
        client.read(Request::get("/v1/agent/checks")).await.context("Error getting checks")?;
    for check in checks.values() {
        let reason = escape_controls(&check.notes);
        if check.id == NODE_MAINTENANCE || check.id == HOST_SHUTDOWN {
            print(format_args!("Node:\n  Name:   {node}\n  Reason: {reason}\n"))?;
        } else if let Some(id) = check.id.strip_prefix(SERVICE_MAINTENANCE) {
            print(format_args!("Service:\n  ID:     {}\n  Reason: {reason}\n", escape_controls(id)))?;
        }
    }
    Ok(())
}
