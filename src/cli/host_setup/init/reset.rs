//! `lictor reset`: undoes `lictor init`. The host leaves its datacenter, and loses its unit, its secrets and its data.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;

use super::{
    departure::{Departure, check_server, free_name, leave, plan_departure, refusal},
    layout::{
        ADMIN_TOKEN, AUTHORITY, CONFIG, HOST, HOST_KEY, HOST_TOKEN, HTTPS, KEYS, KNOWN, Layout, OWN_CONFIG,
        SECRETS, is_in_data_dir, volume,
    },
    left_backups::{BackupDecision, BackupFlags, LeftBackups},
    setup::entries,
    unit,
};
use crate::{
    client::block_on,
    failure::{Failure, Outcome},
    host_setup::{cert, dns_install},
    output::{print_error, report},
};
use lictor_admission::SNAPSHOT_FILE;
use lictor_cluster::node::data_dir::{BACKUPS_DIRECTORY, DataDir};
use lictor_io::{
    atomic_file::{self, with_path},
    host,
    pace::{QUICK, wait_until},
};

#[derive(Args)]
pub struct Reset {
    /// do not ask for a confirmation
    #[arg(long)]
    yes: bool,
    /// also reset a server that cannot leave, or without which there is no quorum
    #[arg(long)]
    force: bool,
    /// change only the files of this host, for example on a copy of a disk that has not met its original
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    backups: BackupFlags,
    /// the directory of `lictor init -dir`
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
}

/// The names of everything that an agent stores in its data directory, without their extensions. The format comes last,
/// because a directory without it must have no other data.
const AGENT_FILES: &[&str] = &[
    "acl-tokens",
    "address",
    "agent",
    "auto-encrypt",
    "backup-number",
    "boot-id",
    "checks",
    "copy-seen",
    "datacenter",
    "datacenters",
    "default-audit",
    "first-server",
    "from-consul",
    "health-report",
    "history",
    "host",
    "host-secrets",
    "https",
    "joined-as",
    "mesh",
    "node-id",
    "quarantine",
    "raft",
    "recent-checks",
    "refused-copy",
    "rejoin",
    "removed-servers",
    "replica",
    "restored-from",
    "serf",
    "servers",
    "services",
    "standby",
    "take-over",
    "watch-ID",
    "lock",
    "format",
];
/// Time limit for the agent to free its data directory.
const STOP_WAIT: Duration = Duration::from_secs(40);

pub fn reset(flags: Reset) -> Outcome {
    block_on(Box::pin(async { run(flags).await.map_err(|text| Failure::new(format!("Error: {text}"))) }))
}

async fn run(mut flags: Reset) -> Result<(), String> {
    flags.dir = flags.dir.or_else(volume);
    let is_system = flags.dir.is_none();
    let has_unit = is_system && unit::has_systemd();
    let mut layout = Layout::of_flag(flags.dir.clone())?;
    if is_in_data_dir(&layout.config)
        || layout.file(OWN_CONFIG).join(HOST).exists()
        || layout.joined_by_agent().is_some()
    {
        return Err("this agent has joined by itself; stop it, empty its data directory, and run `lictor remove` on another host".into());
    }
    if layout.host().is_none() {
        let path = layout.file(HOST);
        return Err(format!("`lictor init` has not set this host up: found no {}", path.display()));
    }

    // Nothing changes before the checks and the confirmation. Only the configuration says where data and backups are.
    let config = layout.file(CONFIG).exists().then(|| layout.load()).transpose();
    let config =
        config.map_err(|error| format!("{error}\nCorrect that file or move it away, and try again."))?;
    layout.data = config.as_ref().and_then(|config| config.data_dir.clone()).unwrap_or(layout.data);
    let departure = match &config {
        None => Departure::Skipped(format!("it has no {CONFIG}")),
        Some(config) if !flags.local || layout.is_refused_copy() => {
            plan_departure(&layout, config, flags.force).await?
        }
        Some(config) if config.server && !flags.force => {
            return Err("with -local, this server cannot leave. -force resets it anyway".into());
        }
        Some(_) => Departure::Skipped("the datacenter is not informed".into()),
    };
    if config.is_none() && layout.data.join("raft").exists() && !flags.force {
        return Err(format!("without {CONFIG}, this server cannot leave. -force resets it anyway"));
    }
    cert::check_removal(&layout.config).await?;
    if layout.file(ADMIN_TOKEN).exists() {
        print_error(format_args!(
            "Administration must move to another host, because commands such as `lictor invite` need {}. Copy that file to the same place on a server that stays, with the mode 600.",
            layout.file(ADMIN_TOKEN).display()
        ));
    }
    let backups = LeftBackups::find(&layout.data, config.as_ref());
    let decision = backups.decide(flags.backups, &departure, !flags.yes).await?;
    if !flags.yes {
        confirm(&layout, &departure, decision)?;
        // A server may have failed while the question was open.
        if let Departure::Planned { agent: Some(agent), servers, needs_removal: true, .. } = &departure
            && let Some(config) = &config
        {
            check_server(agent, config, servers).await.map_err(refusal)?;
        }
    }

    if is_system {
        dns_install::undo().map_err(|failure| failure.text)?;
    }
    if let Departure::Planned { agent: Some(agent), needs_removal, .. } = &departure
        && !leave(agent).await
        && *needs_removal
    {
        let start = if has_unit { "Run `sudo lictor init`" } else { "Start its agent" };
        return Err(format!(
            "this server keeps its data, because the datacenter may need it. {start} again, and check `lictor status`. -force resets it anyway"
        ));
    }
    if has_unit {
        unit::stop().await?;
    } else if matches!(departure, Departure::Skipped(_)) && DataDir::open(&layout.data).is_err() {
        print_error("Waiting for the data directory. If the agent still runs, stop it now.");
    }
    let data_dir = wait_for_stop(&layout.data).await?;
    match (&departure, &config) {
        (Departure::Planned { is_last_server: true, .. }, _) => {
            report("This host was the only server of its datacenter, so no server remains to be informed.");
        }
        (Departure::Planned { servers, .. }, Some(config)) => free_name(servers, config).await,
        (Departure::Skipped(reason), _) => report(format!("Only this host changes: {reason}.")),
        (Departure::Planned { .. }, None) => {}
    }
    cert::remove_all(&layout.config).await?;
    backups.carry_out(decision, &departure).await?;
    let configured = config.and_then(|config| config.agent.reloadable.backup).map(|backup| backup.directory);
    remove_data(data_dir, &layout, configured.as_deref())?;
    backups.list_kept();
    if has_unit {
        unit::remove().await?;
    }
    remove_config(&layout)
}

