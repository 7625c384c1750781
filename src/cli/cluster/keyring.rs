//! `lictor keyring`: manages the encryption keys for gossip on all members.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use serde::Deserialize;
use serde_json::json;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::{print, print_error},
};
use lictor_client::Request;

#[derive(Args)]
pub struct Keyring {
    /// add this key to all members, which then accept it
    #[arg(long, value_name = "KEY")]
    install: Option<String>,
    /// list all keys and how many members have each
    #[arg(long)]
    list: bool,
    /// list the primary keys and how many members use each
    #[arg(long)]
    list_primary: bool,
    /// with -list or -list-primary: only keys of the local agent
    #[arg(long)]
    local_only: bool,
    /// 0 to 5; not supported yet; ignored
    #[arg(long, value_name = "NUMBER")]
    relay_factor: Option<u64>,
    /// remove this key from all members; the primary key cannot be removed
    #[arg(long, value_name = "KEY")]
    remove: Option<String>,
    /// make this installed key the primary key, which encrypts all messages
    #[arg(long = "use", value_name = "KEY")]
    make_primary: Option<String>,
}

const PATH: &str = "/v1/operator/keyring";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Pool {
    #[serde(rename = "WAN")]
    wan: bool,
    datacenter: String,
    segment: String,
    keys: BTreeMap<String, usize>,
    primary_keys: BTreeMap<String, usize>,
    num_nodes: usize,
    #[serde(default)]
    failed: Vec<String>,
}

pub async fn keyring(client: Client, arguments: Keyring) -> Outcome {
    let Keyring { install, list, list_primary, local_only, relay_factor, remove, make_primary } = arguments;
    let changes = [
        (install, "Installing new gossip encryption key", Request::post(PATH)),
        (make_primary, "Changing primary gossip encryption key", Request::put(PATH)),
        (remove, "Removing gossip encryption key", Request::delete(PATH)),
    ];
    let mut changes: Vec<_> =
        changes.into_iter().filter(|(key, ..)| key.as_ref().is_some_and(is_set)).collect();
    match changes.len() + usize::from(list) + usize::from(list_primary) {
        0 => return Err(Failure::usage("")),
        1 => {}
        _ => return Err(Failure::new("Only a single action is allowed")),
    }
    if relay_factor.is_some_and(|factor| factor > 5) {
        return Err(Failure::new("Error parsing relay factor: Relay factor must be in range: [0, 5]"));
    }
    if local_only && !changes.is_empty() {
        let text = "local-only can only be set for list requests";
        return Err(Failure::new(format!("Error validating local-only: Invalid use of local-only: {text}")));
    }
    let with_factor =
        |request: Request| request.with_any("relay-factor", relay_factor.map(|factor| factor.to_string()));
    let Some((key, action, request)) = changes.pop() else {
        let what = if list_primary { "primary" } else { "installed" };
        print(format_args!("==> Gathering {what} encryption keys..."))?;
        let request = with_factor(Request::get(PATH));
        let request = request.with_any("local-only", local_only.then_some("true"));
        let pools: Vec<Pool> = client.read(request).await.context("error")?;
        pools.iter().try_for_each(|pool| print_pool(pool, list_primary))?;
        warn_about_failed(&pools);
        return Ok(());
    };
    print(format_args!("==> {action}..."))?;
    client.ok(with_factor(request).body(json!({"Key": key}).to_string())).await.context("error")?;
    // The change has succeeded on all members that are alive, also if the list cannot be read now.
    if let Ok(pools) = client.read::<Vec<Pool>>(Request::get(PATH)).await {
        warn_about_failed(&pools);
    }
    Ok(())
}

/// Names the members that did not receive a change. They cannot join again without the current primary key.
fn warn_about_failed(pools: &[Pool]) {
    let failed: BTreeSet<&str> = pools.iter().flat_map(|pool| &pool.failed).map(String::as_str).collect();
    if !failed.is_empty() {
        let names = failed.into_iter().collect::<Vec<_>>().join(", ");
        print_error(format_args!(
            "Warning: these members have failed, and keep their old keys: {names}; they cannot join again once these keys are removed"
        ));
    }
}

fn print_pool(pool: &Pool, primary: bool) -> Outcome {
    let name = match pool {
        Pool { wan: true, .. } => "WAN".into(),
        Pool { datacenter, segment, .. } if segment.is_empty() => format!("{datacenter} (LAN)"),
        Pool { datacenter, segment, .. } => format!("{datacenter} (LAN) [{segment}]"),
    };
    print(format_args!("\n{name}:"))?;
    let keys = if primary { &pool.primary_keys } else { &pool.keys };
    keys.iter().try_for_each(|(key, count)| print(format_args!("  {key} [{count}/{}]", pool.num_nodes)))
}
