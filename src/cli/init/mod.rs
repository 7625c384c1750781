//! `lictor init`: makes this host the first server of a secured datacenter, or lets it join one with an invitation.

pub mod at_start;
pub mod layout;
mod render;
mod setup;
mod unit;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use clap::Args;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use self::{
    layout::{ADMIN_TOKEN, CONFIG, HOST_TOKEN, Layout, SECRETS, SYSTEM_CONFIG, SYSTEM_DATA},
    render::Own,
    setup::{Origin, Setup},
};
use super::{
    client::{Client, Request, block_on},
    dns::install,
    failure::{Failure, Outcome},
    inspect::problems::Problem,
    output::report,
};
use lictor_catalog::HostRole;
use lictor_config::{Config, load, parse_flags};
use lictor_io::{host, net::reachable_address};

#[derive(Args)]
pub struct Init {
    /// invitation from `lictor invite`, or - to read it from standard input; without one, this host is the first server
    invitation: Option<String>,
    /// file with the invitation (default: that in $LICTOR_INVITATION)
    #[arg(long, value_name = "FILE")]
    invitation_file: Option<String>,
    /// address at which other agents reach this one (default: the only private address of the host)
    #[arg(long, value_name = "ADDRESS")]
    bind: Option<IpAddr>,
    /// address to listen on for DNS and HTTP (default 127.0.0.1)
    #[arg(long, value_name = "ADDRESS")]
    client: Option<IpAddr>,
    /// name of this node (default: the host name)
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// for the first server: name of the datacenter (default dc1)
    #[arg(long, value_name = "NAME", conflicts_with_all = ["invitation", "invitation_file"])]
    datacenter: Option<String>,
    /// for the first server: snapshot of a datacenter that has lost all its servers
    #[arg(long, value_name = "FILE", conflicts_with_all = ["invitation", "invitation_file"])]
    restore: Option<PathBuf>,
    /// put all files into this directory, which needs no root; starts no unit, and leaves the resolver alone
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
    /// leave the DNS resolver of this host alone
    #[arg(long)]
    no_dns: bool,
}

/// Time limit for the agent to become a healthy member.
const HEALTH_WAIT: Duration = Duration::from_secs(90);
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);

pub fn init(flags: Init) -> Outcome {
    block_on(Box::pin(run(flags)))
}

async fn run(flags: Init) -> Outcome {
    let failed = |text: String| Failure::new(format!("Error: {text}"));
    let is_system = flags.dir.is_none();
    if is_system && !rustix::process::geteuid().is_root() {
        return Err(failed(format!("only root can write {SYSTEM_CONFIG}; use sudo, or -dir DIRECTORY")));
    }
    let connects_dns = is_system && !flags.no_dns;
    let mut setup = plan(flags, connects_dns).map_err(failed)?;
    let before = setup.check().map_err(failed)?;
    let (layout, has_unit) = (setup.layout.clone(), is_system && unit::exists().await);
    match &before {
        Some(before) => {
            setup.owner = if is_system { unit::user(has_unit).await.map_err(failed)? } else { None };
            let joined = setup.create(before).await.map_err(failed)?;
            let role = match (joined.role, &setup.origin) {
                (HostRole::Client, _) => "a client agent",
                (HostRole::Server, Origin::Invited(_)) => "a server",
                _ => "the first server",
            };
            let address = setup.own.bind.map(|bind| format!(", at {bind}")).unwrap_or_default();
            report(format!("{} is {role} of {}{address}.", setup.own.node, joined.datacenter));
            report(format!("Wrote {} and {SECRETS}.", layout.file(CONFIG).display()));
        }
        None => {
            report(format!("This host is set up already; {} stays as it is.", layout.file(CONFIG).display()))
        }
    }
    let started = async {
        let config = load_with(&[format!("-config-dir={}", layout.config.display())])?;
        let address = config.agent.http_addrs.first().ok_or("the configuration has no HTTP port")?;
        let token = layout.token(HOST_TOKEN);
        let client =
            Client::of_own_agent(&reachable_address(*address).to_string(), None, None, token.as_deref())?;
        if has_unit {
            unit::start().await?;
            report("Started lictor.service.");
        } else if client.send(Request::get("/v1/status/leader")).await.is_err() {
            return Ok(None);
        }
        wait_until_healthy(&client, &config.node_name).await?;
        report(format!("{} is a healthy member of {}.", config.node_name, config.datacenter));
        Ok::<_, String>(Some(client))
    };
    let client = match (started.await, &before) {
        (Ok(client), _) => client,
        (Err(error), None) => return Err(failed(error)),
        (Err(error), Some(before)) => {
            let log =
                if has_unit && unit::stop().await.is_ok() { "; see `journalctl -u lictor`" } else { "" };
            return Err(failed(setup.take_back(before, &format!("{error}{log}")).await));
        }
    };
    let is_running = client.is_some();
    if let Some(client) = client.filter(|_| connects_dns) {
        let kept = "The agent runs, but programs of this host do not find it yet. Run the same command again, or `lictor dns install`.";
        install::install(client, install::Install::apply())
            .await
            .map_err(|error| failed(format!("{}\n{kept}", error.text)))?;
    }
    report(next_steps(&setup, is_system, is_running, connects_dns));
    Ok(())
}

