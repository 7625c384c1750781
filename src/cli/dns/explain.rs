//! `lictor explain`: prints the DNS response to a name, and why each instance is in it or not.

use clap::Args;

use super::users;
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    inspect::history,
    output::{OutputFormat, print, print_json, table},
};
use lictor_client::{
    Request,
    routes::{ContainerInstance, ContainerLabel, ExplainedContainer, OfContainer, Time, TypedTime},
};
use lictor_dns::{
    Condition, ConditionStatus, ExplainedConnection, ExplainedInstance, ExplainedQuery, Explanation,
    ResponseRecord,
};
use lictor_io::telemetry::escape_controls;

#[derive(Args)]
pub struct Explain {
    #[command(flatten)]
    output: OutputFormat,
    /// also explain whether this service can connect through the mesh to a name such as db.connect.consul
    #[arg(long, value_name = "SERVICE")]
    from: Option<String>,
    /// print which instances of the service were out at this time, and why: a time in UTC such as 03:12 or "2026-03-01 03:12:07", or an age such as 2h
    #[arg(long, value_name = "TIME", value_parser = history::parse_time, allow_hyphen_values = true, conflicts_with = "from")]
    at: Option<TypedTime>,
    /// queried name, such as web.service.consul; the name of a service, a URL or an IP address is enough. Or a container of this host
    name: Option<String>,
    /// record type, such as SRV (default: A, and PTR for an address)
    #[arg(value_name = "TYPE")]
    record_type: Option<String>,
}

/// Ends with code 1 if the response has no records, and with code 2 if there is no explanation. Scripts can check a name
/// with it. With `-from`, code 1 means that the connection fails, and code 2 that this is not known.
pub async fn explain(client: Client, Explain { output, from, at, name, record_type }: Explain) -> Outcome {
    let name = name.ok_or_else(|| Failure::usage("A name is required, such as web.service.consul"))?;
    // A URL may contain a password.
    let request = Request::get("/v1/agent/explain").with("name", ExplainedQuery::host_in(&name));
    let request = request.with("type", record_type.unwrap_or_else(|| "A".into()));
    let request = request.with_any("from", from.as_ref());
    let response = client.ok(request).await.context("Error explaining the name").map_err(Failure::unknown)?;
    let explanation: Result<Explanation, Failure> = response.read().context("Error reading the explanation");
    let mut explanation = explanation.map_err(Failure::unknown)?;
    if let Some(period) = at {
        if explanation.service.is_empty() {
            return Err(Failure::usage(
                "-at needs the name of a service, such as web or web.service.dc2.consul",
            ));
        }
        return history::print_outages(&client, &explanation, period, output.is_json()).await;
    }
    let users = if from.is_none() { users::read(&client, &explanation).await } else { None };
    if output.is_json() {
        print_json(&users::add_to_json(&response.body, users))?;
    } else {
        add_times(&client, &mut explanation).await;
        if users.as_ref().is_some_and(|users| users.total > 0) {
            explanation.notes.extend(users::lost_names(&client, &explanation.service).await);
        }
        let of_container: Result<OfContainer, Failure> =
            response.read().context("Error reading the explanation");
        print(match of_container.map_err(Failure::unknown)?.container {
            Some(container) => with_container(&container, explanation.clone()),
            None => text(&explanation),
        })?;
        if let Some(users) = users {
            print(format_args!("\n{}", users::text(&users)))?;
        }
    }
    match explanation.connection.map(|connection| connection.status) {
        None if explanation.response.answers_total == 0 => Err(Failure::silent(1)),
        Some(ConditionStatus::Problem) => Err(Failure::silent(1)),
        Some(ConditionStatus::Unknown) => Err(Failure::silent(2)),
        _ => Ok(()),
    }
}

/// Adds notes that say since when instances fail, and which ones flap.
async fn add_times(client: &Client, explanation: &mut Explanation) {
    let Explanation { instances, datacenter, notes, .. } = explanation;
    let shown = Vec::from_iter(instances.iter().filter(|instance| instance.datacenter == *datacenter));
    let service = Vec::from_iter(shown.first().map(|instance| &*instance.service));
    let checks = history::read_checks(client, &service, Some(datacenter.as_str())).await;
    let is_shown =
        |node: &str, id: &str| shown.iter().any(|instance| instance.node == node && instance.id == id);
    notes.splice(..0, history::notes(&checks, is_shown, Time::now()));
}

