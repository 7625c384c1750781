//! `lictor init`: makes this host the first server of a secured datacenter, or lets it join one with an invitation.

mod again;
pub mod at_start;
mod backup;
mod consul;
mod departure;
mod flags;
mod health;
mod host_state;
mod https;
pub mod journal;
pub mod layout;
mod left_backups;
pub mod permissions;
mod reach;
pub mod rejoin;
mod render;
pub mod reset;
pub mod secrets_file;
pub mod servers;
mod setup;
pub mod unit;
pub mod user;
mod way_back;

use std::{
    io::IsTerminal,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
};

use serde::Serialize;
use tokio::time::Instant;

use self::{
    backup::Backup,
    consul::ConsulAgent,
    host_state::HostState,
    layout::{
        ADMIN_TOKEN, AUTHORITY, CONFIG, HOST_KEY, Layout, SECRETS, SYSTEM_CONFIG, read_data, stored_secrets,
    },
    render::Own,
    servers::own_client,
    setup::{Before, Origin, Setup},
    user::User,
};
use super::{cert, dns_install};
use crate::{
    client::{Client, block_on},
    failure::{Failure, Outcome, ResultExt},
    output::{print_error, print_serialized, report},
};
use lictor_admission::{
    InvitationLine,
    host::{HostKey, KEY_FILE},
};
use lictor_catalog::HostRole;
use lictor_client::Request;
use lictor_config::{AddressSource, Config, Flags, UNPROTECTED_KEY, load, parse_flags};
use lictor_io::{atomic_file, host, net::reachable_address};

pub use flags::Init;

/// The output of `-format json`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Summary {
    changed: bool,
    node: String,
    datacenter: String,
    server: bool,
}

impl Summary {
    fn new(config: Config, changed: bool) -> Summary {
        Summary { changed, node: config.node_name, datacenter: config.datacenter, server: config.server }
    }
}

/// Maximum number of lines on standard input. Further ones are not read.
const INPUT_LINES_MAX: usize = 500;

pub fn init(mut flags: Init) -> Outcome {
    // A user who has mounted that directory into a container expects the files there.
    flags.dir = flags.dir.or_else(|| layout::volume().filter(|_| !Path::new(SYSTEM_CONFIG).exists()));
    flags.no_dns |= flags.trial;
    block_on(Box::pin(async {
        let summary = flags.output.with_reports(run(&flags)).await?;
        if flags.output.is_json() { print_serialized(&summary) } else { Ok(()) }
    }))
}

