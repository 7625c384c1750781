//! `lictor import`: copies the nodes, services and checks of a Consul datacenter, so that services can move to lictor
//! one host at a time. On request, it also copies keys, tokens and other objects.

mod comparison;
mod follow;
mod mesh;
mod objects;
mod progress;
mod steps;
pub(crate) mod write;

use std::{collections::BTreeSet, time::Duration};

use clap::Args;
use tokio::time::{Instant, sleep_until};

use self::{
    comparison::comparison_table,
    follow::{Event, Follower},
    mesh::MeshWarning,
    progress::{Progress, warn},
    write::write,
};
use super::{
    child::Interrupt,
    client::{Client, TlsFlags, TokenSource},
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::{count, print, print_error},
};
use lictor_client::{ClientError, Request, if_found, routes::Overview, status::Member};
use lictor_consul::import::{
    Counts,
    plan::{Catalog, KeptCounts, MissingPolicy, compare, count_copies, remove_copies},
    restored::Restored,
};
use lictor_io::pace::wait_until;

#[derive(Args)]
pub struct Import {
    /// address of a Consul agent, such as http://consul:8500
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// also copy these objects, separated by commas: keys, acls, queries, mesh, or all
    #[arg(long, value_name = "KINDS")]
    with: Option<String>,
    /// keep copying changes until the command is stopped
    #[arg(long)]
    follow: bool,
    /// remove all copies that Consul no longer has, even if Consul may have lost its data
    #[arg(long)]
    remove_missing: bool,
    /// remove the imported nodes, services and checks; -from is not needed
    #[arg(long)]
    undo: bool,
    /// access token for Consul
    #[arg(long, value_name = "TOKEN")]
    from_token: Option<String>,
    /// file with the access token for Consul
    #[arg(long, value_name = "FILE")]
    from_token_file: Option<String>,
    /// file with the certificate authorities that sign Consul's certificate (default: those of the system)
    #[arg(long, value_name = "FILE")]
    from_ca_file: Option<String>,
    /// certificate of this command, if Consul requires one
    #[arg(long, value_name = "FILE")]
    from_client_cert: Option<String>,
    /// private key of the certificate in -from-client-cert
    #[arg(long, value_name = "FILE")]
    from_client_key: Option<String>,
}

/// Result of copying the catalog once.
struct CopiedCatalog {
    counts: [Counts; 3],
    /// Why the copy is incomplete.
    problem: Option<&'static str>,
}

/// The part of the response of `/v1/catalog/overview` that describes a restore.
const NOT_COPIED: &str = "some objects could not be copied";
/// Time between a change and the comparison, so that changes that belong together are written together.
const DELAY: Duration = Duration::from_millis(50);
/// Pause before the next attempt to reach an agent at the start.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Longest time between two comparisons while lictor has restored sessions, or copies that Consul may have lost. No followed list
/// shows that a session has ended, or that an agent has left.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

pub async fn import(target: Client, arguments: Import) -> Outcome {
    let kinds = objects::select(arguments.with.as_deref().unwrap_or_default());
    let kinds = kinds.map_err(|error| Failure::new(format!("Error! {error}")))?;
    // With -follow, each restart would replace what clients have written to lictor since.
    if !kinds.is_empty() && (arguments.follow || arguments.undo) {
        return Err(Failure::new("Error! -with copies once, so it cannot be combined with -follow or -undo"));
    }
    if arguments.undo {
        require_lictor(&target, false).await?;
        return undo(&target).await;
    }
    let Some(address) = arguments.from.filter(is_set) else {
        return Err(Failure::usage("Error! Set -from to the address of a Consul agent"));
    };
    let token = TokenSource { token: arguments.from_token, token_file: arguments.from_token_file };
    let tls = TlsFlags {
        ca_file: arguments.from_ca_file,
        client_cert: arguments.from_client_cert,
        client_key: arguments.from_client_key,
        ..TlsFlags::default()
    };
    let source = Client::other(address.clone(), token, tls).context("Error connecting to Consul")?;
    let mut interrupt = Interrupt::listen();
    let copied = async {
        require_lictor(&target, arguments.follow).await?;
        let datacenter =
            first_response("Consul", arguments.follow, async || datacenter(&source).await).await?;
        let progress = Progress::new(address, datacenter, arguments.follow);
        let mut mesh = MeshWarning::default();
        // The objects are written before the catalog is followed. Errors are reported then.
        if !kinds.is_empty()
            && let Ok(follower) = Follower::read_once(&source).await
        {
            mesh.check(&follower.catalog().unwrap_or_default(), &source, &target).await;
        }
        let (mut all, mut is_complete) = (Vec::new(), true);
        for kind in kinds {
            let copied = objects::copy(kind, &source, &target).await?;
            all.push(copied.counts);
            is_complete &= copied.is_complete;
        }
        let catalog = copy(&source, &target, progress, mesh, arguments.remove_missing).await?;
        all.extend(catalog.counts);
        print(format_args!("\n{}", comparison_table(&all)))?;
        match catalog.problem.or((!is_complete).then_some(NOT_COPIED)) {
            Some(problem) => Err(Failure::new(format!("Error! The copy is incomplete, because {problem}"))),
            None => Ok(()),
        }
    };
    tokio::select! {
        outcome = copied => outcome,
        // Each transaction is written completely or not at all, so the next start continues from there.
        () = interrupt.interrupted() => match arguments.follow {
            true => Ok(()),
            false => Err(Failure::new("Error! Interrupted; the copy is incomplete")),
        },
    }
}

