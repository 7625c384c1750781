//! `lictor invite`: creates, lists and revokes the invitations with which hosts join.

use std::{
    collections::BTreeSet,
    fs::{File, TryLockError},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use serde::Serialize;
use serde_json::json;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::{check_output, parse_duration},
    output::{OutputFormat, count, print, print_error, print_serialized, table},
};
use lictor_admission::InvitationLine;
use lictor_client::{
    ClientError, Request, Response,
    routes::{Invitation, Role},
};
use lictor_io::{
    atomic_file, clock,
    pace::{RAPID, wait_until},
};

#[derive(Args)]
pub struct Invite {
    /// invite servers instead of client agents
    #[arg(long)]
    server: bool,
    /// invite client agents, and fail if the datacenter does not exist
    #[arg(long, conflicts_with = "server")]
    client: bool,
    /// invite into this datacenter (default: that of the agent); for a new one, invite its first server
    #[arg(long, value_name = "NAME")]
    datacenter: Option<String>,
    /// number of hosts that can join
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    uses: u32,
    /// time until the invitation expires
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    ttl: String,
    /// names of the services that the hosts may register, such as 'web,api-*'; the mesh needs names without *
    #[arg(long, value_name = "NAMES", default_value = "*")]
    services: String,
    /// let the servers remove each host when it leaves, or after an hour as failed; for containers and autoscaling
    #[arg(long)]
    ephemeral: bool,
    /// DNS name of the servers, so that the invitation outlasts their addresses
    #[arg(long, value_name = "NAME")]
    dns_name: Option<String>,
    /// keep the invitation in this file instead of printing it; one that is there stays if it fits, and is revoked otherwise
    #[arg(long = "output", value_name = "FILE", conflicts_with_all = ["list", "revoke"])]
    file: Option<PathBuf>,
    /// list the invitations that can be used
    #[arg(long, conflicts_with = "revoke")]
    list: bool,
    /// end the invitation with this ID; hosts that have used it stay
    #[arg(long, value_name = "ID")]
    revoke: Option<String>,
    #[command(flatten)]
    output: OutputFormat,
}

/// The invitation that the flags ask for.
struct Terms {
    role: Role,
    datacenter: String,
    services: Vec<String>,
}

/// The result of `-output`. It has no secret.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Kept {
    changed: bool,
    #[serde(flatten)]
    invitation: Invitation,
}

const CLOCK_DIFFERENCE: Duration = Duration::from_secs(60);
const CREATING: &str = "Error creating the invitation";
const LISTING: &str = "Error listing the invitations";

/// Returns the names of all datacenters, with that of the agent first.
pub async fn datacenters(client: &Client) -> Result<Vec<String>, Failure> {
    client.read(Request::get("/v1/catalog/datacenters")).await.context("Error reading the datacenters")
}

pub async fn invite(client: Client, flags: Invite) -> Outcome {
    if flags.list {
        return list(&client, &flags.output).await;
    }
    if let Some(id) = &flags.revoke {
        let id: uuid::Uuid =
            id.parse().map_err(|_| Failure::new("-revoke: expected an ID from `lictor invite -list`"))?;
        revoke(&client, &id.to_string()).await?;
        return print(format_args!("Revoked the invitation {id}. Hosts that have used it stay."));
    }
    let terms = choose_terms(&flags, &datacenters(&client).await?)?;
    let Some(path) = &flags.file else {
        let response = create(&client, &flags, &terms).await?;
        return flags.output.print(&response, CREATING, |created: Invitation| print(describe(&created)));
    };
    let kept = keep_in_file(&client, &flags, &terms, path).await?;
    if flags.output.is_json() {
        return print_serialized(&kept);
    }
    print(format_args!(
        "{} {}. It invites {}, until {}.",
        if kept.changed { "Wrote" } else { "Kept" },
        path.display(),
        describe_hosts(&kept.invitation),
        kept.invitation.expiration_time
    ))
}