fn plan(flags: Init, connects_dns: bool) -> Result<Setup, String> {
    let invitation = match flags.invitation.as_deref() {
        Some("-") => Some(read_input()?),
        Some(text) => Some(text.into()),
        None => at_start::given(flags.invitation_file.as_deref())?,
    };
    let layout =
        match flags.dir.map(std::path::absolute).transpose().map_err(|error| format!("-dir: {error}"))? {
            Some(config) => Layout { data: config.join("data"), config },
            None => Layout { config: SYSTEM_CONFIG.into(), data: SYSTEM_DATA.into() },
        };
    // The defaults and the checks are those of the agent.
    let mut arguments = vec![format!("-data-dir={}", layout.data.display())];
    arguments.extend(flags.bind.map(|address| format!("-bind={address}")));
    arguments.extend(flags.node.map(|name| format!("-node={name}")));
    arguments.extend(flags.datacenter.map(|name| format!("-datacenter={name}")));
    let config = load_with(&arguments).map_err(|error| match flags.bind {
        None if error.contains("address") => {
            format!("{error}\nChoose the address of this host with -bind ADDRESS.")
        }
        _ => error,
    })?;
    let origin = match invitation {
        Some(text) => Origin::Invited(text.parse()?),
        None => Origin::First { datacenter: config.datacenter, snapshot: flags.restore },
    };
    let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
    let dns = (connects_dns && install::needs_port_53()).then(|| SocketAddr::from((loopback, 53)));
    let http_addr = reachable_address((flags.client.unwrap_or(loopback), 8500).into()).to_string();
    let own = Own {
        node: config.node_name,
        bind: Some(flags.bind.unwrap_or(config.advertise)),
        client: flags.client,
        dns,
    };
    Ok(Setup { layout, origin, own, http_addr, owner: None })
}

/// Reads standard input up to the line with the invitation.
fn read_input() -> Result<String, String> {
    let lines = std::iter::repeat_with(|| host::read_line().unwrap_or_default()).take(100);
    let line = lines.take_while(|line| !line.is_empty()).find(|line| line.contains("lictor1-"));
    line.ok_or_else(|| "standard input has no invitation; expected a line that starts with lictor1-".into())
}

fn load_with(arguments: &[String]) -> Result<Config, String> {
    load(&parse_flags(arguments).map_err(|error| error.to_string())?).map_err(|errors| errors.to_string())
}

/// Waits until the leader has registered the node as alive, and the agent has no fault.
async fn wait_until_healthy(client: &Client, node: &str) -> Result<(), String> {
    let deadline = Instant::now() + HEALTH_WAIT;
    loop {
        let check = async {
            let problems: Vec<Problem> =
                client.read(Request::get("/v1/agent/problems")).await.map_err(|error| error.to_string())?;
            problems.into_iter().find(Problem::is_fault).map_or(Ok(()), |problem| Err(problem.text))?;
            let checks = client.read(Request::get(format!("/v1/health/node/{node}"))).await;
            let checks: Vec<Value> = checks.map_err(|error| error.to_string())?;
            let is_alive =
                checks.iter().any(|check| check["CheckID"] == "serfHealth" && check["Status"] == "passing");
            if is_alive {
                Ok(())
            } else {
                Err("the servers do not see it; check port 8301 for TCP and UDP".to_string())
            }
        };
        match check.await {
            Err(_) if Instant::now() < deadline => sleep(HEALTH_INTERVAL).await,
            result => {
                return result
                    .map_err(|reason| format!("the agent has not become a healthy member: {reason}"));
            }
        }
    }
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
        lines.push(format!("  {sudo}lictor invite -server -uses 2    # two further servers"));
        lines.push(format!("  {sudo}lictor invite -uses 50 -ttl 24h  # client agents"));
    }
    if matches!(setup.origin, Origin::First { snapshot: Some(_), .. }) {
        lines.push(format!(
            "\nThe data is that of the snapshot. Copy your admin.token to {}, and then:",
            admin.display()
        ));
        lines.push(format!(
            "  {sudo}lictor join ADDRESS            # any client agent, if this host has a new address"
        ));
        lines.push(format!("  {sudo}lictor remove NAME             # each lost server with another name"));
        lines.push(format!("  {sudo}lictor invite -server -uses 2"));
        lines.push("Other datacenters need `lictor force-leave -wan` for the lost servers, and `lictor join -wan` with this address.".into());
    }
    lines.join("\n")
}
