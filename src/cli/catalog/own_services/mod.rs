//! `lictor services add`, `remove` and `list`: the services of this host. They change files, so the token of the host needs
//! no right to register a service.

pub mod add;
mod check_address;
mod file;
pub mod remove;

use std::{net::IpAddr, path::Path};

use serde_json::Value;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::{OutputFormat, print, print_serialized, table, value_text},
};
use lictor_client::{
    ClientError, Request,
    routes::{DefinedInstance, Definitions, Origin},
};
use lictor_dns::{ExplainedInstance, Explanation};
use lictor_io::net::has_address;
use lictor_local::InstanceState;

/// What the commands know about the agent of this host.
struct Host {
    /// The response of `/v1/agent/self`.
    agent: Value,
    node: String,
    /// The address that DNS returns for the services of this host.
    address: IpAddr,
    definitions: Definitions,
}

pub async fn list(client: Client, output: OutputFormat) -> Outcome {
    let instances = read_definitions(&client).await?.instances;
    if output.is_json() {
        return print_serialized(&instances);
    }
    if instances.is_empty() {
        return print("This host has no services. `lictor services add NAME PORT` adds one.");
    }
    let mut rows = vec!["Service\tID\tPort\tHealth\tDefined by".to_string()];
    for instance in &instances {
        let health = match instance.health {
            _ if instance.refusal.is_some() => "refused by the servers",
            InstanceState::Passing => "passing",
            InstanceState::Warning => "warning",
            InstanceState::Pending => "not checked yet",
            InstanceState::Critical => "critical",
            InstanceState::Maintenance => "maintenance",
        };
        let DefinedInstance { service, id, port, .. } = instance;
        rows.push(format!("{service}\t{id}\t{port}\t{health}\t{}", origin(instance)));
    }
    print(table(&rows))
}

impl Host {
    /// Fails for the agent of another host, whose files this command cannot change.
    async fn read(client: &Client) -> Result<Host, Failure> {
        let definitions = read_definitions(client).await?;
        let agent = client.agent_info().await.context("Error querying the agent")?;
        let address =
            value_text(&agent["Member"]["Addr"]).parse().context("Error reading the address of the agent")?;
        // A host behind NAT lacks the address that it advertises.
        let is_here = match value_text(&agent["DebugConfig"]["BindAddr"]).parse::<IpAddr>() {
            _ if has_address(address) => true,
            Ok(bound) if !bound.is_unspecified() => has_address(bound),
            _ => client.host().is_none_or(|host| ["127.0.0.1", "localhost"].contains(&host)),
        };
        if !is_here {
            return Err(Failure::new(
                "Error: the agent runs on another host; run this command there, because it changes a file",
            ));
        }
        Ok(Host { node: value_text(&agent["Config"]["NodeName"]), address, agent, definitions })
    }

    fn dns_name(&self, service: &str) -> String {
        format!(
            "{service}.service.{}",
            value_text(&self.agent["DebugConfig"]["DNSDomain"]).trim_end_matches('.')
        )
    }

    /// Returns whether an instance of an explanation is the one with this ID on this host.
    fn has(&self, instance: &ExplainedInstance, id: &str) -> bool {
        instance.id.eq_ignore_ascii_case(id)
            && instance.node.eq_ignore_ascii_case(&self.node)
            && self.agent["Config"]["Datacenter"] == instance.datacenter
    }
}

async fn read_definitions(client: &Client) -> Result<Definitions, Failure> {
    match client.read(Request::get("/v1/agent/definitions")).await {
        Err(ClientError::Status(404, _)) => Err(Failure::new(
            "Error: the agent is older than this command; upgrade it, or restart it after an upgrade",
        )),
        result => result.context("Error reading the services of the agent"),
    }
}

/// Explains a query for SRV records, which instances with any kind of address have.
async fn explain(client: &Client, name: &str) -> Result<Explanation, ClientError> {
    client.read(Request::get("/v1/agent/explain").with("name", name).with("type", "SRV")).await
}

/// Returns whether responses can have this instance.
fn is_in_dns(instance: &ExplainedInstance) -> bool {
    instance.answered || instance.is_spare
}

fn origin(instance: &DefinedInstance) -> String {
    match (instance.source, instance.files.last()) {
        (Origin::File, Some(file)) => file.display().to_string(),
        (Origin::File, None) => "a file".into(),
        (Origin::Api, _) => "the HTTP API".into(),
        (Origin::Container, _) => "a container".into(),
    }
}

/// Says where an instance is defined, and how to remove it. `None` if only the file `own` defines it.
fn other_definition(instance: &DefinedInstance, own: Option<&Path>) -> Option<String> {
    let id = &instance.id;
    Some(match instance.source {
        Origin::File => {
            let file = instance.files.iter().find(|file| Some(file.as_path()) != own)?;
            format!(
                "{id} is defined in {}; change or delete it there, and run `lictor reload`",
                file.display()
            )
        }
        Origin::Api => format!(
            "{id} was registered through the HTTP API; `lictor services deregister -id {id}` removes it"
        ),
        Origin::Container => format!("{id} comes from a container; stop that, or change its labels"),
    })
}

/// Checks that a name is one DNS label, and so also safe as a part of a file name.
fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_label = (1..=63).contains(&text.len())
        && !text.starts_with(['-', '_'])
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_label {
        return Err("expected a name such as web, with up to 63 letters, digits and hyphens");
    }
    if text.eq_ignore_ascii_case("consul") {
        return Err("this name belongs to the servers; expected that of your own service");
    }
    Ok(text.into())
}
