//! `lictor dns install`: makes the resolver of this host forward the domain of the catalog to lictor, and tests it with
//! a query. `plan` decides which files to change, and this file carries the plan out.

#![expect(clippy::disallowed_methods, reason = "these commands change the real host, and are not simulated")]

mod containers;
mod describe;
mod detect;
pub mod examine;
mod files;
mod link;
mod owner;
mod plan;
mod render;
mod reverse;
mod snippet;
mod system;
mod verify;

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
};

use clap::Args;

use crate::{
    client::Client,
    failure::{Failure, Outcome},
    output::{print, print_error, report},
};
use describe::{action, revert, show};
use files::{Change, Files, State};
use lictor_agent::{
    host::{resolv_conf, resolver::look_up},
    sockets::port_conflict,
};
use lictor_dns::PRIVATE_NETWORKS;
use lictor_io::net::name_servers;
use owner::Owner;
use render::{Forwarding, Resolver, Snippet};
use system::{Host, ToolResult};
use verify::OutsideName;

#[derive(Args)]
pub struct Install {
    /// print the changes without making them; also works with -undo
    #[arg(long)]
    dry_run: bool,
    /// make the changes, reload the resolver and test it with queries
    #[arg(long)]
    apply: bool,
    /// remove all changes of earlier runs, for every resolver
    #[arg(long)]
    undo: bool,
    /// configure Docker and podman instead, so that their containers resolve services; also works with -undo
    #[arg(long, conflicts_with_all = ["resolver", "server", "reverse", "ask"])]
    containers: bool,
    /// resolver to configure: systemd-resolved, dnsmasq, unbound, bind, NetworkManager (its dnsmasq) or resolv.conf (default: the one in use)
    #[arg(long, value_name = "NAME")]
    resolver: Option<String>,
    /// DNS domain to forward (default: that of the agent, or consul)
    #[arg(long)]
    domain: Option<String>,
    /// address of lictor's DNS server (default: that of the agent, or 127.0.0.1:8600; port 53 for resolv.conf)
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = parse_address)]
    server: Vec<SocketAddr>,
    /// also forward reverse lookups for this network, such as 10.0.0.0/8, or private for all private networks;
    /// repeatable
    #[arg(long, value_name = "NETWORK")]
    reverse: Vec<String>,
    /// address of the resolver for the test query (default: the one that programs of this host use)
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = parse_address)]
    ask: Option<SocketAddr>,
    /// name outside the catalog that must still resolve after the change
    #[arg(long, value_name = "NAME", default_value = "example.com")]
    outside: String,
    /// change files below this directory instead of /, and do not reload the resolver
    #[arg(long, value_name = "DIRECTORY", default_value = "/")]
    root: PathBuf,
    #[arg(skip)]
    is_for_init: bool,
}

/// Maximum length of the name in `-outside`. The test adds a label to it.
const OUTSIDE_BYTES_MAX: usize = 200;
const MUSL: &str = "Warning: this host uses musl, which asks all name servers at once, so the others will sometimes deny a service. Move them from /etc/resolv.conf into `recursors`, and run `lictor reload`.";
const KEPT: &str = "The changed files were kept. Revert with `lictor dns install -undo`.";

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse().map_err(|_| "expected ADDRESS:PORT")
}

impl Install {
    /// Returns the flags with which `lictor init` connects the host.
    fn apply() -> Install {
        let (outside, root) = ("example.com".into(), "/".into());
        let (resolver, domain, ask) = (None, None, None);
        Install {
            dry_run: false,
            apply: true,
            undo: false,
            containers: false,
            is_for_init: true,
            resolver,
            domain,
            server: Vec::new(),
            reverse: Vec::new(),
            ask,
            outside,
            root,
        }
    }
}

/// Does the same as `lictor dns install -undo`.
pub fn undo() -> Outcome {
    uninstall(&Host::new("/".into()), false)
}

pub async fn install(client: Client, flags: Install) -> Outcome {
    if flags.apply && (flags.undo || flags.dry_run) {
        return Err(Failure::new("dns install: -apply cannot be combined with -undo or -dry-run"));
    }
    if let [_, .., last] = flags.server[..] {
        print_error(format_args!(
            "Warning: found {} flags -server; expected one, so only {last} is used. To survive the loss of a server, run a client agent on this host, and leave -server out.",
            flags.server.len()
        ));
    }
    let needs_agent = !flags.undo && (flags.domain.is_none() || flags.server.is_empty());
    let agent = if needs_agent { agent_settings(&client).await } else { AgentSettings::default() };
    let host = Host::new(flags.root.clone());
    match (flags.undo, flags.containers) {
        (true, true) => containers::undo(&host, flags.dry_run, true),
        (true, false) => uninstall(&host, flags.dry_run),
        (false, true) => {
            let domain = flags.domain.or(agent.domain).unwrap_or_else(|| "consul".into());
            containers::install(&host, &domain, flags.apply)
        }
        (false, false) => connect(&flags, &agent, &host).await.map(drop),
    }
}

