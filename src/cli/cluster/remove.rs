//! `lictor remove`: ends the token and the certificate of a host, and takes it out of the datacenter. It also removes
//! whole datacenters.

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;

use super::{
    invite::datacenters,
    secrets::{self, Secrets},
};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::{count, print, print_error, report, value_text},
};
use lictor_admission::{decide::remove::Removal, server::Overview};
use lictor_catalog::check_host_name;
use lictor_client::{
    ClientError, Request,
    removal::{Attempt, PATH, Removed, StepError},
    routes::Invitation,
    status::Source,
};
use lictor_io::{
    host,
    pace::{MODERATE, wait_until},
};
use lictor_rpc::ErrorKind;

#[derive(Args)]
pub struct Remove {
    /// name of the node
    node: Option<String>,
    /// datacenter of the node (default: that of the agent)
    #[arg(long, value_name = "NAME")]
    datacenter: Option<String>,
    /// remove all hosts of that datacenter, also while they run
    #[arg(long)]
    all: bool,
    /// do not ask before -all
    #[arg(long)]
    yes: bool,
    /// remove a running server even if its datacenter then has no quorum
    #[arg(long)]
    force: bool,
}

const GOSSIP: &str = "The host still knows the gossip key, so it can read gossip and appear as a member. To change the key, stop its agent, and run this with a management token:";
const DATACENTER_GOSSIP: &str = "These hosts still know the gossip key. To change it, wait until `lictor members -wan` on a server has their servers as left, and run this:";
const CHANGE_KEY: &str = "  export CONSUL_HTTP_TOKEN_FILE=/etc/lictor.d/keys/admin.token
  key=$(lictor keygen); lictor keyring -install $key; lictor keyring -use $key
  lictor keyring -list; lictor keyring -remove OLD_KEY";
const SERVER: &str = "A server knows all secrets: its data directory has all tokens and the keys of the authorities. Erase it, and its backups.
If a stranger may have read them, run `sudo lictor rotate`.";

/// Time for which a removal is repeated, for example during an election.
const RETRY_TIME: Duration = Duration::from_secs(20);
/// Longest wait for a change of the gossip key. It goes on without the command.
const KEY_WAIT: Duration = Duration::from_secs(25);
/// Time limit for the response of another datacenter.
const DATACENTER_WAIT: Duration = Duration::from_secs(5);

pub async fn remove(client: Client, flags: Remove) -> Outcome {
    match (flags.node, flags.all, flags.datacenter) {
        (Some(node), false, datacenter) => remove_host(&client, &node, datacenter, flags.force).await,
        (None, true, Some(datacenter)) => {
            remove_datacenter(&client, &datacenter.to_lowercase(), flags.yes).await
        }
        _ => Err(Failure::new("expected either the name of a node, or -all with -datacenter")),
    }
}

async fn remove_host(client: &Client, node: &str, datacenter: Option<String>, is_forced: bool) -> Outcome {
    check_host_name("node", node).map_err(Failure::new)?;
    let known = datacenters(client).await?;
    let own = known.first().cloned().unwrap_or_default();
    let agent = client.agent_info().await.unwrap_or_default();
    let own_node = value_text(&agent["Config"]["NodeName"]);
    let removal = &Removal::new(node, datacenter.as_deref(), &own_node, &own)
        .map_err(|error| Failure::new(error.to_string()))?;
    let datacenter = &removal.datacenter;

    let mut attempt = Attempt { routes: client, removal, is_forced, is_repeated: false };
    let send = async || match ask_leader(&attempt).await {
        Err(error) if error.0.is_server_error() => {
            attempt.is_repeated = true;
            Err(error)
        }
        result => Ok(result),
    };
    let removed = wait_until(RETRY_TIME, MODERATE, send).await.flatten();
    let removed =
        removed.map_err(|StepError(_, text)| Failure::new(format!("Error removing the host: {text}")))?;

    let was_invited = removed.was_invited;
    report(match was_invited {
        true => format!("The token and the certificate of {node} have ended."),
        false => {
            format!("{node} has no token from an invitation. If it has another token, delete that yourself.")
        }
    });
    if removed.ends_quorum {
        return print(format_args!(
            "{datacenter} has no quorum without {node}, which therefore stays in Raft. Start its other servers or see `lictor operator raft recover`.\n{SERVER}"
        ));
    }
    match removed.node_error {
        None => report(format!("Removed {node} with its services from {datacenter}.")),
        Some(error) if !removed.needs_deregistration => {
            report(format!("{datacenter} may still have the node in its catalog: {error}"))
        }
        Some(error) => return Err(Failure::new(format!("Error removing the node: {error}"))),
    }
    let affected = if was_invited { &known[..] } else { &[] };
    let (warnings, lost_primary) =
        tokio::join!(datacenter_warnings(client, affected), unreachable_primary(client, datacenter));
    match lost_primary.as_ref().filter(|_| was_invited) {
        Some(primary) => print_error(format_args!(
            "Warning: the primary datacenter {primary} does not respond. Other datacenters accept {node} until {datacenter} reaches it, or until you move the primary role."
        )),
        None => warnings.into_iter().for_each(print_error),
    }
    if removed.was_server {
        warn_of_invitations(client).await;
        report(SERVER);
    }
    if !removed.knows_gossip_key {
        return Ok(());
    }
    match lost_primary {
        Some(_) if was_invited => follow_local_key_change(client, datacenter).await?,
        // Other members refuse an agent without an invitation.
        Some(_) => {}
        None => follow_key_change(client, was_invited, GOSSIP).await?,
    }
    // An agent that still runs has refuted its leave. Without the new key, it would now count as failed.
    if was_invited && matches!(attempt.find_node().await, Ok(false)) {
        attempt.prune_member().await;
    }
    Ok(())
}

