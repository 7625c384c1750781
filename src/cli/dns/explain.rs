//! `lictor explain`: prints the DNS response to a name, and why each instance is in it or not.

use clap::Args;

use crate::{
    client::{Client, Request},
    failure::{Failure, Outcome, ResultExt},
    output::{OutputFormat, print, print_json, table},
};
use lictor_dns::{
    Condition, ConditionStatus, ExplainedConnection, ExplainedInstance, ExplainedQuery, Explanation,
    ResponseRecord,
};

#[derive(Args)]
pub struct Explain {
    #[command(flatten)]
    output: OutputFormat,
    /// also explain whether this service can connect through the mesh to a name such as db.connect.consul
    #[arg(long, value_name = "SERVICE")]
    from: Option<String>,
    /// queried name, such as web.service.consul; the name of a service, a URL or an IP address is enough
    name: Option<String>,
    /// record type, such as SRV (default: A, and PTR for an address)
    #[arg(value_name = "TYPE")]
    record_type: Option<String>,
}

/// Ends with code 1 if the response has no records, and with code 2 if there is no explanation. Scripts can check a name
/// with it. With `-from`, code 1 means that the connection fails, and code 2 that this is not known.
pub async fn explain(client: Client, Explain { output, from, name, record_type }: Explain) -> Outcome {
    let name = name.ok_or_else(|| Failure::usage("A name is required, such as web.service.consul"))?;
    // A URL may contain a password.
    let request = Request::get("/v1/agent/explain").with("name", ExplainedQuery::host_in(&name));
    let request = request.with("type", record_type.unwrap_or_else(|| "A".into()));
    let request = request.with_any("from", from.as_ref());
    let response = client.ok(request).await.context("Error explaining the name").map_err(Failure::unknown)?;
    let explanation: Result<Explanation, Failure> = response.read().context("Error reading the explanation");
    let explanation = explanation.map_err(Failure::unknown)?;
    if output.is_json() {
        print_json(&response.body)?;
    } else {
        print(text(&explanation))?;
    }
    match explanation.connection.map(|connection| connection.status) {
        None if from.is_some() => Err(Failure::unknown(Failure::new(
            "The agent did not explain the connection; it may be an older version",
        ))),
        None if explanation.response.answers_total == 0 => Err(Failure::silent(1)),
        Some(ConditionStatus::Problem) => Err(Failure::silent(1)),
        Some(ConditionStatus::Unknown) => Err(Failure::silent(2)),
        _ => Ok(()),
    }
}

/// Returns an explanation for people: the response, the instances, and what else is worth knowing.
fn text(explanation: &Explanation) -> String {
    let Explanation { response, instances, instances_total, .. } = explanation;
    let status = if response.status.is_empty() { "no response" } else { &response.status };
    let flags = response.flags.iter().map(|flag| format!(" {flag}")).collect::<String>();
    let mut parts = vec![format!(
        "{} (type {}) means {}.\n{status}{flags}, from {}",
        explanation.name, explanation.record_type, explanation.meaning, explanation.source
    )];
    for error in &response.extended_errors {
        parts[0] += &format!("\nextended error {}: {}", error.code, error.text);
    }
    let record = |record: &ResponseRecord| {
        format!("{}\t{}\t{}\t{}", record.name, record.ttl_secs, record.record_type, record.data)
    };
    let sections = [&response.answers, &response.additional];
    let records: Vec<String> = sections.into_iter().flatten().map(record).collect();
    parts.extend((!records.is_empty()).then(|| table(&records)));
    if !explanation.steps.is_empty() {
        let steps = explanation.steps.iter().enumerate().map(|(at, step)| format!("\n{}. {step}", at + 1));
        parts.push(format!("Traffic rules:{}", steps.collect::<String>()));
    }
    if !instances.is_empty() {
        let has_sources = instances.iter().any(|it| !it.source.is_empty());
        let column = |text: &str| if has_sources { format!("{text}\t") } else { String::new() };
        let row = |it: &ExplainedInstance| {
            let source = column(if it.source.is_empty() { "file or API" } else { &it.source });
            let address =
                if it.address.contains(':') { format!("[{}]", it.address) } else { it.address.clone() };
            format!("{}\t{}\t{address}:{}\t{source}{}", it.id, it.node, it.port, it.reason)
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
    let hints: Vec<String> = notes.chain(suggestions).collect();
    parts.extend((!hints.is_empty()).then(|| hints.join("\n")));
    parts.extend(explanation.connection.as_ref().map(connection_text));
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
