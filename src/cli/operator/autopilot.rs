//! `lictor operator autopilot`: reads and changes the Autopilot settings, and prints the health of the
//! servers.

use std::time::Duration;

use clap::Args;
use serde_json::Value;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::{duration_text, parse_duration},
    output::{OutputFormat, print, value_text},
};
use lictor_client::Request;

#[derive(Args)]
pub struct SetConfig {
    /// remove failed servers from the Raft peers automatically
    #[arg(long)]
    cleanup_dead_servers: Option<bool>,
    /// time without contact to the leader after which a server is unhealthy
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    last_contact_threshold: Option<Duration>,
    /// number of missing log entries beyond which a server is unhealthy
    #[arg(long, value_name = "NUMBER")]
    max_trailing_logs: Option<u64>,
    /// minimum number of servers; no failed server is removed below it
    #[arg(long, value_name = "NUMBER")]
    min_quorum: Option<u64>,
    /// time for which a new server must be healthy before it may vote
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    server_stabilization_time: Option<Duration>,
}

const PATH: &str = "/v1/operator/autopilot/configuration";
const QUERYING: &str = "Error querying Autopilot configuration";
const READING: &str = "Error reading Autopilot state";

pub async fn get_config(client: Client, output: OutputFormat) -> Outcome {
    output.print(&client.ok(Request::get(PATH)).await.context(QUERYING)?, QUERYING, print_config)
}

fn print_config(config: Value) -> Outcome {
    for key in [
        "CleanupDeadServers",
        "LastContactThreshold",
        "MaxTrailingLogs",
        "MinQuorum",
        "ServerStabilizationTime",
    ] {
        print(format_args!("{key} = {}", value_text(&config[key])))?;
    }
    ["RedundancyZoneTag", "DisableUpgradeMigration", "UpgradeVersionTag"]
        .iter()
        .try_for_each(|key| print(format_args!("{key} = {}", config[key])))
}

/// Changes only the given settings. The write fails if another client changed the settings in the meantime.
pub async fn set_config(client: Client, arguments: SetConfig) -> Outcome {
    let mut config: Value = client.read(Request::get(PATH)).await.context(QUERYING)?;
    let duration = |flag: Duration| Value::from(duration_text(flag));
    let flags = [
        ("CleanupDeadServers", arguments.cleanup_dead_servers.map(Value::from)),
        ("LastContactThreshold", arguments.last_contact_threshold.map(duration)),
        ("MaxTrailingLogs", arguments.max_trailing_logs.map(Value::from)),
        ("MinQuorum", arguments.min_quorum.map(Value::from)),
        ("ServerStabilizationTime", arguments.server_stabilization_time.map(duration)),
    ];
    for (key, value) in flags {
        value.into_iter().for_each(|value| config[key] = value);
    }
    let modified = config["ModifyIndex"].as_u64().unwrap_or(0).to_string();
    let request = Request::put(PATH).with("cas", modified).body(config.to_string());
    let written = client.ok(request).await.context("Error setting Autopilot configuration")?;
    if !written.is_true() {
        return Err(Failure::new("Configuration could not be atomically updated, please try again"));
    }
    print("Configuration updated!")
}

pub async fn state(client: Client, output: OutputFormat) -> Outcome {
    let response = client.ok(Request::get("/v1/operator/autopilot/state")).await;
    output.print(&response.context(READING)?, READING, print_state)
}

fn print_state(state: Value) -> Outcome {
    for key in ["Healthy", "FailureTolerance", "OptimisticFailureTolerance", "Leader"] {
        print(format_args!("{:<30}{}", label(key), value_text(&state[key])))?;
    }
    print("Voters:")?;
    for voter in state["Voters"].as_array().into_iter().flatten() {
        print(format_args!("   {}", value_text(voter)))?;
    }
    print("Servers:")?;
    for (id, server) in state["Servers"].as_object().into_iter().flatten() {
        print(format_args!("   {id}"))?;
        for key in SERVER_KEYS {
            print(format_args!("      {:<16}{}", label(key), value_text(&server[key])))?;
        }
        print("      Meta:")?;
        for (key, value) in server["Meta"].as_object().into_iter().flatten() {
            print(format_args!("         {key:?}: {value}"))?;
        }
    }
    Ok(())
}

const SERVER_KEYS: &[&str] = &[
    "Name",
    "Address",
    "Version",
    "Status",
    "NodeType",
    "NodeStatus",
    "Healthy",
    "LastContact",
    "LastTerm",
    "LastIndex",
];

/// Returns the label for a key of the API: `Last Term:` for `LastTerm`.
fn label(key: &str) -> String {
    let spaced = key.chars().flat_map(|letter| [letter.is_uppercase().then_some(' '), Some(letter)]);
    format!("{}:", spaced.flatten().collect::<String>().trim_start())
}
