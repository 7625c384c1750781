//! `lictor prometheus`: prints or writes a configuration with which Prometheus scrapes all agents of the datacenter.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{self, Path, PathBuf},
};

use clap::Args;
use serde_json::Value;

use crate::{
    acl::programs::create_secret,
    admin_right,
    client::Client,
    cluster::invite::datacenters,
    failure::{Failure, Outcome, ResultExt},
    flags::check_output,
    host_setup::init::layout::{AUTHORITY, Layout},
    output::{count, print, print_error, print_exact, value_text},
};
use lictor_client::{Request, routes::ScrapeTarget};
use lictor_io::{
    atomic_file::{self, with_path},
    host,
};

#[derive(Args)]
pub struct Prometheus {
    /// write to this file instead of standard output; only you and the group prometheus can read it, and the former file is kept
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// use the token of an earlier run if it still exists
    #[arg(long)]
    reuse: bool,
}

const TARGETS_PATH: &str = "/v1/agent/metrics/targets";
/// The group with which the packages of Prometheus run it.
const GROUP: &str = "prometheus";
/// Status of a member that has left, in the API.
const LEFT: u64 = 3;
/// Maximum number of former files that are kept. Beyond it, the command fails.
const BACKUPS_MAX: u32 = 1000;

pub async fn prometheus(client: Client, flags: Prometheus) -> Outcome {
    // Everything that can be checked comes before the token is created.
    if client.host().is_none() {
        return Err(Failure::new(
            "Prometheus cannot use a Unix socket. Pass the HTTP address of the agent with -http-addr.",
        ));
    }
    let authority = find_authority()?;
    let output = flags.output.as_deref().map(check_output).transpose().context("-output")?;
    let has_access_control = admin_right::has_access_control(&client).await?;
    if has_access_control {
        admin_right::require(&client).await?;
    }
    let targets: Vec<ScrapeTarget> =
        client.read(Request::get(TARGETS_PATH)).await.context("Error listing the agents")?;
    let without_https = agents_without_https(&client).await?;
    let datacenter = datacenters(&client).await?.into_iter().next().unwrap_or_default();

    // The Debian package closes the directory of the configuration.
    let authority = match &output {
        Some(path) if first_private_part(&authority).is_some() => {
            let copy = path.with_file_name(format!("lictor-{datacenter}-ca.pem"));
            copy_for_all(&authority, &copy).context("Error copying the authority")?;
            copy
        }
        _ => authority,
    };

    let token = match has_access_control {
        true => Some(create_secret(&client, "prometheus", flags.reuse).await?),
        false => None,
    };
    let text = render(&datacenter, client.address(), &authority, token.as_deref());
    match &output {
        Some(path) if fs::read(path).is_ok_and(|former| former == text.as_bytes()) => {
            print(format_args!("{} is up to date.", path.display()))?;
        }
        Some(path) => {
            write(path, &text).context("Error writing the configuration")?;
            let agents = count(targets.len(), "agent");
            print(format_args!(
                "Wrote {} for {agents} of {datacenter}. Now run `sudo systemctl restart prometheus`.",
                path.display()
            ))?;
        }
        None => {
            print_exact(text.trim_end())?;
            if token.is_some() {
                print_error("This has a token, so only root and Prometheus should be able to read its file.");
            }
        }
    }

    if !without_https.is_empty() {
        print_error(format_args!(
            "Prometheus leaves out the agents without HTTPS: {}. Run `sudo lictor init -https` on each; Prometheus then finds them. One with a certificate of your own needs its own job.",
            without_https.join(", ")
        ));
    }
    if let Some(private) = first_private_part(&authority) {
        print_error(format_args!(
            "Prometheus must read {}, but {} is closed to other users. Open it, or change ca_file to a copy.",
            authority.display(),
            private.display()
        ));
    }
    Ok(())
}

/// Returns the file with the authority of the agents' certificates.
fn find_authority() -> Result<PathBuf, Failure> {
    let layout = Layout::find().map(|(layout, _)| layout).or_else(Layout::find_hidden).ok_or_else(|| {
        Failure::new("Run this on a host from `lictor init`, because Prometheus needs its keys/ca.pem.")
    })?;
    path::absolute(layout.file(AUTHORITY)).context("Error finding keys/ca.pem")
}

async fn agents_without_https(client: &Client) -> Result<Vec<String>, Failure> {
    let members: Vec<Value> =
        client.read(Request::get("/v1/agent/members")).await.context("Error listing the agents")?;
    let lacks_https = |member: &&Value| member["Status"] != LEFT && member["Tags"]["https_port"].is_null();
    let mut names: Vec<String> =
        members.iter().filter(lacks_https).map(|member| value_text(&member["Name"])).collect();
    names.sort();
    Ok(names)
}