/// `known` has the names of all datacenters, with that of the agent first.
fn choose_terms(flags: &Invite, known: &[String]) -> Result<Terms, Failure> {
    let own = known.first().cloned().unwrap_or_default();
    let datacenter = flags.datacenter.as_ref().map_or(own.clone(), |name| name.to_lowercase());
    let role = match (known.contains(&datacenter), flags.server) {
        (false, _) if flags.client => {
            let known = known.join(", ");
            return Err(Failure::new(format!(
                "-datacenter: found {datacenter:?}; with -client, expected one of {known}"
            )));
        }
        (false, _) => Role::Datacenter,
        (true, true) => Role::Server,
        (true, false) => Role::Client,
    };
    if role == Role::Client && datacenter != own && !flags.client && !flags.ephemeral {
        print_error(format_args!(
            "Warning: {datacenter} exists already, so this invites client agents. In a script, add -client or -server."
        ));
    }
    Ok(Terms { role, datacenter, services: service_names(&flags.services) })
}

async fn create(client: &Client, flags: &Invite, terms: &Terms) -> Result<Response, Failure> {
    let Terms { role, datacenter, services } = terms;
    let mut body = json!({"Role": role, "Datacenter": datacenter, "Uses": flags.uses, "TTL": flags.ttl, "Services": services});
    if flags.ephemeral {
        body["Ephemeral"] = true.into();
    }
    let mut request = Request::put("/v1/acl/invitation").body(body.to_string());
    if let Some(name) = &flags.dns_name {
        request = request.with("dns-name", name);
    }
    client.ok(request).await.context(CREATING)
}

async fn revoke(client: &Client, id: &str) -> Outcome {
    let request = Request::delete(format!("/v1/acl/invitation/{id}"));
    client.ok(request).await.context("Error revoking the invitation").map(drop)
}

/// Makes sure that a file has a usable invitation with these terms, and that its former one cannot be used besides.
async fn keep_in_file(client: &Client, flags: &Invite, terms: &Terms, path: &Path) -> Result<Kept, Failure> {
    let ttl = parse_duration(&flags.ttl).context("-ttl")?;
    if path == Path::new("-") {
        return Err(Failure::new(
            "-output: found -; expected a file. Without this flag, the invitation is printed",
        ));
    }
    let _lock = lock_directory_of(path).await.context(&format!("-output: {}", path.display()))?;
    let path = check_output(path).context("-output")?;
    let stored = atomic_file::read(&path).context("-output")?.unwrap_or_default();
    let mut former = None;
    if !stored.trim_ascii().is_empty() {
        let line = String::from_utf8_lossy(&stored).parse::<InvitationLine>();
        let line = line.context(&format!("-output: {} is not replaced", path.display()))?;
        let id = lictor_catalog::Invitation::id_of(line.secret).to_string();
        let open: Vec<Invitation> = read_open(client).await?.read().context(LISTING)?;
        former = open.into_iter().find(|open| open.id == id);
        let fits = |open: &mut Invitation| {
            has_terms(open, terms)
                && open.uses <= flags.uses
                && lasts(open, ttl)
                && open.ephemeral == flags.ephemeral
                && line.dns_name == flags.dns_name
        };
        if let Some(invitation) = former.take_if(fits) {
            return Ok(Kept { changed: false, invitation });
        }
    }

    let invitation: Invitation = create(client, flags, terms).await?.read().context(CREATING)?;
    if let Some(former) = former {
        revoke(client, &former.id).await?;
    }
    if let Err(error) = atomic_file::write(&path, format!("{}\n", invitation.invitation).as_bytes()) {
        revoke(client, &invitation.id).await?;
        return Err(error).context("-output");
    }
    // Only the file gets the secret.
    Ok(Kept { changed: true, invitation: Invitation { invitation: String::new(), ..invitation } })
}

