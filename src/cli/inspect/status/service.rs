//! `lictor status -service`: judges one service, whatever else fails in the datacenter.

use std::{fmt, time::Duration};

use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::read::{ReadError, read};
use crate::{client::Client, failure::Failure, flags::duration_text, output::print_error};
use lictor_client::{
    Request,
    routes::{HealthNumbers, InstanceSummary, List},
    status::{Condition, OverallStatus, ServiceHealth},
};
use lictor_io::{pace::STEADY, telemetry::escape_controls};

/// The verdict about one service.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Report {
    name: String,
    pub verdict: OverallStatus,
    /// Sentences that say why the service is not known to be healthy.
    reasons: Vec<String>,
}

/// Judges a service until it is healthy or the time is over. Returns the result of the last complete attempt.
pub async fn wait(client: &Client, name: &str, time: Duration) -> Result<Report, Failure> {
    if name.is_empty() {
        return Err(Failure::new("-service is empty; give the name of a service, or leave the flag out"));
    }
    let start = Instant::now();
    let mut last = judge(client, name).await;
    if time.is_zero() {
        return Ok(last);
    }
    let poll = async {
        while last.verdict != OverallStatus::Healthy {
            sleep(STEADY).await;
            last = judge(client, name).await;
        }
    };
    if timeout(time.saturating_sub(start.elapsed()), poll).await.is_err() {
        print_error(format_args!("The service has not become healthy within {}.", duration_text(time)));
    }
    Ok(last)
}

async fn judge(client: &Client, name: &str) -> Report {
    let (verdict, reasons) = match read_verdict(client, name).await {
        Ok(found) => found,
        Err(ReadError::NoDatacenter { .. }) => {
            (OverallStatus::Unknown, vec!["the datacenter has no leader yet".into()])
        }
        Err(ReadError::Unreadable { cause, .. }) => (OverallStatus::Unknown, vec![cause.to_string()]),
    };
    Report { name: name.into(), verdict, reasons }
}

async fn read_verdict(client: &Client, name: &str) -> Result<(OverallStatus, Vec<String>), ReadError> {
    // The leader counts, because a replica may still have the health from before a restart.
    let request = || {
        Request::get(format!("/v1/catalog/overview/service/{name}")).with("consistent", "").with("limit", "0")
    };
    let InstanceSummary { health, role_faults: mut reasons } = client.read(request()).await?;
    let sidecars: InstanceSummary = client.read(request().with("sidecars", "")).await?;
    if health.instances == 0 {
        reasons.push("it has no instance that the token may read".into());
        if let (OverallStatus::Failing, known) = verdict_in_list(&read(client).await?.service_health, name) {
            reasons.extend(known);
        }
    }
    for (what, HealthNumbers { instances, passing, maintenance, .. }) in
        [("instances", health), ("sidecars", sidecars.health)]
    {
        if passing < instances {
            let planned =
                if maintenance > 0 { format!(" ({maintenance} in maintenance mode)") } else { String::new() };
            reasons.push(format!(
                "{passing} of {instances} {what} pass{planned}; `lictor status` lists the others"
            ));
        }
    }
    if reasons.is_empty() {
        Ok(verdict_in_list(&read(client).await?.service_health, name))
    } else {
        Ok((OverallStatus::Failing, reasons))
    }
}

/// Judges a service whose checks pass. The status may know other reasons, such as a name without an answer.
fn verdict_in_list(services: &List<ServiceHealth>, name: &str) -> (OverallStatus, Vec<String>) {
    let may_lack_down_service = services.failing > services.items.len()
        && services.items.iter().all(|service| service.condition == Condition::Down);
    match services.items.iter().find(|service| service.name.eq_ignore_ascii_case(name)) {
        Some(service) if !service.reasons.is_empty() && service.condition == Condition::Down => {
            (OverallStatus::Failing, service.reasons.clone())
        }
        None if may_lack_down_service => (
            OverallStatus::Unknown,
            vec!["its checks pass, but more services are down than the status lists".into()],
        ),
        _ => (OverallStatus::Healthy, Vec::new()),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = escape_controls(&self.name);
        match self.verdict {
            OverallStatus::Healthy => write!(f, "{name} is healthy"),
            OverallStatus::Failing => write!(f, "{name} is not healthy:"),
            OverallStatus::Unknown => write!(f, "The health of {name} is not known:"),
        }?;
        self.reasons.iter().try_for_each(|reason| write!(f, "\n  {}", escape_controls(reason)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_with_passing_checks_is_healthy_only_if_the_status_rules_out_other_reasons() {
        let reasons = vec!["its name has no answer".into()];
        let down = ServiceHealth {
            name: "Web".into(),
            condition: Condition::Down,
            reasons,
            ..ServiceHealth::default()
        };
        for (name, failing, expected) in [
            ("web", 1, OverallStatus::Failing),
            ("db", 1, OverallStatus::Healthy),
            ("db", 2, OverallStatus::Unknown),
        ] {
            let services = List { total: 3, failing, matching: 3, items: vec![down.clone()] };
            assert_eq!(
                verdict_in_list(&services, name).0,
                expected,
                "{name} with {failing} failing services"
            );
        }
    }
}