/// Connects the resolver of this host for `lictor init`. Returns whether that has changed anything.
pub async fn connect_host(client: Client) -> Result<bool, Failure> {
    connect(&Install::apply(), &agent_settings(&client).await, &Host::new("/".into())).await
}

async fn connect(flags: &Install, agent: &AgentSettings, host: &Host) -> Result<bool, Failure> {
    let resolver = host.refine(resolver(flags, host)?);
    let forwarding = forwarding(flags, agent, resolver)?;
    let mut has_changed = change_resolver(flags, agent, resolver, &forwarding)?;
    if flags.apply && host.is_running_system() {
        has_changed |= containers::update_link(host)?;
        test_programs(flags, host, resolver, &forwarding.domain).await?;
    }
    Ok(has_changed)
}

/// What the running agent says about its DNS server.
#[derive(Default)]
struct AgentSettings {
    domain: Option<String>,
    listeners: Vec<SocketAddr>,
    host_port: Option<u64>,
}

/// Looks a name up as programs do. Only `lictor init` needs that to work, because a resolver may serve other hosts.
async fn test_programs(flags: &Install, host: &Host, resolver: Resolver, domain: &str) -> Outcome {
    let has_musl = host.read("/bin/sh").ok().flatten().is_some_and(|program| program.contains("/ld-musl-"));
    if has_musl && planned_name_servers(host, &[]).is_ok_and(|servers| servers.len() > 1) {
        print_error(MUSL);
        return Ok(());
    }
    let Err(problem) = look_up(domain).await else { return Ok(()) };
    let advice = examine::check_asked(host, resolver).err();
    let advice =
        advice.unwrap_or("Check the line `hosts` in /etc/nsswitch.conf, and a cache such as nscd".into());
    let text = format!("programs of this host do not find services: {problem}. {advice}.");
    if flags.is_for_init {
        return Err(Failure::new(text));
    }
    print_error(format_args!("Warning: {text}"));
    Ok(())
}

/// Returns whether it has changed a file or reloaded the resolver.
fn change_resolver(
    flags: &Install,
    agent: &AgentSettings,
    resolver: Resolver,
    forwarding: &Forwarding,
) -> Result<bool, Failure> {
    let host = Host::new(flags.root.clone());
    let snippets = render::render(resolver, forwarding).map_err(Failure::new)?;
    let changes = plan::install(resolver, forwarding, &host).map_err(Failure::new)?;
    if !resolver.is_direct() {
        check_reverse(flags, forwarding)?;
    }
    if changes.is_empty() {
        report(format!("{}: already configured, nothing to change.", resolver.name()));
    }
    if !flags.apply {
        changes.iter().for_each(|change| show(change, &snippets));
        report("Nothing was changed. Run the command with -apply to make the changes.");
        return Ok(false);
    }
    if !host.is_running_system() {
        write(&host, resolver, &changes, &snippets)?;
        let tested = match flags.ask {
            Some(at) => {
                test_resolver(at, forwarding, None).map_err(|text| Failure::new(format!("{text}\n{KEPT}")))
            }
            None => print("The resolver was not reloaded or tested, because -root is set."),
        };
        return tested.map(|()| !changes.is_empty());
    }
    let at = flags.ask.unwrap_or(resolver_address(resolver, forwarding));
    let unchanged = |text: String| Failure::new(format!("{text}\nNothing was changed."));
    check_agent(resolver, forwarding).map_err(unchanged)?;
    let outside = match resolver {
        Resolver::ResolvConf(_) => {
            let mut former = planned_name_servers(&host, &changes).map_err(unchanged)?;
            former.retain(|server| *server != forwarding.server && !agent.listeners.contains(server));
            // The test queries use UDP.
            let needs_tcp = host
                .read(resolv_conf::PATH)
                .is_ok_and(|text| resolv_conf::has_option(&text.unwrap_or_default(), "use-vc"));
            match (!needs_tcp).then(|| check_former_servers(&former, &flags.outside)) {
                Some(Err(problem)) if !flags.is_for_init => return Err(unchanged(problem)),
                Some(Ok(outside)) => outside,
                Some(Err(_)) | None => {
                    report(format!(
                        "Outside names are not tested, because {} does not resolve over UDP.",
                        flags.outside
                    ));
                    None
                }
            }
        }
        // The change cannot break names that do not resolve now.
        _ => OutsideName::find(&[at], &flags.outside).ok(),
    };
    write(&host, resolver, &changes, &snippets)?;
    // Another program may have overwritten the file since an earlier run.
    let is_current = changes.is_empty()
        && first_server(&host, resolver, forwarding).is_ok()
        && verify::has_zone(at, &forwarding.domain);
    let is_reloaded = is_current || reload(&host, resolver, true)?;
    // The link replaces the global server that an earlier version has configured.
    let replaces_global =
        resolver == Resolver::ResolvedLink && changes.iter().any(|change| change.after == State::Missing);
    let reload_global =
        || replaces_global.then(|| reload(&host, Resolver::SystemdResolved, false)).transpose();
    reload_global()?;
    let tested = verify::eventually(|| first_server(&host, resolver, forwarding))
        .and_then(|()| test_resolver(at, forwarding, outside.as_ref()));
    let Err(text) = tested else { return Ok(!is_current) };
    let result = if changes.is_empty() {
        "Nothing was changed.".into()
    } else if !is_reloaded {
        KEPT.into()
    } else {
        let reverted = revert(&host, &changes);
        let has_link =
            resolver == Resolver::ResolvedLink && host.state(link::UNIT_PATH) != Ok(State::Missing);
        reload(&host, resolver, has_link)
            .and_then(|_| reload_global())
            .map_or_else(|failure| format!("{reverted}\n{}", failure.text), |_| reverted.clone())
    };
    Err(Failure::new(format!("{text}\n{result}")))
}

