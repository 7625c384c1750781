//! `lictor rotate`: replaces all secrets of a datacenter from `lictor init`. The command approves the hosts and provides the new
//! management token. The servers do the rest, so it can be interrupted and run again.

use std::{collections::BTreeMap, path::Path, time::Duration};

use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    hosts,
    invite::datacenters,
    secrets::{Secrets, awaited},
};
use crate::{
    client::Client,
    failure::{Failure, Outcome},
    host_setup::init::{
        layout::{ADMIN_TOKEN, AUTHORITY, Layout},
        permissions::set_mode,
    },
    output::{print, print_error, report, table},
};
use lictor_admission::server::Overview;
use lictor_catalog::RotationStep;
use lictor_client::{ClientError, Request};
use lictor_io::{
    atomic_file, host,
    pace::{MODERATE, wait_until},
    random,
};

#[derive(Args)]
pub struct Rotate {
    /// accessor IDs of tokens and names of auth methods that must not end, separated by commas
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    keep: Vec<String>,
    /// do not ask for a confirmation
    #[arg(long)]
    yes: bool,
}

/// The new management token, until the command has ended.
const NEXT_TOKEN: &str = "keys/admin.token.new";
/// The number of the rotation for which that token was made.
const NEXT_NUMBER: &str = "keys/rotation";

/// Time after which the command says what a step waits for. It repeats that at the same interval if it has changed.
const QUIET_TIME: Duration = Duration::from_secs(20);

/// Time for one step, after which the command ends.
const STEP_TIME_MAX: Duration = Duration::from_secs(10 * 60);

/// Time for the backup. The leader checks every 10 s whether one is due.
const BACKUP_WAIT: Duration = Duration::from_secs(60);

pub async fn rotate(mut client: Client, flags: Rotate) -> Outcome {
    let (layout, _) = Layout::find().ok_or_else(|| {
        Failure::new(
            "run this with sudo on a host from `lictor init`, because the new admin.token is stored there",
        )
    })?;
    // The servers may have ended the token of the user already. Every token may ask for the primary datacenter.
    let own = client.replace_token("anonymous");
    let secrets = Secrets::find(&client).await?;
    client.replace_token(&own);
    let resumed = resume(&mut client, &secrets, &layout).await?;
    let overview = secrets
        .read(&client)
        .await
        .map_err(|error| Failure::new(format!("Error reading the secrets: {error}")))?;
    check(&overview)?;
    if resumed && overview.step == RotationStep::Done {
        report(format!(
            "Concluding the interrupted rotation {}. For a new one, run this command again.",
            overview.rotation
        ));
    } else if matches!(overview.step, RotationStep::Done | RotationStep::Pin) {
        let rotation = overview.rotation + u64::from(overview.step == RotationStep::Done);
        confirm(&client, &flags).await?;
        // Only a request for the running rotation may still arrive. Any other token may have leaked since.
        if overview.step == RotationStep::Done || layout.token(NEXT_NUMBER) != Some(rotation.to_string()) {
            atomic_file::remove(&layout.file(NEXT_TOKEN)).map_err(Failure::new)?;
            write_file(&layout.file(NEXT_NUMBER), &format!("{rotation}\n"), 0o600)?;
        }
        lock_out(
            &mut client,
            &secrets,
            &layout,
            json!({"Rotation": rotation, "Index": overview.index, "Keep": flags.keep}),
        )
        .await?;
    } else {
        report(format!("Rotation {} is running.", overview.rotation));
    }
    let overview = follow(&client, &secrets).await?;
    write_file(&layout.file(AUTHORITY), &overview.authority, 0o644)?;
    if overview.has_services_root {
        report(
            "The root of `lictor cert` is new, and hosts drop the old one from their trust stores. A program that has read the old root trusts its leaked key until you restart it. Replace your copies from `lictor cert root`, too.",
        );
    }
    conclude(&client, &secrets, &layout).await?;
    [NEXT_TOKEN, NEXT_NUMBER]
        .iter()
        .try_for_each(|name| atomic_file::remove(&layout.file(name)))
        .map_err(Failure::new)
}

/// Uses the token of an interrupted run, if the servers have got it. Returns whether they have.
async fn resume(client: &mut Client, secrets: &Secrets, layout: &Layout) -> Result<bool, Failure> {
    let Some(next) = layout.token(NEXT_TOKEN) else { return Ok(false) };
    match is_valid(client, secrets, &next).await {
        Ok(true) => adopt_token(client, layout, &next).map(|()| true),
        Ok(false) => Ok(false),
        Err(error) => {
            Err(Failure::new(format!("Error checking {NEXT_TOKEN} of an interrupted rotation: {error}")))
        }
    }
}

