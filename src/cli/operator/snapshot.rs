//! `lictor snapshot`: saves, restores and inspects the state of the servers. A saved file is verified before
//! it gets its final name.

use std::{
    collections::BTreeMap,
    error::Error,
    fs::{self, File},
    io::{BufReader, Read, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use chrono::{DateTime, SecondsFormat};
use clap::Args;
use serde_json::json;

use super::{consul_folder, restore_report};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::{OutputFormat, Progress, print, print_error, print_json, wide_table},
    undo_hint,
};
use lictor_api::http::DECODERS;
use lictor_client::{Request, routes::RestoreResult};
use lictor_cluster::{
    COMPATIBLE_VERSION,
    restore::{Report, Scope},
};
use lictor_consul::snapshot::{Omission, ProtocolChange, Snapshot};
use lictor_io::{atomic_file::create_private, disk, net::reason, plain_text::read_data_file};
use lictor_raft::{ArchiveHead, ArchiveSummary, detect_consul_archive, inspect_archive, write_archive};

#[derive(Args)]
pub struct Inspect {
    /// also print the size of the key-value store by key prefix
    #[arg(long)]
    kvdetails: bool,
    /// number of path segments in a key prefix
    #[arg(long, value_name = "NUMBER", default_value_t = 2)]
    kvdepth: usize,
    /// with -kvdetails: only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    kvfilter: String,
    #[command(flatten)]
    output: OutputFormat,
    #[command(flatten)]
    file: SnapshotFile,
}

#[derive(Args)]
pub struct Save {
    /// add to the file name, separated by commas: version, dc, node, status
    #[arg(long, value_name = "PARTS")]
    append_filename: Option<String>,
    #[command(flatten)]
    file: SnapshotFile,
}

#[derive(Args)]
pub struct Restore {
    /// restore a snapshot of Consul although something that restricts access is left out
    #[arg(long)]
    accept_loss: bool,
    /// also restore tokens, policies, roles, auth methods and binding rules in a running datacenter
    #[arg(long)]
    acls: bool,
    /// like -acls, and also restore members, sessions and locks
    #[arg(long)]
    all: bool,
    /// print what would be added, changed and deleted, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// accept a snapshot of another installation or datacenter, and keep the token of this command
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    file: SnapshotFile,
}

#[derive(Args)]
pub struct SnapshotFile {
    /// path of the snapshot
    #[arg(value_name = "FILE")]
    file: Option<String>,
}

impl SnapshotFile {
    fn path(self) -> Result<PathBuf, Failure> {
        let file = self.file.filter(is_set).ok_or_else(|| Failure::new("Missing FILE argument"))?;
        Ok(file.into())
    }
}

/// Timeout of a restore. The servers write the snapshot to disk before they respond.
const RESTORE_DEADLINE: Duration = Duration::from_secs(600);
/// Maximum size of a snapshot of Consul after decompression. A larger one is an error.
pub const CONSUL_BYTES_MAX: u64 = 4 << 30;
/// Maximum time between two parts of a download.
const PIECE_DEADLINE: Duration = Duration::from_secs(60);

pub async fn save(client: Client, Save { append_filename, file }: Save) -> Outcome {
    let mut file = file.path()?;
    if let Some(parts) = append_filename {
        file = named_file(&client, &file, &parts).await?;
    }
    let temporary = PathBuf::from(format!("{}.unverified", file.display()));
    let saved = download(&client, &temporary, &file).await.and_then(|()| {
        let summary = verify(&temporary).context("Error verifying snapshot file")?;
        fs::rename(&temporary, &file)
            .map_err(|error| reason(&error))
            .context("Error renaming snapshot file")?;
        Ok(summary)
    });
    let summary = saved.inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    print(format_args!("Saved and verified snapshot to index {}", summary.head.index))
}

/// Adds facts about the agent to a file name, for example `b-1.16.4-dc1-oak-leader.snap`.
async fn named_file(client: &Client, file: &Path, parts: &str) -> Result<PathBuf, Failure> {
    let agent = client.agent_info().await.context("Error querying the agent")?;
    let mut name = file.file_stem().unwrap_or_default().to_os_string();
    for part in parts.split(',').map(str::trim) {
        let part = match part {
            "version" => agent["Config"]["Version"].as_str().unwrap_or(COMPATIBLE_VERSION),
            "dc" => agent["Config"]["Datacenter"].as_str().unwrap_or_default(),
            "node" => agent["Config"]["NodeName"].as_str().unwrap_or_default(),
            "status" if agent["Stats"]["consul"]["leader"] == "true" => "leader",
            "status" => "follower",
            "none" | "" => continue,
            unknown => {
                print_error(format_args!(
                    "Warning: -append-filename ignores {unknown:?}; expected version, dc, node or status"
                ));
                continue;
            }
        };
        // The name of a node must not select another directory.
        name.push(format!("-{}", part.replace('/', "_")));
    }
    if let Some(extension) = file.extension() {
        name.push(".");
        name.push(extension);
    }
    Ok(file.with_file_name(name))
}

/// Writes the snapshot to `temporary`. Errors name the `file` that the user has asked for.
async fn download(client: &Client, temporary: &Path, file: &Path) -> Outcome {
    let mut stream = client.stream(Request::get("/v1/snapshot")).await.context("Error saving snapshot")?;
    let failed = |error| format!("{}: {}", file.display(), reason(&error));
    // The snapshot contains the secrets of all tokens.
    let mut out = create_private(temporary).map_err(failed).context("Error creating snapshot file")?;
    let mut progress = Progress::for_bytes("Saving");
    loop {
        let next = tokio::time::timeout(PIECE_DEADLINE, stream.next()).await;
        let next = next.map_err(|_| "timeout while reading the response").context("Error saving snapshot")?;
        let Some(piece) = next.context("Error saving snapshot")? else { break };
        out.write_all(&piece).map_err(failed).context("Error writing snapshot file")?;
        progress.add(piece.len() as u64);
    }
    disk::sync_all(&out).map_err(failed).context("Error writing snapshot file")
}

fn open(file: &Path) -> Result<BufReader<File>, String> {
    File::open(file)
        .map(BufReader::new)
        .map_err(|error| format!("open {}: {}", file.display(), reason(&error)))
}

fn verify(file: &Path) -> Result<ArchiveSummary, String> {
    inspect_archive(open(file)?).map_err(|error| error.to_string())
}

/// How the restore of a snapshot of Consul would differ from Consul.
struct Conversion {
    omissions: Vec<Omission>,
    protocol_changes: Vec<ProtocolChange>,
}

/// What a restore would bring, and for a snapshot of Consul what it would change.
type Contents = (ArchiveSummary, Option<Conversion>);

fn summarize(from: &mut dyn Read) -> Result<Contents, Box<dyn Error>> {
    let (is_consul, mut from) = detect_consul_archive(from);
    if !is_consul {
        return Ok((inspect_archive(from)?, None));
    }
    let snapshot = Snapshot::read(&mut from, CONSUL_BYTES_MAX, &DECODERS)?;
    let (head, bytes, mut converted) = (snapshot.head.clone(), snapshot.bytes, Vec::new());
    let protocol_changes = snapshot.protocol_changes();
    let (catalog, omissions) = snapshot.convert(None)?;
    write_archive(&mut converted, &head, &catalog)?;
    drop(catalog);
    let summary = ArchiveSummary { bytes, version: 1, ..inspect_archive(&converted[..])? };
    Ok((summary, Some(Conversion { omissions, protocol_changes })))
}

const TOKEN_REPLACED: &str = "The token of this command is not in the snapshot, so it has ended. From now on, use a management token of the snapshot. After `lictor init`, put that into keys/admin.token, and into your copy of this file.";

pub async fn restore(
    client: Client,
    Restore { accept_loss, acls, all, dry_run, force, file }: Restore,
) -> Outcome {
    let file = file.path()?;
    let read_file =
        || read_data_file(&file).map_err(|error| format!("open {}: {}", file.display(), reason(&error)));
    let read = consul_folder::read(&file).transpose().unwrap_or_else(read_file);
    let body = read.context("Error opening snapshot file")?;
    let mut progress = Progress::for_bytes("Sending");
    let request = Request::put(if dry_run { "/v1/snapshot/dry-run" } else { "/v1/snapshot" })
        .with_any("report", (!dry_run).then_some(""))
        .with_any("undo", (!dry_run).then_some(""))
        .with_any("acls", acls.then_some(""))
        .with_any("all", all.then_some(""))
        .with_any("force", force.then_some(""))
        .with_any("accept-loss", accept_loss.then_some(""))
        .body(body)
        .deadline(RESTORE_DEADLINE)
        .on_progress(move |bytes| progress.add(bytes));
    if dry_run {
        return print_dry_run(&client, request).await;
    }
    let response = client.ok(request).await.context("Error restoring snapshot")?;
    let RestoreResult { left_out, report } = response.read().unwrap_or_default();
    let left_out = left_out.unwrap_or_default();
    // Consul sends no report.
    if let Some(report) = &report {
        print_error(restore_report::rule(report));
        restore_report::kept_acls(report).into_iter().for_each(print_error);
        restore_report::locks(report).into_iter().for_each(print_error);
    }
    if !left_out.is_empty() {
        print_error(describe(&left_out));
    }
    if !client.token().is_empty()
        && client
            .send(Request::get("/v1/acl/token/self").expect_refusal())
            .await
            .is_ok_and(|own| own.code == 403)
    {
        print_error(TOKEN_REPLACED);
    }
    let undo_command = match report {
        Some(Report { kept_acls: Some(_), .. }) => "restore",
        Some(Report { scope: Scope::Written, .. }) => "restore -acls",
        // The nodes and sessions of a foreign snapshot must go, too.
        _ if force => "restore -all -force",
        _ => "restore -acls",
    };
    undo_hint::after_restore(&client, &response, undo_command).await;
    print("Restored snapshot")
}

async fn print_dry_run(client: &Client, request: Request) -> Outcome {
    let response = client.ok(request).await.context("Error in the dry run")?;
    let RestoreResult { left_out, report } = response.read().context("Error in the dry run")?;
    let left_out = left_out.unwrap_or_default();
    let mut sections = Vec::from_iter(report.as_ref().map(restore_report::rule));
    sections.extend(report.as_ref().map(restore_report::differences));
    sections.extend(report.as_ref().and_then(restore_report::kept_acls));
    sections.extend(report.as_ref().and_then(restore_report::locks));
    sections.extend((!left_out.is_empty()).then(|| describe(&left_out)));
    print(format_args!("{}\n\nThis was a dry run, so nothing has changed.", sections.join("\n\n")))
}

/// A name, the size in bytes and the number of entries.
type Sum = (String, u64, u64);

pub fn inspect(arguments: Inspect) -> Outcome {
    let file = arguments.file.path()?;
    let contents = match consul_folder::read(&file).context("Error reading snapshot")? {
        Some(archive) => summarize(&mut &archive[..]),
        None => summarize(&mut open(&file).context("Error reading snapshot")?),
    };
    let (summary, conversion) = contents.context("Error reading snapshot")?;
    let tables = summary.tables.iter().filter(|table| table.rows > 0);
    let tables = largest_first(tables.map(|table| (table.name.to_string(), table.bytes, table.rows)));
    let keys = if arguments.kvdetails {
        sizes_by_prefix(&summary, arguments.kvdepth, &arguments.kvfilter)
    } else {
        Vec::new()
    };
    if arguments.output.is_json() {
        return print_as_json(&summary, &tables, &keys, conversion);
    }
    print_tables(&summary, &tables, &keys)?;
    let Some(Conversion { omissions, protocol_changes }) = conversion else { return Ok(()) };
    if !protocol_changes.is_empty() {
        print(format_args!("\n{}", describe_protocols(&protocol_changes)))?;
    }
    print(format_args!("\n{}", describe(&omissions)))
}

fn describe_protocols(changes: &[ProtocolChange]) -> String {
    let line = |ProtocolChange { service, before, after }: &ProtocolChange| {
        let services = match &**service {
            "*" => "all services without service-defaults".into(),
            name => format!("the service {name:?}"),
        };
        format!("\n- {services}: from {before:?} to {after:?}")
    };
    let title = "The protocol changes (to keep it, set Protocol in the service-defaults of the service):";
    format!("{title}{}", changes.iter().map(line).collect::<String>())
}

/// Lists what is left out of a snapshot of Consul.
fn describe(omissions: &[Omission]) -> String {
    let section = |(restricts_access, title)| {
        let listed = omissions.iter().filter(|it| it.restricts_access == restricts_access);
        let lines: Vec<String> = listed.map(|it| format!("\n- {it}")).collect();
        (!lines.is_empty()).then(|| format!("{title}{}", lines.concat()))
    };
    let titles =
        [(true, "Left out, although it restricts access (needs -accept-loss):"), (false, "Left out:")];
    let sections: Vec<String> = titles.into_iter().filter_map(section).collect();
    if sections.is_empty() {
        "Nothing is left out of this snapshot of Consul.".into()
    } else {
        sections.join("\n\n")
    }
}

fn largest_first(sums: impl Iterator<Item = Sum>) -> Vec<Sum> {
    let mut sums: Vec<Sum> = sums.collect();
    sums.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    sums
}

/// Sums up the sizes of keys by the first `depth` segments of their names.
fn sizes_by_prefix(summary: &ArchiveSummary, depth: usize, filter: &str) -> Vec<Sum> {
    let mut sums: BTreeMap<String, (u64, u64)> = BTreeMap::new();
    for (key, bytes) in summary.keys.iter().filter(|(key, _)| key.starts_with(filter.as_bytes())) {
        let name = String::from_utf8_lossy(key);
        let parts: Vec<&str> = name.split('/').take(depth.max(1)).collect();
        let sum = sums.entry(parts.join("/")).or_default();
        *sum = (sum.0 + bytes, sum.1 + 1);
    }
    largest_first(sums.into_iter().map(|(name, (bytes, count))| (name, bytes, count)))
}

fn print_tables(summary: &ArchiveSummary, tables: &[Sum], keys: &[Sum]) -> Outcome {
    let ArchiveHead { id, index, term } = &summary.head;
    let (size, version) = (summary.bytes, summary.version);
    let mut head = vec![
        format!(" ID\t{id}"),
        format!(" Size\t{size}"),
        format!(" Index\t{index}"),
        format!(" Term\t{term}"),
        format!(" Version\t{version}"),
    ];
    head.extend(origin(summary).map(|(label, value)| format!(" {label}\t{value}")));
    print(wide_table(&head))?;
    print(format_args!("\n{}", sums_table("Type", tables)))?;
    if keys.is_empty() { Ok(()) } else { print(format_args!("\n{}", sums_table("Key Name", keys))) }
}

/// Returns the datacenter and the date of a snapshot with their labels, as far as it has them.
fn origin(summary: &ArchiveSummary) -> impl Iterator<Item = (&'static str, String)> {
    // In lictor and in Consul, the ID is TERM-INDEX-MILLISECONDS.
    let millis = summary.head.id.split('-').nth(2).and_then(|millis| millis.parse().ok());
    let date = millis.and_then(DateTime::from_timestamp_millis);
    let date = date.map(|date| ("Date", date.to_rfc3339_opts(SecondsFormat::Secs, true)));
    summary.datacenter.clone().map(|name| ("Datacenter", name)).into_iter().chain(date)
}

fn sums_table(title: &str, sums: &[Sum]) -> String {
    let rule = || " ----\t----\t----".to_string();
    let mut lines = vec![format!(" {title}\tCount\tSize"), rule()];
    lines.extend(
        sums.iter().map(|(name, bytes, count)| format!(" {name}\t{count}\t{}", display_size(*bytes))),
    );
    lines.extend([rule(), format!(" Total\t\t{}", display_size(total(sums)))]);
    wide_table(&lines)
}

fn total(sums: &[Sum]) -> u64 {
    sums.iter().map(|(_, bytes, _)| bytes).sum()
}

/// Formats a size for people, such as `5.7KB` or `721B`.
fn display_size(bytes: u64) -> String {
    let units = [("TB", 1_u64 << 40), ("GB", 1 << 30), ("MB", 1 << 20), ("KB", 1 << 10)];
    match units.iter().find(|(_, size)| bytes >= *size) {
        None => format!("{bytes}B"),
        Some((unit, size)) => {
            let number = format!("{:.1}", bytes as f64 / *size as f64);
            format!("{}{unit}", number.trim_end_matches(".0"))
        }
    }
}

fn print_as_json(
    summary: &ArchiveSummary,
    tables: &[Sum],
    keys: &[Sum],
    conversion: Option<Conversion>,
) -> Outcome {
    let stat = |(name, bytes, count): &Sum| json!({ "Name": name, "Sum": bytes, "Count": count });
    let stats = |sums: &[Sum]| sums.iter().map(stat).collect::<Vec<_>>();
    let mut meta = json!({
        "ID": summary.head.id,
        "Size": summary.bytes,
        "Index": summary.head.index,
        "Term": summary.head.term,
        "Version": summary.version,
    });
    for (label, value) in origin(summary) {
        meta[label] = value.into();
    }
    let mut all = json!({
        "Meta": meta,
        "Stats": stats(tables),
        "StatsKV": stats(keys),
        "TotalSize": total(tables),
        "TotalSizeKV": total(keys),
    });
    if let Some(Conversion { omissions, protocol_changes }) = conversion {
        all["LeftOut"] = json!(omissions);
        all["ProtocolChanges"] = json!(protocol_changes);
    }
    print_json(all.to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_suitable_units() {
        for (bytes, text) in [(721, "721B"), (5120, "5KB"), (5837, "5.7KB"), (3 << 30, "3GB")] {
            assert_eq!(display_size(bytes), text);
        }
    }

    #[test]
    fn key_sizes_are_summed_up_by_prefix() {
        let keys = [("a/b/c", 10), ("a/b/d", 20), ("a/e", 50), ("f", 30)];
        let summary = ArchiveSummary {
            head: ArchiveHead { id: "2-7-1".into(), term: 2, index: 7 },
            version: 2,
            catalog_index: 7,
            tables: Vec::new(),
            keys: keys.map(|(key, bytes)| (key.into(), bytes)).into(),
            bytes: 100,
            datacenter: None,
        };
        let sum = |name: &str, bytes, count| (name.to_string(), bytes, count);
        let expected = [sum("a/e", 50, 1), sum("a/b", 30, 2), sum("f", 30, 1)];
        assert_eq!(sizes_by_prefix(&summary, 2, ""), expected);
        assert_eq!(sizes_by_prefix(&summary, 1, "a/"), [sum("a", 80, 3)]);
        let table = [
            " Key Name      Count      Size",
            " ----          ----       ----",
            " a             3          80B",
            " ----          ----       ----",
            " Total                    80B",
        ];
        assert_eq!(sums_table("Key Name", &sizes_by_prefix(&summary, 1, "a/")), table.join("\n"));
    }
}
