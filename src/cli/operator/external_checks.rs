//! `lictor operator external-checks`: the networks in which the servers check hosts without an agent.

use clap::Args;
use serde_json::json;

use crate::{
    client::Client,
    failure::{Outcome, ResultExt},
    output::{OutputFormat, print, print_error, print_json},
};
use lictor_catalog::Network;
use lictor_client::{Request, routes::ExternalNetworks};

#[derive(Args)]
pub struct ExternalChecks {
    /// add this network or address; repeatable
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    allow: Vec<Network>,
    /// take this one out of the list; repeatable
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    remove: Vec<Network>,
    /// obey DeregisterCriticalServiceAfter in these checks (at first false)
    #[arg(long)]
    deregister_critical: Option<bool>,
    #[command(flatten)]
    output: OutputFormat,
}

const PATH: &str = "/v1/operator/external-checks";

pub async fn external_checks(client: Client, flags: ExternalChecks) -> Outcome {
    let former: ExternalNetworks =
        client.read(Request::get(PATH)).await.context("Error reading the networks")?;

    for network in flags.remove.iter().filter(|network| !former.networks.contains(&network.to_string())) {
        print_error(format_args!("Warning: the list has no entry {network}."));
    }
    let mut policy = former.clone();
    policy.deregister_critical = flags.deregister_critical.unwrap_or(former.deregister_critical);
    policy.networks.retain(|stored| flags.remove.iter().all(|network| network.to_string() != *stored));
    for network in flags.allow.iter().map(Network::to_string) {
        if !policy.networks.contains(&network) {
            policy.networks.push(network);
        }
    }
    let body = json!(policy).to_string();
    if policy != former {
        client.ok(Request::put(PATH).body(body.clone())).await.context("Error storing the networks")?;
    }
    if flags.output.is_json() {
        return print_json(body.as_bytes());
    }
    let networks = if policy.networks.is_empty() { "none".into() } else { policy.networks.join(", ") };
    let removal = if policy.deregister_critical { "applies" } else { "is ignored" };
    print(format_args!("Networks: {networks}\nDeregisterCriticalServiceAfter {removal}."))
}