/// Returns whether the primary datacenter accepts a token.
async fn is_valid(client: &mut Client, secrets: &Secrets, token: &str) -> Result<bool, ClientError> {
    let former = client.replace_token(token);
    let request = Request::get("/v1/acl/token/self").with("dc", secrets.primary.as_str());
    let result = client.ok(request.expect_refusal()).await;
    client.replace_token(&former);
    match result {
        Err(ClientError::Status(403, _)) => Ok(false),
        other => other.map(|_| true),
    }
}

fn adopt_token(client: &mut Client, layout: &Layout, token: &str) -> Outcome {
    write_file(&layout.file(ADMIN_TOKEN), &format!("{token}\n"), 0o600)?;
    client.replace_token(token);
    Ok(())
}

fn write_file(path: &Path, text: &str, mode: u32) -> Outcome {
    atomic_file::write(path, text.as_bytes()).and_then(|()| set_mode(path, mode)).map_err(Failure::new)
}

fn check(overview: &Overview) -> Outcome {
    match (overview.invited, overview.managed) {
        (false, _) => Err(Failure::new(
            "these servers were secured by hand; a rotation needs servers from `lictor init`",
        )),
        (true, false) => Err(Failure::new(format!(
            "nothing was changed, because not all hosts can fetch new secrets yet. This waits for {}.\nEach host needs a key and an invitation; `lictor remove` removes one that is gone.",
            Some(overview.obstacles().join(", "))
                .filter(|names| !names.is_empty())
                .unwrap_or_else(|| "a moment".into())
        ))),
        (true, true) => Ok(()),
    }
}

/// Returns the tokens and auth methods of each datacenter.
async fn read_tokens(client: &Client) -> Result<BTreeMap<String, Overview>, Failure> {
    let mut all = BTreeMap::new();
    for name in datacenters(client).await? {
        let overview = client.read(Secrets::request(&name).with("tokens", "1")).await;
        let overview =
            overview.map_err(|error| Failure::new(format!("Error listing the tokens of {name}: {error}")))?;
        all.insert(name, overview);
    }
    Ok(all)
}

/// Lists all hosts and what ends, and asks.
async fn confirm(client: &Client, flags: &Rotate) -> Outcome {
    let all = read_tokens(client).await?;
    let mut entries = Vec::new();
    for (datacenter, overview) in &all {
        let tokens = overview.tokens.iter().filter(|token| token.ends);
        entries.extend(
            tokens.map(|it| ("token", it.accessor.to_string(), datacenter, format!("{:?}", it.description))),
        );
        entries.extend(
            overview
                .auth_methods
                .iter()
                .map(|name| ("auth method", name.to_string(), datacenter, String::new())),
        );
    }
    if let Some(unknown) = flags.keep.iter().find(|kept| !entries.iter().any(|(_, name, ..)| name == *kept)) {
        return Err(Failure::new(format!(
            "-keep: found {unknown:?}; expected the accessor ID of a token or the name of an auth method that would end, as `lictor rotate` lists them"
        )));
    }

    print("These hosts get the new secrets. First remove each that is stolen, or that you do not know:\n")?;
    hosts::print_for_approval(client, &Vec::from_iter(all.keys().cloned())).await?;
    print("\nThese can give acl:write, operator:write or keyring:read, and so could get the new secrets:\n")?;
    let line = |(kind, name, datacenter, description): &(&str, String, &String, String)| {
        format!(
            "{}\t{kind}\t{name}\t{datacenter}\t{description}",
            if flags.keep.contains(name) { "kept" } else { "ends" }
        )
    };
    let head = "Result\tKind\tID\tDatacenter\tDescription".to_string();
    print(table(&Vec::from_iter([head].into_iter().chain(entries.iter().map(line)))))?;
    print(
        "\nAll open invitations end, too. The mesh gets a generated root, also if you have configured one.",
    )?;
    if flags.yes {
        return Ok(());
    }
    print_error("Type rotate to go on:");
    match host::read_line().unwrap_or_default().trim() {
        "rotate" => Ok(()),
        typed => Err(Failure::new(format!(
            "found {typed:?}, expected \"rotate\": nothing was changed; -yes skips the question"
        ))),
    }
}

