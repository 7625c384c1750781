//! `lictor import`: copies the nodes, services and checks of a Consul datacenter, so that services can move to lictor
//! one host at a time.

mod follow;
mod plan;
mod progress;
mod rows;
#[cfg(test)]
mod tests;
mod write;

use std::{collections::BTreeSet, time::Duration};

use clap::Args;
use tokio::time::{Instant, sleep, sleep_until};

use self::{
    follow::Follower,
    plan::{KeptCounts, MissingPolicy, compare, remove_copies},
    progress::Progress,
    write::write,
};
use super::{
    child::Interrupt,
    client::{Client, ClientError, Request, TlsFlags, TokenSource},
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::{count, print, print_error},
};

#[derive(Args)]
pub struct Import {
    /// address of a Consul agent, such as http://consul:8500
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// keep copying changes until the command is stopped
    #[arg(long)]
    follow: bool,
    /// remove all copies that Consul no longer has, even if Consul may have lost its data
    #[arg(long)]
    remove_missing: bool,
    /// remove everything that was imported; -from is not needed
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

/// Time between a change and the comparison, so that changes that belong together are written together.
const DELAY: Duration = Duration::from_millis(50);
/// Pause before the next attempt to reach an agent at the start.
const RETRY_AFTER: Duration = Duration::from_secs(5);

pub async fn import(target: Client, arguments: Import) -> Outcome {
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
        copy(&source, &target, progress, arguments.remove_missing).await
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
    let is_lictor = async || match target.ok(request()).await {
        Err(ClientError::Status(404, _)) => Ok(false),
        response => response.map(|_| true),
    };
    if first_response("lictor", follows, is_lictor).await? {
        return Ok(());
    }
    Err(Failure::new(format!("Error! The agent at {} is not lictor; set -http-addr", target.address())))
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
    loop {
        let error = match request().await {
            Ok(response) => return Ok(response),
            Err(error) if !follows => {
                return Err(Failure::new(format!("Error reading from {agent}: {error}")));
            }
            Err(error) => error,
        };
        if !is_reported {
            print_error(format_args!("[ERR] import: cannot read from {agent}, trying again: {error}"));
            is_reported = true;
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Copies the catalog of `source`: once, or until the command is stopped.
async fn copy(source: &Client, target: &Client, mut progress: Progress, remove_missing: bool) -> Outcome {
    let (mut from, mut to) = (Follower::new(source, true), Follower::new(target, false));
    // Whether Consul has lost its state and does not have everything again yet.
    let mut was_reset = false;
    let mut due: Option<Instant> = None;
    loop {
        tokio::select! {
            event = from.next() => {
                was_reset |= event.is_reset;
                progress.report_event("Consul", &event)?;
                due = due.or(Some(Instant::now() + DELAY));
            }
            event = to.next() => {
                progress.report_event("lictor", &event)?;
                due = due.or(Some(Instant::now() + DELAY));
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                due = None;
                let (Some(consul), Some(own)) = (from.catalog(), to.catalog()) else { continue };
                let missing = match (remove_missing, was_reset || from.is_filtered()) {
                    (true, _) => MissingPolicy::Remove,
                    (false, true) => MissingPolicy::Keep,
                    (false, false) => MissingPolicy::RemoveFew,
                };
                let plan = compare(&consul, &own, &progress.datacenter, missing);
                let is_complete = consul.unread_services.is_empty();
                was_reset &= plan.kept != KeptCounts::default();
                let written = write(target, &plan.changes).await;
                to.refresh(plan.changes.iter().flat_map(|change| &change.services));
                let next = progress.written(&plan, written)?;
                if next.is_none() && !progress.follows {
                    let error = "Error! The copy is incomplete, because services could not be read";
                    return if is_complete { Ok(()) } else { Err(Failure::new(error)) };
                }
                due = next.map(|pause| Instant::now() + pause);
            }
        }
    }
}

/// Removes all copies, whatever datacenter they are from.
async fn undo(target: &Client) -> Outcome {
    let mut removed = BTreeSet::new();
    loop {
        let mut all = Follower::new(target, false);
        while all.catalog().is_none() {
            if let Some(Err(error)) = all.next().await.connection {
                return Err(Failure::new(format!("Error reading the catalog: {error}")));
            }
        }
        if all.is_filtered() {
            return Err(Failure::new("Error! The access token must permit reading all nodes and services"));
        }
        let changes = all.catalog().map(|catalog| remove_copies(&catalog)).unwrap_or_default();
        let written = write(target, &changes).await.context("Error removing nodes")?;
        if let Some((node, error)) = written.rejected.first() {
            return Err(Failure::new(format!("Error removing {node}: {error}")));
        }
        let is_partial = changes.iter().any(|change| change.is_partial);
        // Agents of lictor have taken over the outdated nodes in the meantime.
        let nodes = changes.into_iter().map(|change| change.node);
        removed.extend(nodes.filter(|node| !written.outdated.contains(node)));
        if !is_partial {
            return print(format_args!("Removed {}", count(removed.len(), "imported node")));
        }
    }
}