/// Returns an explanation for people: the response, the instances, and what else is worth knowing.
fn text(explanation: &Explanation) -> String {
    let Explanation { response, instances, instances_total, .. } = explanation;
    let status = if response.status.is_empty() { "no response" } else { &response.status };
    let flags = response.flags.iter().map(|flag| format!(" {flag}")).collect::<String>();
    let mut parts = vec![format!(
        "{} (type {}) means {}.\n{status}{flags}, from {}",
        explanation.name,
        explanation.record_type,
        escape_controls(&explanation.meaning),
        explanation.source
    )];
    for error in &response.extended_errors {
        parts[0] += &format!("\nextended error {}: {}", error.code, escape_controls(&error.text));
    }
    let record = |record: &ResponseRecord| {
        format!("{}\t{}\t{}\t{}", record.name, record.ttl_secs, record.record_type, record.data)
    };
    let sections = [&response.answers, &response.additional];
    let records: Vec<String> = sections.into_iter().flatten().map(record).collect();
    parts.extend((!records.is_empty()).then(|| table(&records)));
    if !explanation.steps.is_empty() {
        let steps = explanation
            .steps
            .iter()
            .enumerate()
            .map(|(at, step)| format!("\n{}. {}", at + 1, escape_controls(step)));
        parts.push(format!("Traffic rules:{}", steps.collect::<String>()));
    }
    if !instances.is_empty() {
        let has_sources = instances.iter().any(|it| !it.source.is_empty());
        let column = |text: &str| if has_sources { format!("{text}\t") } else { String::new() };
        let row = |it: &ExplainedInstance| {
            let source = column(if it.source.is_empty() { "file or API" } else { &it.source });
            format!("{}\t{}\t{}\t{source}{}", it.id, it.node, with_port(&it.address, it.port), it.reason)
        };
        let head = format!("Instance\tNode\tAddress\t{}In the response?", column("Source"));
        let mut text = table(&[head].into_iter().chain(instances.iter().map(row)).collect::<Vec<_>>());
        if instances.len() < *instances_total {
            text += &format!("\n{} of {instances_total} instances are shown.", instances.len());
        }
        parts.push(text);
    }
    let notes = explanation.notes.iter().map(|note| format!("Note: {note}."));
    let suggestions = match &explanation.suggestions[..] {
        [] => None,
        names => Some(format!("Did you mean {}?", names.join(" or "))),
    };
    let hints: Vec<String> =
        notes.chain(suggestions).map(|hint| escape_controls(&hint).to_string()).collect();
    parts.extend((!hints.is_empty()).then(|| hints.join("\n")));
    parts.extend(explanation.connection.as_ref().map(connection_text));
    parts.join("\n\n")
}

fn with_port(address: &str, port: u16) -> String {
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

/// Returns the explanation of a container. That of its name follows if a service has this name or should have it.
fn with_container(container: &ExplainedContainer, mut explanation: Explanation) -> String {
    let ExplainedContainer { name, node, state, reason, instances, labels, .. } = container;
    let mut parts = vec![format!("{name} is a container on {node}: {state}.")];
    let instance = |ContainerInstance { id, service, address, port, tags, health }: &ContainerInstance| {
        let health = Vec::from_iter(health.split_whitespace()).join(" ");
        format!("{id}\t{service}\t{}\t{}\t{health}", with_port(address, *port), tags.join(","))
    };
    let head = "Instance\tService\tAddress\tTags\tHealth".to_string();
    parts.push(match (instances.is_empty(), reason.is_empty()) {
        (true, true) => "It is not registered.".into(),
        (true, false) => format!("It is not registered: {reason}."),
        (false, _) => table(&Vec::from_iter([head].into_iter().chain(instances.iter().map(instance)))),
    });
    let label = |ContainerLabel { key, is_variable, result }: &ContainerLabel| {
        format!("{key}{}\t{result}", if *is_variable { " (variable)" } else { "" })
    };
    let rows = Vec::from_iter(["Label\tResult".to_string()].into_iter().chain(labels.iter().map(label)));
    parts.extend((!labels.is_empty()).then(|| table(&rows)));
    let notes = Vec::from_iter(container.notes.iter().map(|note| format!("Note: {note}.")));
    parts.extend((!notes.is_empty()).then(|| notes.join("\n")));

    let is_wanted =
        container.services.iter().any(|service| service.eq_ignore_ascii_case(&explanation.service));
    let exists = explanation.instances_total > 0 || explanation.response.answers_total > 0;
    if is_wanted || exists || container.name_has_problem {
        explanation.notes.retain(|note| !container.notes.iter().any(|own| note.ends_with(own)));
        parts.push(text(&explanation));
    } else if !explanation.name.is_empty() {
        parts.push(format!("{} itself has no records.", explanation.name));
    }
    parts.join("\n\n")
}

fn connection_text(ExplainedConnection { from, to, status, conditions }: &ExplainedConnection) -> String {
    let result = match status {
        ConditionStatus::Problem => format!("{from} cannot connect to {to}."),
        ConditionStatus::Unknown => format!("It is not known whether {from} can connect to {to}."),
        ConditionStatus::Ok | ConditionStatus::Warning => format!("{from} can connect to {to}."),
    };
    let row = |it: &Condition| format!("{}\t{}\t{}", it.status.as_str(), it.subject, it.text);
    format!("{result}\n{}", table(&conditions.iter().map(row).collect::<Vec<_>>()))
}