/// Checks that `/etc/resolv.conf` leads to the agent, if programs are to ask it directly.
fn first_server(host: &Host, resolver: Resolver, forwarding: &Forwarding) -> Result<(), String> {
    if !resolver.is_direct() {
        return Ok(());
    }
    let connection = resolv_conf::Connection { agent: forwarding.server, first: forwarding.server };
    connection.check(&host.read(resolv_conf::PATH)?.unwrap_or_default())
}

/// Makes the changes, and reverts them if the resolver rejects its new configuration.
fn write(host: &Host, resolver: Resolver, changes: &[Change], snippets: &[Snippet]) -> Outcome {
    host.apply(changes).map_err(Failure::new)?;
    changes.iter().for_each(|change| report(format!("{}: {}.", change.path, action(change))));
    match host.check(resolver, snippets) {
        ToolResult::Failed(text) => Err(Failure::new(format!("{text}\n{}", revert(host, changes)))),
        ToolResult::Success | ToolResult::NotAvailable => Ok(()),
    }
}

/// Checks that the agent answers at the address to which queries will be sent.
fn check_agent(resolver: Resolver, Forwarding { server, domain, .. }: &Forwarding) -> Result<(), String> {
    verify::query_soa(*server, domain).map_err(|problem| {
        let text = format!("lictor does not answer for {domain} at {server} ({problem}).");
        if !resolver.is_direct() {
            return format!("{text} Start the agent, or set -server and -domain.");
        }
        let holders = port_conflict::holders("UDP", *server);
        let holder =
            holders.first().map(|holder| format!(" The port is used by {holder}.")).unwrap_or_default();
        format!("{text}{holder} {}", render::steps_for_port_53(server.ip()))
    })
}

/// Returns the name servers that `/etc/resolv.conf` has after the changes.
fn planned_name_servers(host: &Host, changes: &[Change]) -> Result<Vec<SocketAddr>, String> {
    Ok(match changes.iter().find(|change| change.path == resolv_conf::PATH) {
        Some(Change { after: State::File(file), .. }) => name_servers(&file.text),
        _ => name_servers(&host.read(resolv_conf::PATH)?.unwrap_or_default()),
    })
}

/// Checks that the name servers which become the recursors resolve an outside name. `None` if there are none.
fn check_former_servers(former: &[SocketAddr], name: &str) -> Result<Option<OutsideName>, String> {
    if former.is_empty() {
        report(
            "/etc/resolv.conf has no other name server, so outside names need `recursors`, and fail while the agent is stopped.",
        );
        return Ok(None);
    }
    OutsideName::find(former, name).map(Some).map_err(|problems| {
        format!(
            "No name server in /etc/resolv.conf resolves {name} ({problems}). Correct that file, or set -outside to a name that they know."
        )
    })
}