/// Lets the leader remove the host. Without a leader that can, this command takes the same steps.
async fn ask_leader(attempt: &Attempt<'_, Client>) -> Result<Removed, StepError> {
    let Attempt { routes: client, removal, is_forced, is_repeated } = *attempt;
    let request = Request::put(format!("{PATH}{}/{}", removal.datacenter, removal.node)).forced(is_forced);
    let failed = |error| StepError(Client::status(&error), error.to_string());
    let response =
        client.send(request.with_any("repeated", is_repeated.then_some("1"))).await.map_err(failed)?;
    let has_no_leader = response.error_kind.as_deref() == Some(ErrorKind::NoLeader.as_str());
    match response.code {
        200 => response.read().map_err(failed),
        400 => Err(StepError(hyper::StatusCode::BAD_REQUEST, response.text())),
        code if matches!(code, 403 | 404) || has_no_leader => attempt.run().await,
        code => Err(failed(client.refusal(code, response.text()))),
    }
}

/// Returns the name of the primary datacenter if it does not respond, and `datacenter` changes its gossip key without it.
async fn unreachable_primary(client: &Client, datacenter: &str) -> Option<String> {
    let primary = Secrets::find(client).await.ok()?.primary;
    if primary.is_empty() || primary == datacenter {
        return None;
    }
    let response = client.send(Secrets::request(&primary).deadline(DATACENTER_WAIT)).await;
    if response.is_ok_and(|response| response.code < 500) {
        return None;
    }
    let overview: Overview = client.read(Secrets::request(datacenter)).await.ok()?;
    overview.managed.then_some(primary)
}

/// Waits until a datacenter that is cut off from the primary one has replaced the key of its own gossip pool.
async fn follow_local_key_change(client: &Client, datacenter: &str) -> Outcome {
    let has_changed = async || {
        let overview = client.read::<Overview>(Secrets::request(datacenter)).await;
        let overview = overview.map_err(|error| format!("the servers: {error}"))?;
        let awaited = Vec::from_iter(overview.awaited_hosts.iter().map(ToString::to_string));
        if overview.key_change_due || !awaited.is_empty() { Err(secrets::list(&awaited)) } else { Ok(()) }
    };
    report(match wait_until(KEY_WAIT, MODERATE, has_changed).await {
        Ok(()) => format!(
            "The gossip key of {datacenter} has changed. A host that is off gets the new one when it returns."
        ),
        Err(awaited) => format!(
            "The gossip key of {datacenter} has not changed yet. That goes on by itself, and waits for {awaited}."
        ),
    });
    print(
        "The keys of other datacenters, and the key between datacenters, change only when the primary datacenter learns of the removal.",
    )
}