async fn run(flags: &Init) -> Result<Summary, Failure> {
    let failed = |text: String| Failure::new(format!("Error: {text}"));
    let is_system = flags.dir.is_none();
    let has_unit = is_system && unit::has_systemd();
    let connects_dns = is_system && !flags.no_dns;
    let mut setup = plan(flags).map_err(failed)?;
    if flags.restore.is_some() {
        backup::check_host(&setup.layout, flags.trial).map_err(failed)?;
    }
    if let Some(joined) = setup.layout.joined_by_agent() {
        let config = again::check_joined_agent(&setup, &joined).await.context("Error")?;
        return Ok(Summary::new(config, false));
    }
    let before = setup.check().map_err(failed)?;
    check_origin(&setup, flags, before.is_some()).await.map_err(failed)?;
    let takes_over = prepare_restore(&mut setup, flags, before.is_some()).await.map_err(failed)?;
    let former_state = HostState::read(&setup.layout, has_unit).await;
    // A host of 0.1.0 has not stored its flag.
    let keeps_dns = before.is_none() && (flags.https || setup.layout.host().is_some_and(|host| host.no_dns));
    let connects_dns = connects_dns && !keeps_dns;

    // Write the files, or repair those of an earlier run.
    if before.is_some() {
        setup.find_servers().await;
        match (&setup.origin, &setup.consul) {
            (Origin::Invited(line), Some(consul)) => {
                consul.check(line, &setup.layout).await.map_err(failed)?
            }
            (Origin::Invited(_), None) => {
                consul::check_absent(&setup.layout, &setup.own.node).map_err(failed)?
            }
            _ => {}
        }
        if connects_dns {
            add_listener(&mut setup).map_err(failed)?;
        }
        find_address(&mut setup).await.map_err(failed)?;
    }
    if has_unit {
        unit::create_user().await.map_err(failed)?;
    }
    setup.owner = User::find().filter(|_| is_system);
    match &before {
        Some(before) => create(&setup, before, has_unit).await.map_err(failed)?,
        None => repair(&setup, flags).await.map_err(failed)?,
    }
    let adds_https =
        flags.https && before.is_none() && https::turn_on(&setup.layout, has_unit).await.map_err(failed)?;

    // A new host can give its use of the invitation back only for a short time.
    let deadline = if before.is_some() { Instant::now() } else { setup.deadline };
    let client = match (start(&setup.layout, has_unit, deadline).await, &before) {
        (Ok(client), _) => client,
        (Err(error), None) if adds_https => {
            return Err(failed(https::take_back(&setup.layout, has_unit, error).await));
        }
        (Err(error), None) => return Err(failed(error)),
        (Err(error), Some(before)) => {
            let log = match has_unit && unit::stop().await.and(unit::remove().await).is_ok() {
                true => "\n`journalctl -u lictor` has the whole log.",
                false => "",
            };
            return Err(failed(setup.take_back(before, &format!("{error}{log}")).await));
        }
    };
    if before.is_none() {
        // The agent may have started for the first time since its upgrade.
        keep_key(&setup.layout)
            .and_then(|()| permissions::apply(&setup.layout, setup.owner))
            .map_err(failed)?;
    }
    let is_running = client.is_some();
    let mut changed = HostState::read(&setup.layout, has_unit).await != former_state || takes_over;
    let trusted = match &client {
        Some(client) if flags.trust => cert::trust_host(client, &setup.layout.config).await,
        _ => Ok(false),
    };
    if let Some(client) = client.filter(|_| connects_dns) {
        let kept = "The agent runs, but programs of this host do not find it yet. Run the same command again, or `lictor dns install -apply`.";
        changed |= dns_install::connect_host(client)
            .await
            .map_err(|error| failed(format!("{}\n{kept}", error.text)))?;
    }
    let kept = "The agent runs, but this host does not trust the certificates of services yet. Run `lictor cert trust`.";
    changed |= trusted.map_err(|error| failed(format!("{error}\n{kept}")))?;
    report(next_steps(&setup, is_system, is_running, connects_dns));
    if flags.trust && !is_running {
        print_error("-trust needs the agent, so run `lictor cert trust` after its start.");
    }
    Ok(Summary::new(setup.layout.load().map_err(failed)?, changed))
}

/// Checks the invitation, or the lack of one, before anything changes. With `-wait`, a new host waits here for its servers.
async fn check_origin(setup: &Setup, flags: &Init, is_new: bool) -> Result<(), String> {
    match (&setup.origin, is_new) {
        (Origin::Invited(line), false) => again::check_invitation(&setup.layout, &setup.layout.load()?, line)
            .await
            .map_err(|mismatch| mismatch.to_string()),
        (Origin::Invited(line), true) if flags.wait.is_some() => {
            reach::wait_for_servers(line, setup.bind(), setup.deadline).await
        }
        (Origin::First { .. }, true) if flags.join => {
            Err("-join: found no invitation; expected one from `lictor init -`, -invitation-file or LICTOR_INVITATION"
                .into())
        }
        (Origin::First { .. }, true) if at_start::is_variable_empty() => {
            Err("LICTOR_INVITATION is empty; expected an invitation. To create a new datacenter, unset the variable".into())
        }
        _ => Ok(()),
    }
}

/// Reads the snapshot for a new host. Returns whether `-take-over` has changed a host that is set up.
async fn prepare_restore(setup: &mut Setup, flags: &Init, is_new: bool) -> Result<bool, String> {
    match (&mut setup.origin, &flags.restore) {
        (Origin::First { datacenter, backup, .. }, Some(path)) if is_new => {
            if flags.trial {
                backup::check_isolation(&setup.layout, setup::entries(&setup.layout.config))?;
            }
            *backup = Some(Backup::read(path, flags, datacenter, &setup.own.node).await?.into());
            Ok(false)
        }
        (Origin::Invited(_), _) if flags.trial => {
            Err("-trial: found an invitation in LICTOR_INVITATION; expected none".into())
        }
        _ if flags.take_over => {
            let is_changed = backup::take_over(&setup.layout.data)?;
            report("This server takes over: it attracts each host that loses its servers.");
            Ok(is_changed)
        }
        _ => Ok(false),
    }
}