/// Lets commands that write the same file take turns. The file itself cannot be locked, because it is replaced.
async fn lock_directory_of(path: &Path) -> io::Result<File> {
    const WAIT: Duration = Duration::from_secs(60);
    let directory = File::open(std::path::absolute(path)?.with_file_name(""))?;
    let lock = async || match directory.try_lock() {
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another program has locked its directory")),
        // Some file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    };
    wait_until(WAIT, RAPID, lock).await?;
    Ok(directory)
}

fn has_terms(invitation: &Invitation, terms: &Terms) -> bool {
    let has_services = BTreeSet::from_iter(&invitation.services) == BTreeSet::from_iter(&terms.services);
    invitation.role == terms.role && invitation.datacenter == terms.datacenter && has_services
}

/// Returns whether a host can use this for at least half of `ttl`, so that a script has time to hand it out.
/// It must not last longer than `ttl` either, except by a difference between the clocks.
fn lasts(invitation: &Invitation, ttl: Duration) -> bool {
    let end = chrono::DateTime::parse_from_rfc3339(&invitation.expiration_time);
    let now = clock::utc();
    !invitation.servers_removed
        && end.is_ok_and(|end| end >= now + ttl / 2 && end <= now + ttl + CLOCK_DIFFERENCE)
}

/// Splits the value of `-services` into names in lower case, without duplicates.
pub fn service_names(flag: &str) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let names = flag.split(',').map(|name| name.trim().to_lowercase());
    names.filter(|name| !name.is_empty() && seen.insert(name.clone())).collect()
}

/// Describes what a host with these services may register.
pub fn allowed_services(names: &[String]) -> String {
    match names {
        [] => "no services".into(),
        [all] if all == "*" => "services with any name except consul (-services narrows that)".into(),
        names => format!("the services {}", names.join(", ")),
    }
}

fn describe_hosts(invitation: &Invitation) -> String {
    let Invitation { role, datacenter, uses, ephemeral, .. } = invitation;
    let uses = *uses as usize;
    match role {
        Role::Datacenter => format!("the first server of the new datacenter {datacenter}"),
        Role::Server => format!("{} of {datacenter}", count(uses, "server")),
        Role::Client if *ephemeral => format!("{} of {datacenter}", count(uses, "ephemeral client agent")),
        Role::Client => format!("{} of {datacenter}", count(uses, "client agent")),
    }
}

fn describe(created: &Invitation) -> String {
    let Invitation { id, expiration_time, services, invitation, .. } = created;
    let hosts = describe_hosts(created);
    let services = allowed_services(services);
    let servers = invitation.parse::<InvitationLine>().map(|line| line.servers).unwrap_or_default();
    let servers = Vec::from_iter(servers.iter().map(ToString::to_string)).join(", ");
    format!(
        "This invites {hosts}, until {expiration_time}.\nEach host may register {services}.\nIt must reach a server at {servers}, and the servers must reach it.\nRun `sudo lictor init -` there, and paste this invitation. Keep it secret:\n\n  {invitation}\n\nTo revoke it, run `sudo lictor invite -revoke {id}`."
    )
}

/// Reads the invitations that can be used. If the primary datacenter does not respond, a linked one has copies.
async fn read_open(client: &Client) -> Result<Response, Failure> {
    /// Time limit for the primary datacenter, which is enough for an election there.
    const PRIMARY_WAIT: Duration = Duration::from_secs(10);
    let primary = client.primary_datacenter().await.context(LISTING)?;
    let request = || Request::get("/v1/acl/invitations");
    if primary.is_empty() {
        return client.ok(request()).await.context(LISTING);
    }
    let original = client.ok(request().with("dc", &primary).deadline(PRIMARY_WAIT)).await;
    if matches!(original, Err(ClientError::Failed(_) | ClientError::Status(500.., _)))
        && let Ok(copies) = client.ok(request()).await
    {
        print_error(format_args!(
            "Warning: the primary datacenter {primary} does not respond, so changes of invitations in other datacenters may be missing."
        ));
        return Ok(copies);
    }
    original.context(LISTING)
}

async fn list(client: &Client, output: &OutputFormat) -> Outcome {
    output.print(&read_open(client).await?, LISTING, |all: Vec<Invitation>| {
        let line = |it: &Invitation| {
            let Invitation { id, role, datacenter, uses, expiration_time, services, .. } = it;
            let role = if it.ephemeral { "ephemeral" } else { role.as_str() };
            format!("{id}\t{role}\t{datacenter}\t{uses}\t{expiration_time}\t{}", services.join(","))
        };
        let head = "ID\tRole\tDatacenter\tUses left\tExpires\tServices".to_string();
        print(table(&[head].into_iter().chain(all.iter().map(line)).collect::<Vec<_>>()))
    })
}