fn uninstall(host: &Host, dry_run: bool) -> Outcome {
    // `lictor reset` still needs the agent, and its listener is useless without the link.
    containers::undo(host, dry_run, false)?;
    let (changes, resolvers) = plan::undo(host).map_err(Failure::new)?;
    if changes.is_empty() {
        report("Found no changes of `lictor dns install`.");
    }
    if dry_run {
        changes.iter().for_each(|change| report(format!("{} would be {}.", change.path, action(change))));
        return Ok(());
    }
    host.apply(&changes).map_err(Failure::new)?;
    changes.iter().for_each(|change| report(format!("{}: {}.", change.path, action(change))));
    if host.is_running_system() {
        resolvers.into_iter().try_for_each(|resolver| reload(host, resolver, false).map(drop))?;
    }
    Ok(())
}

fn forwarding(flags: &Install, agent: &AgentSettings, resolver: Resolver) -> Result<Forwarding, Failure> {
    let domain = flags.domain.clone().or(agent.domain.clone()).unwrap_or_else(|| "consul".into());
    let domain = domain.trim_matches('.').to_ascii_lowercase();
    let is_label = |label: &str| {
        let known = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..=63).contains(&label.len()) && label.bytes().all(known)
    };
    if domain.len() > 253 || !domain.split('.').all(is_label) {
        return Err(Failure::new(format!(
            "-domain: found {domain:?}; expected a domain name such as consul"
        )));
    }
    let outside = flags.outside.trim_end_matches('.').to_ascii_lowercase();
    if outside.len() > OUTSIDE_BYTES_MAX || !outside.split('.').all(is_label) {
        let expected =
            format!("expected a domain name such as example.com, with at most {OUTSIDE_BYTES_MAX} bytes");
        return Err(Failure::new(format!("-outside: found {outside:?}; {expected}")));
    }
    let mut reverse = Vec::new();
    for network in &flags.reverse {
        let networks = if network == "private" { PRIVATE_NETWORKS.to_vec() } else { vec![network.as_str()] };
        for network in networks {
            let zones = reverse::zones(network).map_err(|text| Failure::new(format!("-reverse: {text}")))?;
            // Two networks may overlap, and resolvers reject a zone that is configured twice.
            reverse.extend(zones.into_iter().filter(|zone| !reverse.contains(zone)).collect::<Vec<_>>());
        }
    }
    let is_file = resolver.is_direct();
    // Another address, such as that of a bridge, may not always exist.
    let rank = |server: &&SocketAddr| {
        is_file.then(|| (server.port() != 53, !reachable(**server).ip().is_loopback()))
    };
    let reserved = agent.listeners.iter().find(|server| agent.host_port == Some(server.port().into()));
    let reserved = reserved.filter(|_| examine::is_own_stub(resolver));
    let agent_server = reserved.or_else(|| agent.listeners.iter().min_by_key(rank)).copied();
    let server = flags
        .server
        .last()
        .copied()
        .or(agent_server)
        .unwrap_or((Ipv4Addr::LOCALHOST, if is_file { 53 } else { 8600 }).into());
    Ok(Forwarding { domain, server: reachable(server), reverse })
}

/// Checks that the agent is authoritative for the reverse zones that will be forwarded to it. Otherwise it refuses
/// unknown names, and resolvers turn that into SERVFAIL.
fn check_reverse(flags: &Install, forwarding: &Forwarding) -> Outcome {
    let setting = format!("lictor {{ dns {{ reverse = {:?} }} }}", flags.reverse);
    for zone in &forwarding.reverse {
        let server = forwarding.server;
        let (is_known, problem) = match verify::is_authoritative(server, zone) {
            Ok(true) => continue,
            Ok(false) => (true, format!("The agent at {server} is not authoritative for {zone}.")),
            Err(error) => (false, format!("The agent at {server} cannot be checked ({error}).")),
        };
        let text = format!("{problem} Its configuration must contain this line:\n    {setting}");
        if flags.apply && is_known {
            return Err(Failure::new(format!("{text}\nNothing was changed.")));
        }
        report(text);
        break;
    }
    Ok(())
}

/// Replaces a wildcard address by the loopback address, because queries cannot be sent to a wildcard.
fn reachable(server: SocketAddr) -> SocketAddr {
    match server.ip() {
        ip if !ip.is_unspecified() => server,
        IpAddr::V4(_) => (Ipv4Addr::LOCALHOST, server.port()).into(),
        IpAddr::V6(_) => (Ipv6Addr::LOCALHOST, server.port()).into(),
    }
}