/// Returns the file or the directory above it that keeps other users from reading a file.
fn first_private_part(file: &Path) -> Option<&Path> {
    let own_group = group_id();
    file.ancestors().find(|part| {
        fs::metadata(part).is_ok_and(|found| {
            let access = if found.is_dir() { 0o1 } else { 0o4 };
            let shift = if Some(found.gid()) == own_group { 3 } else { 0 };
            found.mode() & (access << shift) == 0
        })
    })
}

/// Returns the text of `prometheus.yml`. `agent` is the URL of the agent that lists the others.
fn render(datacenter: &str, agent: &str, authority: &Path, token: Option<&str>) -> String {
    // A string of JSON is one of YAML, too.
    let quoted = |text: &str| Value::from(text).to_string();
    // In `http_sd_configs`, Prometheus 2.42 has no default for `type`.
    let authorization = |indent: &str| {
        token
            .map(|token| {
                format!(
                    "{indent}authorization:\n{indent}  type: Bearer\n{indent}  credentials: {}\n",
                    quoted(token)
                )
            })
            .unwrap_or_default()
    };
    let tls = |indent: &str| {
        format!("{indent}tls_config:\n{indent}  ca_file: {}\n", quoted(&authority.to_string_lossy()))
    };
    format!(
        r#"# Written by `lictor prometheus`. You can change it. Keep its token from other users.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

# Copy alerts.yml of lictor's examples to lictor-alerts.yml in this directory.
rule_files: ["lictor-*.yml"]

scrape_configs:
  # Several alerts combine all agents of a job, so each datacenter has its own.
  - job_name: {job}
    scheme: https
    metrics_path: /v1/agent/metrics
    params:
      format: [prometheus]
{job_authorization}    # After `lictor rotate`, run `sudo lictor init` on this host, and write this file again.
{job_tls}    # The agent lists all agents with HTTPS, also failed ones, with the labels node, datacenter and role.
    http_sd_configs:
      - url: {url}
        refresh_interval: 30s
{list_authorization}{list_tls}    # Some metrics have these labels themselves. One about another datacenter keeps its name.
    metric_relabel_configs:
      - source_labels: [exported_datacenter]
        regex: (.+)
        target_label: datacenter
      - action: labeldrop
        regex: exported_(datacenter|node)
"#,
        job = quoted(&format!("lictor-{datacenter}")),
        job_authorization = authorization("    "),
        job_tls = tls("    "),
        url = quoted(&format!("{agent}{TARGETS_PATH}")),
        list_authorization = authorization("        "),
        list_tls = if agent.starts_with("https:") { tls("        ") } else { String::new() },
    )
}

/// Replaces a file by one that only this user and Prometheus can read.
fn write(path: &Path, text: &str) -> Result<(), String> {
    if let Some(backup) = keep_former(path)? {
        print_error(format_args!("The former file is now {}.", backup.display()));
    }
    atomic_file::write(path, text.as_bytes())?;
    match group_id().map(|group| chown(path, None, Some(group))) {
        Some(Ok(())) => fs::set_permissions(path, Permissions::from_mode(0o640)).map_err(with_path(path))?,
        Some(Err(_)) | None => print_error(format_args!(
            "Only you can read {}, because it cannot be given to the group {GROUP}. Let the user of Prometheus read it.",
            path.display()
        )),
    }
    Ok(())
}

/// Copies a file without secrets, so that all users can read it.
fn copy_for_all(file: &Path, copy: &Path) -> Result<(), String> {
    atomic_file::write(copy, &fs::read(file).map_err(with_path(file))?)?;
    fs::set_permissions(copy, Permissions::from_mode(0o644)).map_err(with_path(copy))
}

/// Gives a file a second name such as `FILE.1`, and returns that. Returns `None` if the file does not exist.
fn keep_former(path: &Path) -> Result<Option<PathBuf>, String> {
    for number in 1..=BACKUPS_MAX {
        let mut backup = path.as_os_str().to_owned();
        backup.push(format!(".{number}"));
        match fs::hard_link(path, &backup) {
            Ok(()) => return Ok(Some(backup.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(with_path(Path::new(&backup))(error)),
        }
    }
    Err(format!("{} has {BACKUPS_MAX} former versions; delete some", path.display()))
}

/// Returns the ID of [`GROUP`]. It is read from the file, because a static program cannot load other sources of groups.
fn group_id() -> Option<u32> {
    let groups = host::system_file("/etc/group");
    let fields = groups.lines().find_map(|line| line.strip_prefix(GROUP)?.strip_prefix(':'))?;
    fields.split(':').nth(1)?.parse().ok()
}
