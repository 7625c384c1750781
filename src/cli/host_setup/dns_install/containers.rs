//! `lictor dns install -containers`: makes the agent the name server of the containers of Docker and podman.

use std::net::SocketAddr;

use super::{
    describe::{action, revert, show},
    files::{Change, Files},
    link,
    plan::containers::{self as plan, AGENT_PATH, DOCKER_PATH},
    system::{Host, ToolResult, output, version},
    verify,
};
use crate::{
    failure::{Failure, Outcome},
    output::{print_error, report},
};
use lictor_agent::{host::resolv_conf::CONNECTION_PATH, sockets::port_conflict};
use lictor_dns::LINK_ADDRESS;

const RESTART_DOCKER: &str = "Docker reads its file only at a start, which stops its containers unless it has live-restore. When that suits you, run `sudo systemctl restart docker`.";

pub fn install(host: &Host, domain: &str, applies: bool) -> Outcome {
    let has_docker = output(&["dockerd", "--version"]).is_some();
    let podman = version("podman");
    check(host, has_docker || podman.is_some()).map_err(Failure::new)?;
    let mut changes = plan::link(host).map_err(Failure::new)?;
    let listener = plan::listener(host).map_err(Failure::new)?;
    let engines = plan::engines(host, has_docker, podman.is_some()).map_err(Failure::new)?;
    report(
        "With this setting, every container of this host can read all names of the catalog, without a token.",
    );
    if podman.is_some_and(|version| version < (4, 4)) {
        print_error(
            "Warning: before podman 4.4, containers in a network of your own then no longer find each other by their names.",
        );
    }
    if !applies {
        changes.iter().chain(&listener).chain(&engines).for_each(|change| show(change, &[]));
        report("Nothing was changed. Run the command with -apply to make the changes.");
        return Ok(());
    }

    // The engines get the address only once it works.
    apply(host, &changes)?;
    if let Err(failure) = open_port(host, domain, listener, &mut changes) {
        let reverted = revert(host, &changes);
        let _is_as_before = activate(host, &changes);
        return Err(Failure::new(format!("{}\n{reverted}", failure.text)));
    }
    apply(host, &engines)?;
    report(format!("New containers ask {LINK_ADDRESS}. A firewall must let them reach port 53 there."));
    Ok(())
}

/// Updates a link that an earlier version has created for containers. Returns whether that has changed anything.
pub fn update_link(host: &Host) -> Result<bool, Failure> {
    if host.read(link::UNIT_PATH).map_err(Failure::new)?.is_none() {
        return Ok(false);
    }
    let changes = plan::link(host).map_err(Failure::new)?;
    if !changes.is_empty() {
        apply(host, &changes)?;
        activate(host, &changes).map_err(Failure::new)?;
    }
    Ok(!changes.is_empty())
}

/// Creates the link, and lets the agent listen there unless the resolver of the host does. Adds that to `changes`.
fn open_port(host: &Host, domain: &str, listener: Vec<Change>, changes: &mut Vec<Change>) -> Outcome {
    activate(host, changes).map_err(Failure::new)?;
    if !changes.is_empty() {
        // These may take each address of the host, and would fail to do that at their next start.
        systemctl(host, &["try-restart", "dnsmasq.*", "named.*"]).map_err(Failure::new)?;
    }
    let address = SocketAddr::from((LINK_ADDRESS, 53));
    let holders = port_conflict::holders("UDP", address);
    if holders.is_empty() {
        apply(host, &listener)?;
        changes.extend(listener);
        activate(host, changes).map_err(Failure::new)?;
    }
    verify::query_soa(address, domain).map_err(|problem| {
        let advice = holders.first().map(|holder| {
            format!(" {holder} has that port; let it answer there, or bind only other addresses.")
        });
        Failure::new(format!(
            "Test query for {domain} SOA at {address} failed: {problem}.{}",
            advice.unwrap_or_default()
        ))
    })
}

/// Takes the changes back. The agent keeps its listener unless `restarts_agent` is set.
pub fn undo(host: &Host, dry_run: bool, restarts_agent: bool) -> Outcome {
    let changes = plan::undo(host).map_err(Failure::new)?;
    if dry_run {
        changes.iter().for_each(|change| report(format!("{} would be {}.", change.path, action(change))));
    } else if !changes.is_empty() {
        apply(host, &changes)?;
        print_error(format_args!(
            "Containers that still ask {LINK_ADDRESS} resolve no names until you restart them."
        ));
        if host.is_running_system() {
            activate(host, if restarts_agent { &changes } else { &[] }).map_err(Failure::new)?;
        }
    }
    Ok(())
}

fn check(host: &Host, has_engine: bool) -> Result<(), String> {
    let docker_unit = output(&["systemctl", "show", "--property=ExecStart", "docker"]).unwrap_or_default();
    let obstacle = if !has_engine {
        "found neither dockerd nor podman"
    } else if !host.can_create_link() {
        "this needs root, systemd, and the permission to create a network link with `ip`"
    } else if host.read(CONNECTION_PATH)?.is_none() {
        "this host does not ask lictor yet; run `lictor dns install -apply` first"
    } else if docker_unit.contains("--dns ") || docker_unit.contains("--dns=") {
        "docker.service has the flag --dns, so Docker would not start with that key in its file; remove the flag"
    } else {
        return Ok(());
    };
    Err(format!("-containers: {obstacle}"))
}

fn apply(host: &Host, changes: &[Change]) -> Outcome {
    host.apply(changes).map_err(Failure::new)?;
    changes.iter().for_each(|change| report(format!("{}: {}.", change.path, action(change))));
    if changes.iter().any(|change| change.path == DOCKER_PATH) {
        report(RESTART_DOCKER);
    }
    Ok(())
}

/// Brings the link and the agent into the state of their files.
fn activate(host: &Host, changes: &[Change]) -> Result<(), String> {
    if host.read(link::UNIT_PATH)?.is_some() {
        systemctl(host, &["daemon-reload"])?;
        systemctl(host, &["reload-or-restart", link::UNIT])?;
    } else {
        systemctl(host, &["stop", link::UNIT_PATTERN])?;
        systemctl(host, &["daemon-reload"])?;
    }
    if changes.iter().any(|change| change.path == AGENT_PATH) {
        systemctl(host, &["try-restart", "lictor.service"])?;
    }
    Ok(())
}

fn systemctl(host: &Host, words: &[&str]) -> Result<(), String> {
    match host.reload(&[&["systemctl"], words].concat()) {
        ToolResult::Failed(text) => Err(text),
        ToolResult::Success | ToolResult::NotAvailable => Ok(()),
    }
}
