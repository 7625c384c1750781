//! `lictor members`, `join`, `leave` and `force-leave`: list and change the members of the cluster.

use clap::Args;
use regex::Regex;
use serde_json::Value;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::{OutputFormat, print, print_error, print_json, table},
};
use lictor_admission::InvitationLine;
use lictor_client::{Request, status::Member};

#[derive(Args)]
pub struct Members {
    /// also print all tags
    #[arg(long)]
    detailed: bool,
    /// filter expression for members
    #[arg(long)]
    filter: Option<String>,
    /// network segment; not supported yet; ignored
    #[arg(long)]
    segment: Option<String>,
    /// only members whose status matches this regular expression
    #[arg(long, value_name = "REGEX")]
    status: Option<String>,
    /// list the servers of all datacenters
    #[arg(long)]
    wan: bool,
    #[command(flatten)]
    output: OutputFormat,
}

#[derive(Args)]
pub struct Join {
    /// join the servers of other datacenters
    #[arg(long)]
    wan: bool,
    /// address of an agent, such as 10.0.0.1 or 10.0.0.1:8301
    #[arg(value_name = "ADDRESS")]
    addresses: Vec<String>,
}

#[derive(Args)]
pub struct ForceLeave {
    /// also remove it from the list of members
    #[arg(long)]
    prune: bool,
    /// the member is a server of another datacenter
    #[arg(long)]
    wan: bool,
    /// name of the member
    node: Option<String>,
}

/// Returns the last columns of the table without `-detailed`.
fn columns(member: &Member) -> String {
    let or = |text: &'static str, tag: &'static str| match member.tag(tag) {
        "" => text,
        _ => member.tag(tag),
    };
    let build = member.tag("build").split(':').next().unwrap_or_default();
    let (kind, segment) = match member.is_server() {
        true => ("server", "<all>"),
        false => ("client", or("<default>", "segment")),
    };
    format!(
        "{kind}\t{build}\t{}\t{}\t{}\t{segment}",
        member.tag("vsn"),
        member.tag("dc"),
        or("default", "ap")
    )
}

/// Why an agent responds with `null` instead of its members.
const NO_WAN_POOL: &str =
    "A client agent is not in the gossip pool between datacenters. Run this on a server.";

pub async fn members(client: Client, arguments: Members) -> Outcome {
    let status = Regex::new(&lictor_catalog::pattern::translate(arguments.status.as_deref().unwrap_or("")))
        .context("Failed to compile status regexp")?;
    // The token of a host may read only the nodes of its datacenter.
    let client = if arguments.wan { client.for_administrator() } else { client };
    let segment = arguments.segment.filter(is_set).unwrap_or_else(|| "_all".into());
    let request = Request::get("/v1/agent/members")
        .with("segment", segment)
        .with_any("wan", arguments.wan.then_some("1"))
        .with_any("filter", arguments.filter);
    let response = client.ok(request).await.context("Error retrieving members")?;
    let members: Option<Vec<Value>> = response.read().context("Error retrieving members")?;
    let mut members = members.ok_or_else(|| Failure::new(NO_WAN_POOL).unknown())?;
    members.retain(|member| status.is_match(Member::status_name(member["Status"].as_u64())));
    if members.is_empty() {
        return Err(Failure::silent(2));
    }
    let members = Value::from(members);
    if arguments.output.is_json() {
        return print_json(members.to_string().as_bytes());
    }
    let mut members: Vec<Member> = serde_json::from_value(members).context("Error retrieving members")?;
    members.sort_by(|a, b| (!a.is_server(), &a.name).cmp(&(!b.is_server(), &b.name)));
    let titles = if arguments.detailed { "Tags" } else { "Type\tBuild\tProtocol\tDC\tPartition\tSegment" };
    let mut lines = vec![format!("Node\tAddress\tStatus\t{titles}")];
    lines.extend(members.iter().map(|member| {
        let Member { name, port, tags, .. } = member;
        let tags = tags.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",");
        let columns = if arguments.detailed { tags } else { columns(member) };
        format!("{name}\t{}\t{}\t{columns}", member.address(&port.to_string()), member.status())
    }));
    print(table(&lines))
}

pub async fn join(client: Client, Join { wan, addresses }: Join) -> Outcome {
    let client = if wan { client.for_administrator() } else { client };
    if addresses.is_empty() {
        return Err(Failure::usage("At least one address to join must be specified."));
    }
    if addresses.concat().parse::<InvitationLine>().is_ok() {
        return Err(Failure::new(
            "Found an invitation; expected the address of an agent. To join with it, run `sudo lictor init -`, and paste it.",
        ));
    }
    let mut joined = 0;
    for address in &addresses {
        let request = Request::put(format!("/v1/agent/join/{address}"));
        match client.ok(request.with_any("wan", wan.then_some("1"))).await {
            Ok(_) => joined += 1,
            Err(error) => print_error(format_args!("Error joining address '{address}': {error}")),
        }
    }
    if joined == 0 {
        return Err(Failure::new("Failed to join any nodes."));
    }
    print(format_args!("Successfully joined cluster by contacting {joined} nodes."))
}

pub async fn leave(client: Client, (): ()) -> Outcome {
    client.ok(Request::put("/v1/agent/leave")).await.context("Error leaving")?;
    print("Graceful leave complete")
}

pub async fn force_leave(client: Client, ForceLeave { prune, wan, node }: ForceLeave) -> Outcome {
    let missing = || Failure::usage("A single node name must be specified to force leave.");
    let node = node.ok_or_else(missing)?;
    let request = Request::put(format!("/v1/agent/force-leave/{node}"))
        .with_any("prune", prune.then_some("1"))
        .with_any("wan", wan.then_some("1"));
    client.ok(request).await.context("Error force leaving")?;
    // The token may lack the right to see the member.
    client.omit_hidden_warning();
    let members = Request::get("/v1/agent/members").with_any("wan", wan.then_some("1"));
    let members: Vec<Member> = client.read(members).await.unwrap_or_default();
    if members.iter().any(|member| member.name.eq_ignore_ascii_case(&node) && member.status() == "alive") {
        let list = if wan { "lictor members -wan" } else { "lictor members" };
        print_error(format_args!(
            "{node} still counts as alive. It leaves once gossip has noticed its failure; see `{list}`."
        ));
    }
    Ok(())
}
