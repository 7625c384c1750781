//! `lictor maint -spare-last`: asks the leader whether other instances can take over, before and after the change.

use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
};
use lictor_catalog::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use lictor_client::{ClientError, Request};
use lictor_io::pace::MODERATE;

/// A node or an instance that enters maintenance mode.
pub struct Drain<'a> {
    pub client: &'a Client,
    pub node: &'a str,
    /// ID of the instance. Empty for the whole node.
    pub instance: &'a str,
}

impl Drain<'_> {
    /// Gets the leader's permit. Returns `false` if maintenance mode is enabled already, so that it must not be undone.
    pub async fn begin(&self) -> Result<bool, Failure> {
        let checks: serde_json::Map<String, Value> =
            self.client.read(Request::get("/v1/agent/checks")).await.context("Error getting checks")?;
        self.ask_leader().await.map_err(describe).context("Nothing has changed")?;
        Ok(!checks.values().any(|check| self.is_own_check(check)))
    }

    /// Asks again once the servers have the change, because a new leader does not know the earlier permits. Without its
    /// consent, this disables maintenance mode at `path`.
    pub async fn confirm_or_undo(&self, path: &str, deadline: Instant) -> Outcome {
        let confirm = async {
            while !self.is_in_catalog().await {
                sleep(MODERATE).await;
            }
            self.ask_leader().await
        };
        let reason = match timeout_at(deadline, confirm).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => describe(error),
            Err(_) => "the servers have not confirmed it in time, or the token may not read this node".into(),
        };
        let undone = self.client.ok(Request::put(path).with("enable", "false")).await;
        undone.context(&format!("Maintenance mode is still enabled, although {reason}"))?;
        Err(Failure::new(format!("Maintenance mode was disabled again: {reason}")))
    }

    /// Gets the leader's permit, or returns why there is none.
    pub async fn objection(&self) -> Option<String> {
        self.ask_leader().await.err().map(describe)
    }

    async fn ask_leader(&self) -> Result<(), ClientError> {
        let instance = (!self.instance.is_empty()).then(|| self.instance.to_string());
        let request =
            Request::put(format!("/v1/catalog/drain/{}", self.node)).with_any("service_id", instance);
        self.client.ok(request).await.map(drop)
    }

    async fn is_in_catalog(&self) -> bool {
        let request = Request::get(format!("/v1/health/node/{}", self.node)).with("consistent", "");
        let checks = self.client.read::<Vec<Value>>(request).await;
        checks.is_ok_and(|checks| checks.iter().any(|check| self.is_own_check(check)))
    }

    fn is_own_check(&self, check: &Value) -> bool {
        let id = check["CheckID"].as_str().unwrap_or_default();
        match self.instance {
            "" => id == NODE_MAINTENANCE,
            instance => id.eq_ignore_ascii_case(&format!("{SERVICE_MAINTENANCE}{instance}")),
        }
    }
}

fn describe(error: ClientError) -> String {
    match error {
        ClientError::Status(409, reason) => reason.to_string(),
        error => format!("the leader has not confirmed that another instance is healthy: {error}"),
    }
}