fn plan(flags: &Init) -> Result<Setup, String> {
    let layout = Layout::of_flag(flags.dir.clone())?;
    // A script may have deleted its invitation after the first run.
    let is_optional = flags.join && (layout.is_set_up() || layout.joined_by_agent().is_some());
    let invitation = match &flags.invitation[..] {
        [] if is_optional && flags.invitation_file.as_ref().is_some_and(|path| !Path::new(path).exists()) => {
            None
        }
        [] => at_start::given(flags.invitation_file.as_deref())?,
        [word] if word == "-" => Some(read_input()),
        [word] if !word.contains("lictor1-") && Path::new(word).is_file() => {
            return Err(format!("{word} is a file; pass it with -invitation-file"));
        }
        words => Some(words.join(" ")),
    };
    let invitation = invitation.filter(|text| !(is_optional && text.trim().is_empty()));
    let consul = match (&flags.from_consul[..], &invitation) {
        ([], _) => None,
        (_, None) => return Err("-from-consul needs an invitation from `lictor invite`".into()),
        (paths, Some(_)) => Some(ConsulAgent::read(paths).map_err(|error| format!("-from-consul: {error}"))?),
    };
    let of_consul = consul.as_ref().map(ConsulAgent::config);

    // The defaults and the checks are those of the agent.
    let mut arguments = vec![format!("-data-dir={}", layout.data.display())];
    let node = flags.node.as_ref().or(of_consul.map(|config| &config.node_name));
    arguments.extend(node.map(|name| format!("-node={name}")));
    arguments.extend(flags.datacenter.as_ref().map(|name| format!("-datacenter={name}")));
    let config = load_defaults(&arguments)?;
    let origin = match invitation {
        Some(text) => Origin::Invited(text.parse()?),
        None => Origin::First {
            datacenter: config.datacenter,
            domain: flags.domain.clone().unwrap_or_else(|| "consul".into()),
            is_recovery: flags.restore.is_some() && !flags.trial,
            backup: None,
        },
    };
    let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
    let default_http = consul.as_ref().map_or((loopback, 8500).into(), |consul| consul.http_addr);
    let http_addr = SocketAddr::new(flags.client.unwrap_or(default_http.ip()), default_http.port());
    let http_addr = reachable_address(http_addr).to_string();
    let own = Own {
        node: config.node_name,
        has_data_dir: true,
        bind: flags.bind,
        client: flags.client,
        dns: None,
        host_port: None,
        advertise: flags.advertise,
        advertise_wan: flags.advertise_wan,
        wants_https: !flags.no_https,
    };
    Ok(Setup {
        layout,
        origin,
        own,
        http_addr,
        no_dns: flags.no_dns,
        address: None,
        owner: None,
        consul,
        deadline: Instant::now() + flags.wait.unwrap_or_default(),
        packaged_file: None,
    })
}

/// Reads standard input up to the end of an invitation. On a terminal, an empty line after its start also ends it.
fn read_input() -> String {
    let is_terminal = std::io::stdin().is_terminal();
    if is_terminal {
        print_error("Paste the invitation, and press Enter:");
    }
    let mut text = String::new();
    for _ in 0..INPUT_LINES_MAX {
        let line = host::read_line().unwrap_or_default();
        text += &line;
        let is_over = line.is_empty() || is_terminal && line.trim().is_empty() && text.contains("lictor1-");
        if is_over || text.len() as u64 >= host::INPUT_BYTES_MAX || text.parse::<InvitationLine>().is_ok() {
            break;
        }
    }
    text
}

/// Returns the configuration of an agent with only these flags. Its address and its protection are decided later.
fn load_defaults(arguments: &[String]) -> Result<Config, String> {
    let flags = Flags {
        own_address: Some(Ipv4Addr::LOCALHOST.into()),
        ignored_security: vec![UNPROTECTED_KEY.into()],
        ..parse_flags(arguments).map_err(|error| error.to_string())?
    };
    load(&flags).map_err(|errors| errors.to_string())
}