/// Waits until the servers have replaced the gossip key. If they do not do that, it prints `advice` and the commands for it.
async fn follow_key_change(client: &Client, was_invited: bool, advice: &str) -> Outcome {
    let by_hand = || print(format_args!("{advice}\n{CHANGE_KEY}"));
    let Ok(secrets) = Secrets::find(client).await else { return by_hand() };
    let conclude = async || match secrets.read(client).await {
        Err(ClientError::Status(400..500, _)) | Ok(Overview { invited: false, .. }) => Ok(by_hand()),
        Ok(overview) if !overview.old_hosts.is_empty() => Ok(print(format_args!(
            "The gossip key is unchanged, so it can still be used to pose as any host. The servers change it once all hosts can fetch the new one from them.\nThis waits for {}. Upgrade and start them, or remove them.",
            secrets::list(&overview.obstacles())
        ))),
        // Other members refuse an agent without an invitation.
        Ok(Overview { managed: true, .. }) if !was_invited => Ok(Ok(())),
        Ok(Overview { managed: true, key_change_waits: true, .. }) => {
            Ok(print("The gossip key changes within a day, as for all ephemeral hosts."))
        }
        Ok(Overview {
            managed: true,
            key_change_due: false,
            awaited_hosts,
            awaited_datacenters,
            silent_datacenters,
            ..
        }) if awaited_hosts.is_empty() && awaited_datacenters.is_empty() => {
            // The primary datacenter may not have received a removal that this one has written.
            if !secrets.primary.is_empty()
                && client.read::<Overview>(Secrets::request("")).await.is_ok_and(|own| own.key_change_due)
            {
                return Err(());
            }
            for name in silent_datacenters {
                report(format!(
                    "{name} does not respond, and keeps its gossip key until it returns. If it runs, remove its hosts there, too."
                ));
            }
            Ok(print("The gossip key has changed. A host that is off gets the new one when it returns."))
        }
        _ => Err(()),
    };
    if let Ok(printed) = wait_until(KEY_WAIT, MODERATE, conclude).await {
        return printed;
    }
    let awaited = secrets::awaited(client, &secrets).await;
    print(format!("The gossip key has not changed yet. That goes on by itself, and waits for {awaited}."))
}

async fn remove_datacenter(client: &Client, name: &str, is_confirmed: bool) -> Outcome {
    check_host_name("datacenter", name).map_err(Failure::new)?;
    let mut known = datacenters(client).await?;
    if known.first().is_some_and(|own| own == name) {
        return Err(Failure::new(format!(
            "{name} cannot remove itself; run this on a host of another datacenter"
        )));
    }
    if !is_confirmed {
        print_error(format_args!(
            "All hosts of {name} lose their tokens and certificates, and the servers no longer answer for its names.\nType {name} to go on:"
        ));
        let typed = host::read_line().unwrap_or_default();
        if typed.trim() != name {
            let text = format!(
                "found {:?}, expected {name:?}: nothing was changed; -yes skips the question",
                typed.trim()
            );
            return Err(Failure::new(text));
        }
    }
    let request = Request::delete(format!("/v1/acl/host/{name}/*"));
    let hosts: usize = client.read(request).await.context("Error removing the datacenter")?;
    if hosts == 0 {
        return Err(Failure::new(format!(
            "{name} has no invited hosts: it was removed already, or `lictor catalog datacenters` shows another name"
        )));
    }
    report(format!(
        "Removed {name} with {}. Run `sudo lictor reset -local -force` on each.",
        count(hosts, "host")
    ));
    known.retain(|other| other != name);
    datacenter_warnings(client, &known).await.into_iter().for_each(print_error);
    report(SERVER);
    follow_key_change(client, true, DATACENTER_GOSSIP).await
}

/// Names the open invitations whose servers have all been removed.
async fn warn_of_invitations(client: &Client) {
    let open: Vec<Invitation> = client.read(Request::get("/v1/acl/invitations")).await.unwrap_or_default();
    for invitation in open.iter().filter(|invitation| invitation.servers_removed) {
        print_error(format_args!(
            "Warning: all servers in the invitation {} are removed. Replace it, unless it has -dns-name.",
            invitation.id
        ));
    }
}

/// Returns a warning for each datacenter in which the token of a removed host may still work.
async fn datacenter_warnings(client: &Client, names: &[String]) -> Vec<String> {
    let warning = async |name: &String| {
        let request = Request::get("/v1/acl/invitations").with("dc", name).deadline(DATACENTER_WAIT);
        match client.send(request).await.map(|response| response.code) {
            Ok(..500) => None,
            _ => Some(format!(
                "Warning: {name} does not respond. Removed tokens work there until it reaches the primary datacenter."
            )),
        }
    };
    join_all(names.iter().map(warning)).await.into_iter().flatten().collect()
}
