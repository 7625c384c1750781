//! `lictor connect status`: shows whether each proxy is connected and has accepted its configuration.

use serde_json::json;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::{OutputFormat, print, print_json, print_line, table},
};
use lictor_client::{Request, routes::ProxyList};
use lictor_mesh::xds::{ProxyStatus, State};

/// Exit code if a proxy is neither up to date nor being updated.
const FAILING: u8 = 1;
/// Exit code if no proxy is known to fail, but the list may lack some.
const UNKNOWN: u8 = 2;
const CONTEXT: &str = "Error reading the state of the proxies";

pub async fn status(client: Client, output: OutputFormat) -> Outcome {
    let list = client.read::<ProxyList>(Request::get("/v1/agent/connect/proxies")).await;
    let list = list.context(CONTEXT).map_err(Failure::unknown)?;
    let ProxyList { proxies, errors } = &list;
    if output.is_json() {
        print_json(json!(list).to_string().as_bytes())?;
    } else {
        print_report(proxies, errors)?;
    }
    if proxies.iter().any(|proxy| !matches!(proxy.state, State::UpToDate | State::Updating)) {
        return Err(Failure::silent(FAILING));
    }
    if errors.is_empty() { Ok(()) } else { Err(Failure::silent(UNKNOWN)) }
}

fn print_report(proxies: &[ProxyStatus], errors: &[String]) -> Outcome {
    let row = |ProxyStatus { id, service, node, state, agent, envoy_version, .. }: &ProxyStatus| {
        let cells = [&**id, &**service, &**node, &**agent, &**envoy_version, state.as_str()];
        cells.map(|cell| if cell.is_empty() { "-".into() } else { cell.replace('\t', " ") }).join("\t")
    };
    let header = "Proxy\tService\tNode\tAgent\tEnvoy\tState".to_string();
    let rows: Vec<String> = [header].into_iter().chain(proxies.iter().map(row)).collect();
    print(if proxies.is_empty() { "No proxies found".into() } else { table(&rows) })?;
    let details = proxies.iter().flat_map(|ProxyStatus { id, node, details, .. }| {
        details.iter().map(move |detail| format!("{id} on {node}: {detail}"))
    });
    let notes: Vec<String> = details.chain(errors.iter().map(|error| format!("Warning: {error}"))).collect();
    if !notes.is_empty() {
        print("")?;
    }
    notes.iter().try_for_each(print_line)
}