fn confirm(layout: &Layout, departure: &Departure, decision: BackupDecision) -> Result<(), String> {
    let kept = if decision == BackupDecision::Keep {
        "Backups,"
    } else {
        "Its own backups of this datacenter are deleted. Other backups,"
    };
    let start = match departure {
        Departure::Skipped(reason) => format!("Only this host changes: {reason}. It"),
        Departure::Planned { .. } => "This host leaves its datacenter. It".into(),
    };
    print_error(format_args!(
        "{start} loses its agent, the files of `lictor init` in {}, and its data in {}.\n{kept} admin.token and your own files stay. Type yes to go on:",
        layout.config.display(),
        layout.data.display()
    ));
    match host::read_line().unwrap_or_default().trim().eq_ignore_ascii_case("yes") {
        true => Ok(()),
        false => Err("nothing was changed, because the answer was not yes; -yes skips the question".into()),
    }
}

/// Locks the data directory once the agent has freed it.
async fn wait_for_stop(path: &Path) -> Result<DataDir, String> {
    let locked = wait_until(STOP_WAIT, QUICK, async || DataDir::open(path)).await;
    locked.map_err(|error| format!("{error}\nStop the agent, and run this command again."))
}

/// Removes the files of the agent. Those of an operator and the snapshots in `deposed` move to the backups, because
/// `lictor init` needs the rest of the directory empty.
fn remove_data(data_dir: DataDir, layout: &Layout, configured_backups: Option<&Path>) -> Result<(), String> {
    let backups = data_dir.path().join(BACKUPS_DIRECTORY);
    let kept = [Some(&*backups), configured_backups, Some(&layout.config)];
    let is_kept = |path: &PathBuf| kept.iter().flatten().any(|kept| kept.starts_with(path));
    let mut paths: Vec<PathBuf> = entries(data_dir.path()).filter(|path| !is_kept(path)).collect();
    paths.sort_by_key(|path| agent_file(path));
    for path in paths {
        let removed = match agent_file(&path) {
            Some(_) if path.is_dir() => fs::remove_dir_all(&path),
            Some(_) => fs::remove_file(&path),
            None if backups.is_symlink() => Ok(()),
            None => {
                atomic_file::create_directory(&backups)?;
                let mut target = backups.join(path.file_name().unwrap_or_default());
                while target.symlink_metadata().is_ok() {
                    target.as_mut_os_string().push(".kept");
                }
                report(format!("Moved {} to {}.", path.display(), target.display()));
                fs::rename(&path, target)
            }
        };
        removed.map_err(with_path(&path))?;
    }
    // The directory stays if it has backups, or is a mount point.
    let _is_gone = fs::remove_dir(data_dir.path());
    report(format!("Removed the data in {}.", data_dir.path().display()));
    Ok(())
}

/// Returns the position of a path in [`AGENT_FILES`]. `None` if no agent has written it.
fn agent_file(path: &Path) -> Option<usize> {
    let mut parts = path.file_name()?.to_str()?.split('.');
    let name = parts.next()?;
    let is_id = |text: &str| text.len() == 6 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let name = if name.strip_prefix("watch-").is_some_and(is_id) { "watch-ID" } else { name };
    let extensions = ["json", "pem", "snapshot", "tmp", "unreadable"];
    let is_old_log = |part: &str| name == "raft" && part.starts_with("incomplete-");
    let is_own =
        parts.all(|part| extensions.contains(&part) || is_old_log(part)) || path.ends_with(SNAPSHOT_FILE);
    AGENT_FILES.iter().position(|known| *known == name).filter(|_| is_own)
}

/// Removes the files of `lictor init`. The file that marks the host as set up goes last, so that a reset can be repeated.
fn remove_config(layout: &Layout) -> Result<(), String> {
    for name in [HTTPS, SECRETS, HOST_TOKEN, HOST_KEY, AUTHORITY, CONFIG, HOST] {
        atomic_file::remove(&layout.file(name))?;
    }
    let _may_be_missing = fs::remove_dir_all(layout.file(KNOWN));
    // The directory stays if it has `admin.token`.
    let _is_gone = fs::remove_dir(layout.file(KEYS));
    report(format!("Removed the files of `lictor init` in {}.", layout.config.display()));
    for path in lictor_config::consul_files::copies_in(&layout.config) {
        report(format!("Kept {}, which the next agent would load. It may have tokens.", path.display()));
    }
    if layout.file(ADMIN_TOKEN).exists() {
        report(format!("Kept {}.", layout.file(ADMIN_TOKEN).display()));
    }
    Ok(())
}
