//! `lictor services remove`: takes an instance out of DNS, and then deletes the file of `lictor services add`.

use std::{collections::BTreeSet, time::Duration};

use clap::Args;
use tokio::time::Instant;

use super::{Host, explain, file::ServiceFile, is_in_dns, other_definition, parse_name};
use crate::{
    catalog::{drain::Drain, maint::wait_for_dns, near_names},
    client::Client,
    dns::users,
    failure::{Failure, Outcome, ResultExt},
    output::{print, print_error},
};
use lictor_client::{
    Request,
    routes::{DefinedInstance, ServiceUsers},
};
use lictor_io::host;
use lictor_local::InstanceState;

#[derive(Args)]
pub struct Remove {
    /// name of the service
    #[arg(value_parser = parse_name)]
    name: String,
    /// do not ask, even if this is the last instance of a name in use
    #[arg(long)]
    yes: bool,
}

/// Time for which `lictor services remove` waits until the servers have the change. It deletes the file even after that, and fails.
const DRAIN_WAIT: Duration = Duration::from_secs(30);
/// Maximum number of names in use for which `lictor services remove` looks for another instance. Further ones are ignored.
const NAMES_MAX: usize = 100;

pub async fn remove(client: Client, Remove { name, yes }: Remove) -> Outcome {
    let host = Host::read(&client).await?;
    let file = ServiceFile::find(&host.definitions, &name)?;
    if !file.exists() || file.own_path().is_none() {
        return Err(explain_absence(&client, &host, &name).await);
    }

    // Drain the instance. One that this file does not define stays as it is.
    let is_own = |instance: &&DefinedInstance| {
        instance.id.eq_ignore_ascii_case(&name) && other_definition(instance, file.own_path()).is_none()
    };
    let instance =
        host.definitions.instances.iter().find(is_own).filter(|instance| instance.refusal.is_none());
    // This is what `explain` shows if the command is interrupted.
    let reason = format!(
        "`lictor services remove` has begun; repeat it, or run `lictor maint -disable -service={name}`"
    );
    let maintenance = |enable: bool| {
        let request = Request::put(format!("/v1/agent/service/maintenance/{name}"));
        client.ok(request.with("enable", enable.to_string()).with("reason", &reason))
    };
    let mut drained = Ok(());
    if let Some(instance) = instance {
        if !yes {
            confirm(&client, &host, &instance.id).await?;
        }
        maintenance(true).await.context("Error draining the instance")?;
        drained = wait_for_dns(&client, &host.agent, &instance.id, true, Instant::now() + DRAIN_WAIT).await;
    }

    // Delete it.
    if let Err(failure) = file.replace(&client, None).await {
        if instance.is_some_and(|instance| instance.health != InstanceState::Maintenance) {
            maintenance(false)
                .await
                .context(&format!("{}\nThe instance is still in maintenance mode", failure.text))?;
        }
        return Err(failure);
    }
    print(format_args!("Deleted {}.", file.path.display()))?;
    drained
}

/// Says where a service is defined that has no file from `add`.
async fn explain_absence(client: &Client, host: &Host, name: &str) -> Failure {
    let is_named = |instance: &&DefinedInstance| {
        instance.id.eq_ignore_ascii_case(name) || instance.service.eq_ignore_ascii_case(name)
    };
    let named = host.definitions.instances.iter().filter(is_named);
    let places = Vec::from_iter(named.filter_map(|instance| other_definition(instance, None)));
    if !places.is_empty() {
        return Failure::new(format!(
            "Error: this command removes only what `lictor services add` has written.\n{}.",
            places.join(".\n")
        ));
    }
    near_names::warn_of_typos(client, &[name]).await;
    Failure::new(format!(
        "Error: this host has no service {name}; `lictor services list` shows its services, and `lictor explain {name}` the hosts of that one"
    ))
}

/// Asks before a name in use loses its last instance.
async fn confirm(client: &Client, host: &Host, id: &str) -> Outcome {
    let explanation = explain(client, &host.dns_name(id)).await.context("Error explaining the name")?;
    let warning = match users::read(client, &explanation).await {
        Some(users) if users.total == 0 => return Ok(()),
        Some(users) => {
            let Some(objection) = find_objection(client, host, id, &users).await else { return Ok(()) };
            format!("The service is in use, and {objection}.\n\n{}\n", users::text(&users))
        }
        None => "No server says whether this service is in use.".into(),
    };
    print_error(warning);
    if !host::has_terminal() {
        return Err(Failure::new(
            "Error: nothing was changed, because there is no terminal to ask; add -yes to remove it anyway",
        ));
    }
    print_error("Type yes to remove it:");
    if !host::read_line().unwrap_or_default().trim().eq_ignore_ascii_case("yes") {
        return Err(Failure::new(
            "Error: nothing was changed, because the answer was not yes; -yes skips the question",
        ));
    }
    Ok(())
}

/// Says which name in use no other instance would answer.
async fn find_objection(client: &Client, host: &Host, id: &str, users: &ServiceUsers) -> Option<String> {
    let names = BTreeSet::from_iter(users.hosts.iter().flat_map(|user| &user.names));
    for name in names.into_iter().take(NAMES_MAX) {
        // The token may not read a prepared query.
        let Ok(explanation) = explain(client, name).await else { continue };
        let (own, others): (Vec<_>, Vec<_>) =
            explanation.instances.iter().partition(|instance| host.has(instance, id));
        let has_other = others.iter().any(|instance| is_in_dns(instance));
        if !has_other && own.iter().any(|instance| is_in_dns(instance) || others.is_empty()) {
            return Some(format!("this is the last instance of {name}"));
        }
    }
    // Only the leader knows whether the other instances are being removed at the same time.
    Drain { client, node: &host.node, instance: id }.objection().await
}
