//! `lictor intention`: decides which services may connect to each other.

use std::{collections::BTreeMap, fs::File, io::Read};

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::{
    catalog::near_names::{warn_of_typos, warn_of_unknown},
    client::{Client, WithServers},
    failure::{Failure, Outcome, ResultExt},
    flags::{Pair, parse_pair},
    output::{count, print, print_line, table},
};
use lictor_catalog::config_entry::{Intention, WILDCARD};
use lictor_client::{Request, if_found};
use lictor_io::telemetry::escape_controls;

#[derive(Subcommand)]
pub enum Intentions {
    /// Says whether a service may connect to another one; exits with code 1 if not, and 2 if the request fails
    #[command(after_help = "Example: lictor intention check web db")]
    Check(WithServers<Names>),
    /// Allows or denies connections from one service to another one
    #[command(after_help = "Example: lictor intention create -deny web db")]
    Create(WithServers<Create>),
    /// Deletes an intention
    #[command(after_help = "Example: lictor intention delete web db")]
    Delete(WithServers<Names>),
    /// Prints an intention
    #[command(after_help = "Example: lictor intention get web db")]
    Get(WithServers<Names>),
    /// Lists all intentions
    List(WithServers<()>),
    /// Lists the intentions that apply to a service, in the order of their precedence
    #[command(after_help = "Example: lictor intention match -source web")]
    Match(WithServers<Match>),
}

#[derive(Args)]
pub struct Names {
    /// the source and the destination; get and delete also accept the ID of an intention
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

#[derive(Args)]
pub struct Create {
    /// allow the connections (default)
    #[arg(long)]
    allow: bool,
    /// deny the connections
    #[arg(long)]
    deny: bool,
    /// read each intention from a JSON file that an argument names
    #[arg(long)]
    file: bool,
    /// replace an intention with the same source and destination
    #[arg(long)]
    replace: bool,
    /// metadata; the intention then gets an ID, which all others of its destination must have, too
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    meta: Vec<Pair>,
    /// the source and the destination, of which each may be '*'; with -file, the files
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

#[derive(Args)]
pub struct Match {
    /// list the intentions with this service as source
    #[arg(long)]
    source: bool,
    /// list the intentions with this service as destination (default)
    #[arg(long)]
    destination: bool,
    /// name of the service
    name: Option<String>,
}

const PATH: &str = "/v1/connect/intentions";
const EXACT: &str = "/v1/connect/intentions/exact";
/// Maximum size of a file with an intention. A larger one is rejected.
const FILE_BYTES_MAX: u64 = 1 << 20;

impl Intentions {
    pub fn run(self) -> Outcome {
        match self {
            Intentions::Check(command) => {
                command.administer(check).map_err(|failure| match failure.text.is_empty() {
                    true => failure,
                    false => failure.unknown(),
                })
            }
            Intentions::Create(command) => command.administer(create),
            Intentions::Delete(command) => command.administer(delete),
            Intentions::Get(command) => command.administer(get),
            Intentions::List(command) => command.administer(list),
            Intentions::Match(command) => command.administer(matching),
        }
    }
}

async fn check(client: Client, Names { names }: Names) -> Outcome {
    let [source, destination] = &names[..] else {
        return Err(Failure::usage("Error: command requires exactly two arguments: src and dst"));
    };
    let request = named(Request::get(format!("{PATH}/check")), source, destination);
    let result: Value = client.read(request).await.context("Error checking the connection")?;
    warn_of_typos(&client, &[source, destination]).await;
    match result["Allowed"] == true {
        true => print("Allowed"),
        false => print("Denied").and(Err(Failure::silent(1))),
    }
}

async fn create(client: Client, arguments: Create) -> Outcome {
    if arguments.allow && arguments.deny {
        return Err(Failure::new("Only one of -allow or -deny may be specified."));
    }
    let mut bodies = match (arguments.file, &arguments.names[..]) {
        (true, []) => return Err(Failure::usage("Must specify at least one file")),
        (true, _) if arguments.allow || arguments.deny => {
            return Err(Failure::new("With -file, the key Action of each file replaces -allow and -deny."));
        }
        (true, files) => files.iter().map(|file| read_file(file)).collect::<Result<_, _>>()?,
        (false, [source, destination]) => {
            let action = if arguments.deny { "deny" } else { "allow" };
            vec![json!({"SourceName": source, "DestinationName": destination, "Action": action})]
        }
        (false, _) => return Err(Failure::usage("Must specify two arguments: source and destination")),
    };
    for body in &mut bodies {
        if !arguments.meta.is_empty() {
            body["Meta"] = json!(arguments.meta.iter().cloned().collect::<BTreeMap<_, _>>());
        }
        write(&client, body, arguments.replace).await?;
    }
    Ok(())
}

/// Reads an intention in the form of the API. Keys may have any case.
fn read_file(path: &str) -> Result<Value, Failure> {
    let (mut bytes, failed) = (Vec::new(), format!("Error reading {path}"));
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .context(&failed)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Failure::new(format!("{failed}: the file is larger than {FILE_BYTES_MAX} bytes")));
    }
    let members: BTreeMap<String, Value> = serde_json::from_slice(&bytes).context(&failed)?;
    let known = ["SourceName", "DestinationName", "Action", "Meta", "ID"];
    let spelled =
        |key: String| known.into_iter().find(|it| it.eq_ignore_ascii_case(&key)).map_or(key, String::from);
    // A file may be the saved response for another intention.
    Ok(members.into_iter().map(|(key, value)| (spelled(key), value)).filter(|(key, _)| key != "ID").collect())
}