/// Gives the agent the listener that the resolver of this host needs, before an invitation is spent.
fn add_listener(setup: &mut Setup) -> Result<(), String> {
    let advice = "Nothing was changed. With -no-dns, lictor leaves the resolver alone.";
    let listener = dns_install::examine::listener().map_err(|error| format!("{error}.\n{advice}"))?;
    let of_consul = setup.consul.as_ref().map_or(&[][..], |consul| &consul.config().agent.dns_addrs);
    setup.own.host_port = listener.map(|address| address.port());
    setup.own.dns = listener.filter(|address| !of_consul.contains(address));
    Ok(())
}

/// Checks the address in `-bind`, or chooses one, before an invitation is spent.
async fn find_address(setup: &mut Setup) -> Result<(), String> {
    let bind = setup.bind();
    bind.map(reach::check_bind).transpose()?;
    let server = match &setup.origin {
        Origin::Invited(line) => Some(reach::connect_to_any(&line.servers, bind).await?),
        Origin::First { .. } => None,
    };
    let is_chosen =
        setup.consul.as_ref().is_none_or(|consul| consul.config().address_source == AddressSource::Chosen);
    setup.address = (bind.is_none() && is_chosen).then(|| reach::choose_address(server)).transpose()?;
    // `-advertise` also sets `bind_addr`, because with only `advertise_addr` the agent would listen on all addresses.
    let chosen = setup.address.as_ref().map(|choice| choice.ip);
    if let Some((advertised, own)) = setup.own.advertise.zip(bind.or(chosen)) {
        reach::check_advertise(advertised, own)?;
        setup.own.bind = setup.own.bind.or(chosen);
    }
    Ok(())
}

/// Writes the files of a new host, and checks that it reaches the gossip of its servers. If this command starts the agent, it
/// also checks that a server can connect back. Otherwise the agent may later get other ports from its flags.
async fn create(setup: &Setup, before: &Before, starts_agent: bool) -> Result<(), String> {
    let joined = setup.create(before).await?;
    let members = if joined.role == HostRole::Datacenter { &joined.primary_servers } else { &joined.servers };
    if !members.is_empty()
        && let Err(error) = reach::connect_to_any(members, setup.bind()).await
    {
        return Err(setup.take_back(before, &format!("{error} Gossip also needs it for UDP.")).await);
    }
    if starts_agent && let Err(error) = way_back::check(setup, joined.role).await {
        return Err(setup.take_back(before, &error).await);
    }
    let role = match (joined.role, &setup.origin) {
        (HostRole::Client, _) => "a client agent",
        (HostRole::Server, Origin::Invited(_)) => "a server",
        _ => "the first server",
    };
    let address = setup.own.advertise.or(setup.bind()).or(setup.address.as_ref().map(|choice| choice.ip));
    let address = address.map(|ip| format!(", at {ip}")).unwrap_or_default();
    report(format!("{} is {role} of {}{address}.", setup.own.node, joined.datacenter));
    report(format!("Wrote {} and {SECRETS}.", setup.layout.file(CONFIG).display()));
    if setup.own.wants_https && !joined.signs_https {
        report("HTTPS stays off, because the servers were secured by hand.");
    }
    Ok(())
}

/// Repairs the files of a host that is set up, and names the flags that come too late.
async fn repair(setup: &Setup, flags: &Init) -> Result<(), String> {
    let path = setup.layout.file(CONFIG);
    report(format!("This host is set up already; {} stays as it is.", path.display()));
    // The start of the agent reports an invalid configuration.
    let config = setup.layout.load();
    let ignored = config.as_ref().map(|config| again::ignored_flags(flags, config)).unwrap_or_default();
    if !ignored.is_empty() {
        print_error(format_args!(
            "Ignored {}, because such flags apply only to a new host.",
            ignored.join(", ")
        ));
    }
    keep_key(&setup.layout)?;
    if let Some(authorities) = stored_secrets(&setup.layout.data).rotated_authorities()
        && atomic_file::read(&setup.layout.file(AUTHORITY))?.as_deref() != Some(authorities.as_bytes())
    {
        atomic_file::write(&setup.layout.file(AUTHORITY), authorities.as_bytes())?;
    }
    permissions::apply(&setup.layout, setup.owner)?;
    if let Ok(config) = &config
        && secrets_file::repair(&setup.layout, config)?
    {
        permissions::make_secret(&setup.layout.file(SECRETS), setup.owner)?;
        // A stopped agent reads the file at its start, and a failed reload is a problem that the next step reports.
        let _is_reloaded = own_client(&setup.layout, config)?.send(Request::put("/v1/agent/reload")).await;
    }
    Ok(())
}

