//! `lictor init -restore`: reads the snapshot, and makes sure that its restore harms no datacenter that still runs.

use std::{
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use super::{
    flags::Init,
    layout::{CONFIG, Layout, SECRETS},
};
use crate::output::report;
use lictor_admission::{
    SNAPSHOT_FILE,
    authority::create_first_authority,
    restore::{ORIGINAL_FILE, Original, TAKE_OVER_FILE, find_original, isolate},
};
use lictor_catalog::{AgentsAuthority, Catalog, Row, Secret, Token};
use lictor_io::{atomic_file, clock, random};
use lictor_raft::{read_archive, write_archive};

/// A snapshot that the first server may restore.
pub struct Backup {
    bytes: Vec<u8>,
    pub authority: AgentsAuthority,
    pub purpose: Purpose,
}

pub enum Purpose {
    Recovery {
        original: Original,
        takes_over: bool,
    },
    /// A drill, with the secret of its management token.
    Trial(Secret),
}

/// Maximum size of a snapshot after decompression. A larger one is rejected.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

impl Backup {
    /// Reads a snapshot for the server `node`. It changes nothing.
    pub async fn read(path: &Path, flags: &Init, datacenter: &str, node: &str) -> Result<Backup, String> {
        let mut bytes = fs::read(path).map_err(atomic_file::with_path(path))?;
        let (head, catalog) = read_archive(&bytes[..], SNAPSHOT_BYTES_MAX)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        check_role(&catalog, datacenter).map_err(|error| format!("{}: {error}", path.display()))?;
        let authority = primary_authority(&catalog, datacenter).ok_or_else(|| {
            format!("{}: expected a snapshot of the primary datacenter {datacenter}, which `lictor init` has created. If it has another name, see -datacenter. Any other datacenter starts with a new invitation, and then `lictor snapshot restore`", path.display())
        })?;

        if flags.trial {
            // The agent would replace the services of that node by its own.
            if catalog.node(node).is_some() {
                return Err(format!("-trial: the backup has a node {node}; choose another name with -node"));
            }
            let secret = Secret(random::id().to_string().into());
            let created_at = clock::utc().timestamp_nanos_opt().unwrap_or(0).cast_unsigned();
            let admin =
                Token { accessor: random::id(), secret: secret.clone(), created_at, ..Token::default() };
            let isolated =
                isolate(&catalog, admin).map_err(|error| format!("{}: {error}", path.display()))?;
            bytes.clear();
            write_archive(&mut bytes, &head, &isolated).map_err(|error| error.to_string())?;
            report(describe(&catalog));
            return Ok(Backup {
                bytes,
                authority: create_first_authority(datacenter)?,
                purpose: Purpose::Trial(secret),
            });
        }

        let from = flags.bind.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        if !flags.take_over
            && let Some(server) = find_original(&catalog, &authority, datacenter, from).await?
        {
            return Err(format!(
                "the datacenter of this snapshot still runs: its server {} has a leader. Nothing was changed.\nTo try the backup in isolation, add -trial. To replace those servers anyway, add -take-over.",
                server.ip()
            ));
        }
        let purpose = Purpose::Recovery { original: Original::of(&catalog), takes_over: flags.take_over };
        Ok(Backup { bytes, authority, purpose })
    }

    /// Writes the files from which the agent restores the snapshot.
    pub fn write(&self, data_dir: &Path) -> Result<(), String> {
        if let Purpose::Recovery { original, takes_over } = &self.purpose {
            atomic_file::write_json(&data_dir.join(ORIGINAL_FILE), original)?;
            takes_over.then(|| take_over(data_dir)).transpose()?;
        }
        atomic_file::write(&data_dir.join(SNAPSHOT_FILE), &self.bytes)
    }
}

/// Orders the restored server with this data directory to attract the hosts. Returns whether that order is new.
pub fn take_over(data_dir: &Path) -> Result<bool, String> {
    if !data_dir.join(ORIGINAL_FILE).exists() {
        return Err("-take-over: this host is not a restored server; add -restore FILE on a new host. Nothing was changed".into());
    }
    let path = data_dir.join(TAKE_OVER_FILE);
    let is_new = !path.exists();
    atomic_file::write(&path, &[]).map(|()| is_new)
}

/// Refuses `-trial` on a host of a real datacenter, and a real restore on a host that still has a trial.
pub fn check_host(layout: &Layout, wants_trial: bool) -> Result<(), String> {
    let is_trial = layout.host().map(|host| host.is_trial).or(layout.joined_by_agent().map(|_| false));
    match (wants_trial, is_trial) {
        (true, Some(false)) => {
            Err("-trial: this host belongs to a datacenter; expected a spare machine. Nothing was changed"
                .into())
        }
        (false, Some(true)) => Err(
            "-restore: this host still has a trial; end it with `lictor reset -force`. Nothing was changed"
                .into(),
        ),
        _ => Ok(()),
    }
}

/// Checks that a trial would load no other configuration, which could name secondary DNS servers or an upload of production.
pub fn check_isolation(layout: &Layout, mut files: impl Iterator<Item = PathBuf>) -> Result<(), String> {
    let is_loaded = |path: &PathBuf| path.extension().is_some_and(|end| end == "hcl" || end == "json");
    match files.find(|path| is_loaded(path) && ![CONFIG, SECRETS].iter().any(|own| *path == layout.file(own)))
    {
        Some(path) => Err(format!(
            "-trial: found {}; expected no other configuration, because it could contact production. Move it away, or use -dir",
            path.display()
        )),
        None => Ok(()),
    }
}

/// Refuses the snapshot of a linked datacenter, unless that is `datacenter` and was the primary one.
fn check_role(catalog: &Catalog, datacenter: &str) -> Result<(), String> {
    let Some(federation) = catalog.federation() else { return Ok(()) };
    let own = &federation.own;
    let primary = &federation.role.name;
    if catalog.manages_own_hosts() {
        return Err(format!(
            "found a snapshot of the secondary datacenter {own}; expected one of the primary datacenter {primary}. Nothing was changed.\n\
             To recover {own}, remove its lost servers, run `lictor invite -datacenter {own}`, and then `lictor snapshot restore` on the new server.\n\
             If {primary} is lost, first run `lictor operator primary move -force NAME` in a surviving datacenter. If none survives, restore {primary} first."
        ));
    }
    match own.eq_ignore_ascii_case(datacenter) {
        true => Ok(()),
        false => {
            Err(format!("found a snapshot of {own}; expected one of {datacenter}. Add -datacenter {own}"))
        }
    }
}

fn primary_authority(catalog: &Catalog, datacenter: &str) -> Option<AgentsAuthority> {
    // The token of the only server may have been deleted.
    let mut hosts = catalog.tokens().filter_map(|token| token.host.as_deref());
    let has_server = hosts.any(|host| host.is_server && host.datacenter.eq_ignore_ascii_case(datacenter));
    let authority =
        catalog.agents_authority().filter(|authority| has_server && !authority.key.0.is_empty())?;
    Some(AgentsAuthority::clone(authority))
}

fn describe(catalog: &Catalog) -> String {
    let counts = [
        ("Hosts", catalog.all_hosts().count()),
        ("Nodes", catalog.nodes().count()),
        ("Services", catalog.services().count()),
        ("Keys", catalog.rows().filter(|row| matches!(row, Row::Entry(_))).count()),
        ("Queries", catalog.queries().count()),
        ("Tokens", catalog.tokens().filter(|token| token.host.is_none()).count()),
    ];
    let lines = counts.map(|(name, count)| format!("\n  {name:9} {count}"));
    format!("The backup holds, at the index {}:{}", catalog.index(), lines.concat())
}