async fn write(client: &Client, body: &Value, may_replace: bool) -> Outcome {
    let text = |key: &str| body[key].as_str().unwrap_or_default();
    let (source, destination) = (text("SourceName"), text("DestinationName"));
    let failed = format!("Error creating intention {:?}", format!("{source} => {destination}"));
    if source.is_empty() || destination.is_empty() {
        return Err(Failure::new(format!("{failed}: the source and the destination must not be empty")));
    }
    let former = client.read(named(Request::get(EXACT), source, destination)).await;
    let former: Option<Intention> = if_found(former).context(&failed)?;
    let has_meta = body["Meta"].as_object().is_some_and(|meta| !meta.is_empty());
    // Only the deprecated routes store metadata with one intention.
    let request = match &former {
        Some(former) if !may_replace => {
            return Err(Failure::new(format!(
                "{failed}: {} exists; replace it with -replace",
                summary(former)
            )));
        }
        Some(former) if has_meta && !former.id.is_empty() => Request::put(format!("{PATH}/{}", former.id)),
        _ if has_meta => Request::post(PATH),
        _ => named(Request::put(EXACT), source, destination),
    };
    client.ok(request.body(body.to_string())).await.context(&failed)?;
    let names = Vec::from_iter([source, destination].into_iter().filter(|name| *name != WILDCARD));
    warn_of_unknown(client, &names).await;
    let effect = if text("Action").is_empty() { "permissions" } else { text("Action") };
    let verb = if former.is_some() { "Updated" } else { "Created" };
    print_line(format_args!("{verb}: {source} => {destination} ({effect})"))
}

async fn delete(client: Client, Names { names }: Names) -> Outcome {
    let found = find(&client, &names).await?;
    let request = named(Request::delete(EXACT), &found.source_name, &found.destination_name);
    client.ok(request).await.context("Error deleting the intention")?;
    print("Intention deleted.")
}

async fn get(client: Client, Names { names }: Names) -> Outcome {
    let found = find(&client, &names).await?;
    let mut fields = vec![
        ("Source".to_string(), found.source_name.to_string()),
        ("Destination".into(), found.destination_name.to_string()),
        ("Action".into(), effect(&found)),
        ("ID".into(), found.id.to_string()),
        ("Description".into(), found.description.to_string()),
    ];
    fields.extend(found.meta.iter().map(|(key, value)| (format!("Meta[{key}]"), value.to_string())));
    fields.push(("Created At".into(), found.created_at.to_string()));
    let set = fields.iter().filter(|(_, value)| !value.is_empty());
    print(table(&set.map(|(key, value)| row(&[&format!("{key}:"), value])).collect::<Vec<_>>()))
}

async fn list(client: Client, (): ()) -> Outcome {
    let intentions: Vec<Intention> =
        client.read(Request::get(PATH)).await.context("Error listing intentions")?;
    if intentions.is_empty() {
        return Err(Failure::new("There are no intentions.").unknown());
    }
    let rows = intentions.iter().map(|it| {
        row(&[&it.id, &it.source_name, &effect(it), &it.destination_name, &it.precedence.to_string()])
    });
    let header = row(&["ID", "Source", "Action", "Destination", "Precedence"]);
    print(table(&[header].into_iter().chain(rows).collect::<Vec<_>>()))
}

async fn matching(client: Client, Match { source, destination, name }: Match) -> Outcome {
    let name =
        name.ok_or_else(|| Failure::usage("Error: command requires exactly one argument: src or dst"))?;
    if source && destination {
        return Err(Failure::new("Error: only one of -source or -destination may be specified"));
    }
    let by = if source { "source" } else { "destination" };
    let request = Request::get(format!("{PATH}/match")).with("by", by).with("name", name);
    let lists: BTreeMap<String, Option<Vec<Intention>>> =
        client.read(request).await.context("Error matching the connection")?;
    lists.values().flatten().flatten().try_for_each(|intention| print_line(summary(intention)))
}

/// Reads the intention with an ID, or with a source and a destination.
async fn find(client: &Client, names: &[String]) -> Result<Intention, Failure> {
    let (request, name) = match names {
        [id] if id.parse::<uuid::Uuid>().is_ok() => {
            (Request::get(format!("{PATH}/{id}")), format!("ID {id:?}"))
        }
        [source, destination] => (
            named(Request::get(EXACT), source, destination),
            format!("source {source:?} and destination {destination:?}"),
        ),
        _ => {
            let text =
                format!("Must specify a source and a destination, which may be '{WILDCARD}', or an ID");
            return Err(Failure::usage(&text));
        }
    };
    let found = if_found(client.read(request).await).context("Error reading the intention")?;
    found.ok_or_else(|| Failure::new(format!("Intention with {name} not found.")))
}

fn named(request: Request, source: &str, destination: &str) -> Request {
    request.with("source", source).with("destination", destination)
}

/// Returns the action, or the number of permissions.
fn effect(intention: &Intention) -> String {
    match intention.permissions.len() {
        0 => intention.action.as_str().into(),
        number => count(number, "permission"),
    }
}

fn summary(intention: &Intention) -> String {
    let Intention { source_name, destination_name, .. } = intention;
    format!("{source_name} => {destination_name} ({})", effect(intention))
}

fn row(cells: &[&str]) -> String {
    cells.iter().map(|cell| escape_controls(cell)).collect::<Vec<_>>().join("\t")
}