/// Gives a host of 0.1.0 a key that outlasts its data directory. That is the one of its agent, which can write nowhere else.
fn keep_key(layout: &Layout) -> Result<(), String> {
    let path = layout.file(HOST_KEY);
    match read_data(&layout.data, KEY_FILE).filter(|_| !path.exists()) {
        Some(bytes) => atomic_file::write(
            &path,
            HostKey::parse(String::from_utf8_lossy(&bytes).into())?.pem().as_bytes(),
        ),
        None => Ok(()),
    }
}

/// Starts the unit, and waits until the agent is healthy. Returns `None` if there is no unit, and no agent runs.
async fn start(layout: &Layout, has_unit: bool, deadline: Instant) -> Result<Option<Client>, String> {
    let config = layout.load()?;
    let client = own_client(layout, &config)?;
    if has_unit {
        unit::write().await?;
        let was_running = unit::show("ActiveState").await.trim() == "active";
        unit::start().await?;
        if !was_running {
            report("Started lictor.service.");
        }
    } else if client.send(Request::get("/v1/status/leader")).await.is_err() {
        return Ok(None);
    }
    health::wait_until_healthy(&client, layout, &config, deadline).await?;
    report(format!("{} is a healthy member of {}.", config.node_name, config.datacenter));
    Ok(Some(client))
}

fn next_steps(setup: &Setup, is_system: bool, is_running: bool, connects_dns: bool) -> String {
    let (directory, admin) = (setup.layout.config.display(), setup.layout.file(ADMIN_TOKEN));
    let (sudo, mut lines) = (if is_system { "sudo " } else { "" }, Vec::new());
    if admin.exists() {
        lines.push(format!(
            "\nThe administrator's token is in {}. Keep a copy in a safe place.",
            admin.display()
        ));
    }
    lines.push("\nNext:".into());
    if !is_running {
        lines.push(format!("  {sudo}lictor agent -config-dir={directory}"));
        lines.extend(connects_dns.then(|| "  sudo lictor dns install -apply".into()));
    }
    lines.extend((!is_system).then(|| format!("  export LICTOR_DIR={directory}")));
    lines.push(format!("  {sudo}lictor status"));
    if admin.exists() {
        lines.push(format!("  {sudo}lictor ui                        # a link to the web UI"));
        lines.push(format!("  {sudo}lictor invite -server -uses 2    # two further servers"));
        lines.push(format!("  {sudo}lictor invite -uses 50 -ttl 24h  # client agents"));
    }
    if setup.own.advertise_wan.is_some() {
        lines.push("\nDNS in other datacenters returns the local address of this host, which they may not reach. To return the address of -advertise-wan, set `translate_wan_addrs = true` on their agents.".into());
    }
    if setup.is_trial() {
        lines.push("\nThis is an isolated copy, with its own authorities, gossip key and admin.token. All other tokens and all addresses in it are those of production, so protect it like the backup.".into());
        let flag = if is_system { String::new() } else { format!(" -dir={directory}") };
        lines.push(format!(
            "End the drill with `{sudo}lictor reset -force{flag}`, and delete the backups that it keeps."
        ));
    }
    if let Origin::First { is_recovery: true, domain, .. } = &setup.origin {
        lines.push(format!(
            "\nThis server has the domain {domain}. If your other hosts have another one, reset this server, and restore with -domain."
        ));
        lines.push(format!(
            "\nThe data is that of the snapshot. Copy your admin.token to {}, and then:",
            admin.display()
        ));
        lines.push(format!("  {sudo}lictor remove NAME             # each lost server with another name"));
        lines.push(format!("  {sudo}lictor invite -server -uses 2"));
        lines.push("Other datacenters need `lictor force-leave -wan` for the lost servers, and `lictor join -wan` with this address on each of their servers.".into());
        lines.push(format!(
            "\nA snapshot has no configuration, so new backups stay on this host. Set `upload` again in {}, also on each further server, and run `{sudo}lictor reload`. The same holds for `external_checks`.",
            setup.layout.file(CONFIG).display()
        ));
    }
    lines.join("\n")
}