/// Starts the rotation, and returns once a new management token has replaced the privileged ones. That is stored before the
/// servers know it.
async fn lock_out(
    client: &mut Client,
    secrets: &Secrets,
    layout: &Layout,
    mut body: serde_json::Value,
) -> Outcome {
    // The request of an interrupted run may still arrive, so its token stays.
    let token = layout.token(NEXT_TOKEN).unwrap_or_else(|| random::id().to_string());
    write_file(&layout.file(NEXT_TOKEN), &format!("{token}\n"), 0o600)?;
    body["AdminToken"] = token.as_str().into();
    let mut progress = Progress::start(RotationStep::Pin);
    loop {
        match client.read::<bool>(Request::put("/v1/acl/rotation").body(body.to_string())).await {
            Ok(true) => break,
            Ok(false) => progress.wait(client, secrets, None).await?,
            // The response to an earlier request may have been lost.
            Err(error) => match (is_valid(client, secrets, &token).await, error) {
                (Ok(true), _) => break,
                (Ok(false), error @ ClientError::Status(400..500, _)) => {
                    return Err(Failure::new(format!("Error starting the rotation: {error}")));
                }
                (_, error) => progress.wait(client, secrets, Some(error)).await?,
            },
        }
    }
    adopt_token(client, layout, &token)?;
    report(format!(
        "The new administrator's token is in {}. Replace your copies of it.",
        layout.file(ADMIN_TOKEN).display()
    ));
    Ok(())
}

/// Shows the steps until the rotation has ended.
async fn follow(client: &Client, secrets: &Secrets) -> Result<Overview, Failure> {
    let mut progress = Progress::start(RotationStep::LockOut);
    loop {
        match secrets.read(client).await {
            Ok(overview) if overview.step == RotationStep::Done => return Ok(overview),
            Ok(overview) if overview.step > progress.step => progress = Progress::start(overview.step),
            result => progress.wait(client, secrets, result.err()).await?,
        }
    }
}

/// Waits for the backup, and says what the operator still has to do.
async fn conclude(client: &Client, secrets: &Secrets, layout: &Layout) -> Outcome {
    report("The old authority, gossip keys, tokens of hosts and root of the mesh have ended.");
    let read = async || secrets.read(client).await.ok().and_then(|overview| overview.backup).ok_or(());
    let backup = wait_until(BACKUP_WAIT, MODERATE, read).await.ok().filter(|file| !file.is_empty());
    report(match backup {
        Some(file) => format!("The leader has made the backup {file}. Earlier ones cannot replace lost servers any more."),
        None => "The leader has made no backup. Save one now with `lictor snapshot save`: earlier ones cannot replace lost servers.".into(),
    });
    report(
        "Give clients of HTTPS the new keys/ca.pem; on another host, `sudo lictor init` writes it.\nRestart each proxy that root has started without a token. A host that is off catches up when it returns.",
    );

    let own: serde_json::Value = client.read(Request::get("/v1/acl/token/self")).await.unwrap_or_default();
    let mut lines = vec!["ID\tDatacenter\tDescription".to_string()];
    for (datacenter, overview) in read_tokens(client).await? {
        let others = overview.tokens.iter().filter(|token| own["AccessorID"] != token.accessor.to_string());
        lines
            .extend(others.map(|token| format!("{}\t{datacenter}\t{:?}", token.accessor, token.description)));
    }
    match lines.len() {
        1 => {
            print(format_args!("No other token exists than that in {}.", layout.file(ADMIN_TOKEN).display()))
        }
        _ => print(format_args!(
            "\nOld backups have these tokens, which still work. Replace them, and any secrets in keys:\n\n{}",
            table(&lines)
        )),
    }
}

/// The output for one step.
struct Progress {
    step: RotationStep,
    start: Instant,
    /// What the command has last said that it waits for, and when it looks again.
    shown: (String, Instant),
}

impl Progress {
    fn start(step: RotationStep) -> Progress {
        report(match step {
            RotationStep::Pin => "Step 1 of 4: the hosts refuse certificates with unknown keys.",
            RotationStep::LockOut => {
                "Step 2 of 4: the listed tokens end, and the hosts learn the new authority."
            }
            RotationStep::Replace => {
                "Step 3 of 4: new certificates, tokens and gossip keys, and a new root of the mesh."
            }
            RotationStep::Drop | RotationStep::Done => "Step 4 of 4: the old secrets end.",
        });
        Progress { step, start: Instant::now(), shown: (String::new(), Instant::now() + QUIET_TIME) }
    }

    /// Pauses, and at times says what the step waits for. `error` is that of the last request.
    async fn wait(&mut self, client: &Client, secrets: &Secrets, error: Option<ClientError>) -> Outcome {
        sleep(MODERATE).await;
        if Instant::now() < self.shown.1 {
            return Ok(());
        }
        let reason = match error {
            Some(error) => format!("the servers: {error}"),
            None => awaited(client, secrets).await,
        };
        if Instant::now() >= self.start + STEP_TIME_MAX {
            return Err(Failure::new(format!(
                "the rotation still waits for {reason}\n`lictor status` says what they lack, and `lictor remove` removes a host or a datacenter. Then run `lictor rotate` again."
            )));
        }
        if reason != self.shown.0 {
            print_error(format_args!("Waiting for {reason}"));
        }
        self.shown = (reason, Instant::now() + QUIET_TIME);
        Ok(())
    }
}