/// Returns the settings of the running agent. If it cannot be reached, the defaults apply.
async fn agent_settings(client: &Client) -> AgentSettings {
    let agent = match client.agent_info().await {
        Ok(agent) => agent,
        Err(error) => {
            print_error(format_args!("Using the default domain and address: {error}"));
            return Default::default();
        }
    };
    let settings = &agent["DebugConfig"];
    let addrs = settings["DNSAddrs"].as_array().into_iter().flatten();
    let addrs = addrs.filter_map(|addr| addr.as_str()?.strip_prefix("udp://")?.parse().ok());
    AgentSettings {
        domain: settings["DNSDomain"].as_str().map(String::from),
        listeners: addrs.collect(),
        host_port: settings["DNSHostPort"].as_u64(),
    }
}

fn resolver(flags: &Install, host: &Host) -> Result<Resolver, Failure> {
    let resolver = match &flags.resolver {
        Some(name) => Resolver::from_name(name).ok_or_else(|| {
            let known = render::RESOLVERS.map(Resolver::name).join(", ");
            Failure::new(format!("-resolver: found {name:?}; expected one of {known}"))
        })?,
        None => {
            let found = detect::detect(host, host.is_running_system()).map_err(Failure::new)?;
            report(format!("Found {}: {}.", found.resolver.name(), found.why));
            found.resolver
        }
    };
    if !resolver.is_direct() {
        return Ok(resolver);
    }
    let owner = Owner::detect(host).map_err(Failure::new)?;
    owner.name().into_iter().for_each(|name| report(format!("{name} writes {}.", resolv_conf::PATH)));
    Ok(Resolver::ResolvConf(owner))
}

/// Makes the resolver read its files. Returns `false` if the operator must do that.
fn reload(host: &Host, resolver: Resolver, is_installed: bool) -> Result<bool, Failure> {
    let owner = if let Resolver::ResolvConf(owner) = resolver { owner.name() } else { None };
    let program = owner.unwrap_or(resolver.name());
    for words in system::reload_commands(resolver, is_installed) {
        let command = words.join(" ");
        match host.reload(words) {
            ToolResult::Success => report(format!("{command}: done.")),
            ToolResult::NotAvailable => {
                report(format!("Cannot run `{command}` here. Restart {program} yourself."));
                return Ok(false);
            }
            ToolResult::Failed(text) => {
                return Err(Failure::new(format!(
                    "{text}\nThe changed files were kept. Restart {program} yourself and run this command again, or revert with `lictor dns install -undo`."
                )));
            }
        }
    }
    Ok(true)
}

/// Returns the address at which programs of this host reach the resolver.
fn resolver_address(resolver: Resolver, forwarding: &Forwarding) -> SocketAddr {
    match resolver {
        Resolver::SystemdResolved | Resolver::ResolvedLink => (Ipv4Addr::new(127, 0, 0, 53), 53).into(),
        Resolver::ResolvConf(_) => forwarding.server,
        Resolver::NetworkManager | Resolver::Dnsmasq | Resolver::Unbound | Resolver::Bind => {
            (Ipv4Addr::LOCALHOST, 53).into()
        }
    }
}

/// Checks that a resolver answers for the catalog, and for an outside name.
fn test_resolver(
    at: SocketAddr,
    forwarding: &Forwarding,
    outside: Option<&OutsideName>,
) -> Result<(), String> {
    let (zone, server) = (&forwarding.domain, forwarding.server);
    if let Err(text) = verify::query_soa(at, zone) {
        let lictor = match verify::query_soa(server, zone) {
            Ok(()) => format!("lictor answers at {server}"),
            Err(text) => format!("lictor does not answer at {server} either ({text}), is an agent running?"),
        };
        return Err(format!("Test query for {zone} SOA at {at} failed: {text}; {lictor}"));
    }
    report(format!("Test query for {zone} SOA at {at}: succeeded."));
    let Some(outside) = outside else { return Ok(()) };
    let name = &outside.name;
    outside.query(at).map_err(|text| {
        let cause = match &*text {
            _ if at != server => "",
            "REFUSED" => ". The agent does not read this /etc/resolv.conf: put the name servers of that file into its `recursors`, run `lictor reload`, and try again",
            _ => ". The recursors of the agent fail, or send its queries back to it: set `recursors` to other servers, run `lictor reload`, and try again",
        };
        format!("Test query for {name} A at {at} failed: {text}{cause}.")
    })?;
    report(format!("Test query for {name} A at {at}: succeeded."));
    Ok(())
}
