//! `lictor event`: sends a custom event to all agents, or to those that match the filters. `lictor events` is different: it
//! prints what has happened.

use clap::Args;
use regex::Regex;
use serde_json::Value;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::{print, value_text},
};
use lictor_client::Request;

#[derive(Args)]
pub struct Event {
    /// name of the event (required)
    #[arg(long)]
    name: Option<String>,
    /// only agents whose node name matches this regular expression
    #[arg(long, value_name = "REGEX")]
    node: Option<String>,
    /// only agents with a service whose name matches this regular expression
    #[arg(long, value_name = "REGEX")]
    service: Option<String>,
    /// with -service: only if a tag of the service matches this regular expression
    #[arg(long, value_name = "REGEX")]
    tag: Option<String>,
    /// data for the programs that receive the event
    payload: Option<String>,
}

pub async fn event(client: Client, arguments: Event) -> Outcome {
    let Event { name, node, service, tag, payload } = arguments;
    let name = name.filter(is_set).ok_or_else(|| Failure::new("Event name must be specified"))?;
    let (node, service, tag) = (node.filter(is_set), service.filter(is_set), tag.filter(is_set));
    if tag.is_some() && service.is_none() {
        return Err(Failure::new("Cannot provide tag filter without service filter."));
    }
    for (filter, text) in [("node", &node), ("service", &service), ("tag", &tag)] {
        Regex::new(&lictor_catalog::pattern::translate(text.as_deref().unwrap_or("")))
            .context(&format!("Failed to compile {filter} filter regexp"))?;
    }
    client.agent_info().await.context("Error querying the agent")?;
    let request = Request::put(format!("/v1/event/fire/{name}"))
        .with_any("node", node)
        .with_any("service", service)
        .with_any("tag", tag)
        .body(payload.unwrap_or_default());
    let event: Value = client.read(request).await.context("Error firing event")?;
    print(format_args!("Event ID: {}", value_text(&event["ID"])))
}