/// Fails if the agent is not lictor. On a host with both, for example, the default address is usually that of Consul.
async fn require_lictor(target: &Client, follows: bool) -> Outcome {
    // Consul does not have this path. Every valid token may read it.
    let request = || Request::get("/v1/catalog/overview").with("limit", "0").with("stale", "");
    let is_lictor = async || if_found(target.ok(request()).await).map(|found| found.is_some());
    if first_response("lictor", follows, is_lictor).await? {
        return Ok(());
    }
    Err(Failure::new(format!("Error! The agent at {} is not lictor; set -http-addr", target.address())))
}

/// Returns the snapshot of Consul that lictor has restored. `own` is lictor's catalog, so the result is not older than that.
///
/// # Errors
/// Also if the leader does not know the snapshot of copies, because writing them could then end their sessions.
async fn read_restored(target: &Client, own: &Catalog<'_>) -> Result<Option<Restored>, ClientError> {
    let request = Request::get("/v1/catalog/overview").with("limit", "0").with("restored", "");
    // A stale response may come from a replica, which has no sessions.
    let restored = target.read::<Overview>(request.with("consistent", "")).await?.restored.flatten();
    match own.awaiting_node() {
        Some((node, true)) if restored.is_none() => Err(ClientError::Failed(unknown_snapshot(node))),
        _ => Ok(restored),
    }
}

fn unknown_snapshot(node: &str) -> String {
    format!(
        "the leader does not know the snapshot of Consul that has brought the node {node:?}, so restored nodes cannot follow Consul. It was restored by a version before 0.2.0"
    )
}

/// Returns the names of the agents that have left Consul, in lower case. It is empty if they cannot be read, so that their
/// copies stay.
async fn read_left(source: &Client) -> BTreeSet<String> {
    let members: Vec<Member> = source.read(Request::get("/v1/agent/members")).await.unwrap_or_default();
    let left = members.iter().filter(|member| ["leaving", "left"].contains(&member.status()));
    left.map(|member| member.name.to_lowercase()).collect()
}

/// Returns the datacenter of the Consul agent.
async fn datacenter(source: &Client) -> Result<String, ClientError> {
    let datacenters: Vec<String> = source.read(Request::get("/v1/catalog/datacenters")).await?;
    // The agent's own datacenter is the first one.
    let own = datacenters.into_iter().next();
    own.ok_or_else(|| ClientError::Failed("the agent returned no datacenter".into()))
}

