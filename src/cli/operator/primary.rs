//! `lictor operator primary`: shows and moves the role of the primary datacenter, and confirms a loss of global data.

use std::time::Duration;

use clap::Args;
use serde::de::DeserializeOwned;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::duration_text,
    output::{OutputFormat, print, print_error, print_serialized, table},
};
use lictor_catalog::check_host_name;
use lictor_client::{
    Request,
    routes::primary::{CONFIRM_PATH, LossReport, MOVE_PATH, PATH, RoleState},
};
use lictor_cluster::federation::{Confirmed, MoveReport};
use lictor_io::host;

#[derive(Args)]
pub struct Move {
    /// take the role from a primary datacenter that is lost or has older data; its latest writes may be lost
    #[arg(long)]
    force: bool,
    /// do not ask for a confirmation
    #[arg(long)]
    yes: bool,
    /// the datacenter that becomes the primary one
    name: String,
}

#[derive(Args)]
pub struct Confirm {
    /// do not ask for a confirmation
    #[arg(long)]
    yes: bool,
}

const READING: &str = "Error reading the primary role";
const GLOBAL_DATA: &str = "global tokens, policies, roles, config entries and intentions";

pub async fn show(client: Client, output: OutputFormat) -> Outcome {
    let state: RoleState = send(&client, Request::get(PATH), READING).await?;
    if output.is_json() {
        return print_serialized(&state);
    }
    let RoleState { datacenter, primary, epoch, .. } = &state;
    let moved = match &state.moved_at {
        Some(time) if state.forced => format!("{time}, by force (epoch {epoch})"),
        Some(time) => format!("{time} (epoch {epoch})"),
        None => "never".into(),
    };
    let linked = if state.linked.is_empty() { "none".into() } else { state.linked.join(", ") };
    let mut lines = vec![
        format!("Primary\t{primary}"),
        format!("Moved\t{moved}"),
        format!("Linked\t{linked}"),
        format!("Seen from\t{datacenter}"),
    ];
    lines.extend(state.last_contact.iter().map(|time| format!("Last contact\t{time}")));
    lines.extend(state.error.iter().map(|error| format!("Error\t{error}")));
    print(table(&lines))?;

    for name in &state.waiting {
        print(format_args!(
            "\n{name} waits, because {primary} has older data. Choose which data to keep:\n  \
             that of {name}: lictor operator primary move -force {name}\n  \
             that of {primary}: lictor operator primary confirm -datacenter {name}"
        ))?;
    }
    let Some(lost) = &state.lost_writes else { return Ok(()) };
    print(format_args!(
        "\n{}\nRepeat those that you need, and then run `lictor operator primary confirm -datacenter {datacenter}`.",
        describe_loss(datacenter, lost)
    ))
}

pub async fn move_role(client: Client, flags: Move) -> Outcome {
    let name = flags.name.to_lowercase();
    check_host_name("datacenter", &name).map_err(Failure::new)?;
    let context = format!("Error moving the primary role to {name}");
    let request = || Request::put(MOVE_PATH).with("dc", &name).forced(flags.force);

    // Show what would happen, and ask.
    let plan: MoveReport = send(&client, request().with("dry-run", "1"), &context).await?;
    if plan.from == plan.to && !plan.forced {
        return print(format_args!("{name} is already the primary datacenter."));
    }
    print(describe_plan(&plan))?;
    let announced = warnings(&plan);
    announced.iter().for_each(print_error);
    if !flags.yes {
        ask_for(&name)?;
    }

    // Move the role. That may complete even if the request fails.
    let moved: MoveReport = send(&client, request(), &context).await.map_err(|failure| {
        Failure::new(format!(
            "{}\n`lictor operator primary show -datacenter {name}` says whether the role has moved. You can repeat this command.",
            failure.text
        ))
    })?;
    warnings(&moved).iter().filter(|warning| !announced.contains(warning)).for_each(print_error);
    print(format_args!(
        "{name} is now the primary datacenter (epoch {}). No host needs an edit or a restart.\nKeep a copy of admin.token outside {name}.",
        moved.epoch
    ))
}

pub async fn confirm(client: Client, flags: Confirm) -> Outcome {
    let state: RoleState = send(&client, Request::get(PATH), READING).await?;
    let RoleState { datacenter, primary, .. } = &state;
    let nothing = format!("{datacenter} has nothing to confirm.");
    if state.waiting.contains(datacenter) {
        print(format_args!(
            "{datacenter} goes back to the older {GLOBAL_DATA} of {primary}.\n\
             Revoked tokens and deleted intentions may apply again, and newer ones are deleted.\n\
             To keep the data of {datacenter} instead, run `lictor operator primary move -force {datacenter}`."
        ))?;
    } else if let Some(lost) = &state.lost_writes {
        print(format_args!("{}\nThis clears the report.", describe_loss(datacenter, lost)))?;
    } else if let Some(name) = state.waiting.first() {
        return Err(Failure::new(format!(
            "{nothing} To let {name} accept its older data, add -datacenter {name}"
        )));
    } else {
        return print(nothing);
    }
    if !flags.yes {
        ask_for(datacenter)?;
    }
    print(match send(&client, Request::put(CONFIRM_PATH), "Error confirming the loss").await? {
        Confirmed::Nothing => nothing,
        Confirmed::OlderData => format!("{datacenter} now copies the data of {primary}."),
        Confirmed::LostWrites => format!("Cleared the report of lost writes in {datacenter}."),
    })
}

/// Sends a request, and parses its response. `context` is the start of an error.
async fn send<T: DeserializeOwned>(client: &Client, request: Request, context: &str) -> Result<T, Failure> {
    client.read(request).await.context(context)
}

fn describe_plan(plan: &MoveReport) -> String {
    let MoveReport { from, to, copy_from, .. } = plan;
    if !plan.forced {
        return format!("The primary role moves from {from} to {to}. No write is lost.");
    }
    if from == to {
        return format!("{to} keeps the primary role by force. All other datacenters get its {GLOBAL_DATA}.");
    }
    let age = match plan.copy_age_secs {
        Some(secs) => format!("is {} old", duration_text(Duration::from_secs(secs))),
        None => "has an unknown age".into(),
    };
    format!(
        "{to} takes the primary role from {from} by force. It uses the copy in {copy_from}, which {age}.\n\
         Later changes of {GLOBAL_DATA} in {from} are lost."
    )
}

fn warnings(report: &MoveReport) -> Vec<String> {
    let unreachable = report.unreachable.iter();
    let unreachable =
        unreachable.map(|name| format!("{name} does not respond. It learns of the move when it returns."));
    report.warnings.iter().cloned().chain(unreachable).map(|text| format!("Warning: {text}")).collect()
}

fn describe_loss(datacenter: &str, lost: &LossReport) -> String {
    let mut lines = vec![format!("Writes that {datacenter} has lost with the primary role: {}", lost.count)];
    lines.extend(lost.first.iter().map(|write| format!("  {write}")));
    if !lost.backup.is_empty() {
        lines.push(format!("Backup: {}", lost.backup));
    }
    lines.join("\n")
}

/// Fails unless the operator types the name of the datacenter.
fn ask_for(name: &str) -> Outcome {
    print_error(format_args!("Type {name} to go on:"));
    match host::read_line().unwrap_or_default().trim() {
        typed if typed == name => Ok(()),
        typed => Err(Failure::new(format!(
            "found {typed:?}, expected {name:?}: nothing was changed; -yes skips the question"
        ))),
    }
}