/// Returns the response to the first request to an agent. If the command follows changes, failed requests are repeated.
async fn first_response<T>(
    agent: &str,
    follows: bool,
    request: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, Failure> {
    let mut is_reported = false;
    let mut report = |error: &ClientError| {
        if follows && !std::mem::replace(&mut is_reported, true) {
            print_error(format_args!("[ERR] import: cannot read from {agent}, trying again: {error}"));
        }
    };
    let time_limit = if follows { Duration::MAX } else { Duration::ZERO };
    let response =
        wait_until(time_limit, RETRY_AFTER, async || request().await.inspect_err(&mut report)).await;
    response.map_err(|error| Failure::new(format!("Error reading from {agent}: {error}")))
}

/// Copies the catalog of `source`: once, or until the command is stopped.
async fn copy(
    source: &Client,
    target: &Client,
    mut progress: Progress,
    mut mesh: MeshWarning,
    remove_missing: bool,
) -> Result<CopiedCatalog, Failure> {
    let (mut from, mut to) = (Follower::new(source, true), Follower::new(target, false));
    // Whether Consul has lost its state and does not have everything again yet.
    let mut was_reset = false;
    let mut is_snapshot_reported = false;
    let mut due: Option<Instant> = None;
    // When to compare again if nothing changes.
    let mut idle_due: Option<Instant> = None;
    loop {
        tokio::select! {
            event = from.next() => {
                was_reset |= event.is_reset;
                progress.report_event("Consul", &event)?;
                due = due.or(Some(Instant::now() + DELAY));
            }
            event = to.next() => {
                // Services of lictor that cannot be read do not concern the copy.
                progress.report_event("lictor", &Event { problem: None, ..event })?;
                due = due.or(Some(Instant::now() + DELAY));
            }
            () = sleep_until(due.or(idle_due).unwrap_or_else(Instant::now)), if due.or(idle_due).is_some() => {
                (due, idle_due) = (None, None);
                let (Some(mut consul), Some(mut own)) = (from.catalog(), to.catalog()) else { continue };
                mesh.check(&consul, source, target).await;
                match read_restored(target, &own).await {
                    Ok(None) => {
                        if let Some((node, _)) = own.awaiting_node().filter(|_| !is_snapshot_reported) {
                            warn(unknown_snapshot(node));
                            is_snapshot_reported = true;
                        }
                    }
                    Ok(Some(restored)) => {
                        own.follow_restored(&restored, &progress.datacenter);
                        idle_due = restored.sessions.first().map(|_| Instant::now() + IDLE_INTERVAL);
                    }
                    Err(error) => {
                        due = Some(Instant::now() + progress.failed(&error)?);
                        continue;
                    }
                }
                let missing = match (remove_missing, was_reset || from.is_filtered()) {
                    (true, _) => MissingPolicy::Remove,
                    (false, true) => MissingPolicy::Keep,
                    (false, false) => MissingPolicy::RemoveFew,
                };
                let mut plan = compare(&consul, &own, &progress.datacenter, missing);
                if missing == MissingPolicy::RemoveFew && plan.kept != KeptCounts::default() {
                    consul.left_nodes = read_left(source).await;
                    plan = compare(&consul, &own, &progress.datacenter, missing);
                    idle_due = Some(Instant::now() + IDLE_INTERVAL);
                }
                was_reset &= plan.kept != KeptCounts::default();
                let written = write(target, &plan.changes).await;
                to.refresh(plan.changes.iter().flat_map(|change| &change.services));
                let next = progress.written(&plan, written)?;
                if next.is_none() && !progress.follows {
                    // Its blocking queries would use up the connections that lictor accepts from one address.
                    drop(to);
                    return compare_again(&consul, target, &progress).await;
                }
                due = next.map(|pause| Instant::now() + pause);
            }
        }
    }
}

/// Compares Consul's catalog with that of lictor after the copy.
async fn compare_again(
    consul: &Catalog<'_>,
    target: &Client,
    progress: &Progress,
) -> Result<CopiedCatalog, Failure> {
    let own = Follower::read_once(target).await.context("Error reading from lictor")?;
    let mut own = own.catalog().unwrap_or_default();
    if let Some(restored) = read_restored(target, &own).await.context("Error reading from lictor")? {
        own.follow_restored(&restored, &progress.datacenter);
    }
    let counts = count_copies(consul, &own, &progress.datacenter);
    let problem = match consul.unread_services.is_empty() {
        true => (consul.invalid_instances > 0 || !progress.rejected.is_empty()).then_some(NOT_COPIED),
        false => Some("services could not be read"),
    };
    Ok(CopiedCatalog { counts, problem })
}

/// Removes all copies, whatever datacenter they are from.
async fn undo(target: &Client) -> Outcome {
    let mut removed = BTreeSet::new();
    loop {
        let all = Follower::read_once(target).await.context("Error reading the catalog")?;
        if all.is_filtered() {
            return Err(Failure::new("Error! The access token must permit reading all nodes and services"));
        }
        let mut catalog = all.catalog().unwrap_or_default();
        let restored =
            read_restored(target, &catalog).await.context("Error reading the catalog")?.unwrap_or_default();
        let spared = catalog.spare_sessions(&restored);
        let changes = remove_copies(&catalog);
        let written = write(target, &changes).await.context("Error removing nodes")?;
        if let Some((node, error)) = written.rejected.first_key_value() {
            return Err(Failure::new(format!("Error removing {node}: {error}")));
        }
        let is_partial = changes.iter().any(|change| change.is_partial);
        // Agents of lictor have taken over the outdated nodes in the meantime.
        let nodes = changes.into_iter().map(|change| change.node);
        let has_session = |node: &String| restored.sessions.iter().any(|session| session.node == *node);
        removed.extend(nodes.filter(|node| !written.outdated.contains(node) && !has_session(node)));
        if !is_partial {
            if spared > 0 {
                warn(format_args!(
                    "kept {} with restored sessions, and took their instances out of DNS. To release their locks, deregister these nodes",
                    count(spared, "node")
                ));
            }
            return print(format_args!("Removed {}", count(removed.len(), "imported node")));
        }
    }
}
