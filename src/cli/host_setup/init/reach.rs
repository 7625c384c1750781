//! Finds the address of a new host, and checks that it reaches the ports of its servers.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, timeout_at};

use crate::{
    agent::address::{list_addresses, network},
    output::print_error,
};
use lictor_admission::{InvitationLine, decide::address::Choice};
use lictor_io::{
    net::{Stream, has_address, is_link_local, is_private, own_addresses, reason, source_for},
    pace::{MODERATE, wait_until},
};

/// Time after which a port counts as blocked.
const CONNECT_TIME: Duration = Duration::from_secs(7);

/// Checks that the host has the address in `-bind`.
pub fn check_bind(ip: IpAddr) -> Result<(), String> {
    match has_address(ip) {
        true => Ok(()),
        false => Err(format!("-bind: this host does not have the address {ip}; {}", list_addresses())),
    }
}

/// Checks that other hosts can reach an agent that listens on `own` at the address in `-advertise`.
pub fn check_advertise(ip: IpAddr, own: IpAddr) -> Result<(), String> {
    if ip.is_unspecified() || is_link_local(ip) || ip.is_loopback() && !own.is_loopback() {
        return Err(format!(
            "-advertise: found {ip}; expected an address at which other hosts reach this one"
        ));
    }
    if ip != own && !own.is_unspecified() && own_addresses().iter().any(|address| address.ip == ip) {
        return Err(format!(
            "-advertise: this host has {ip} itself, but its agent would listen on {own}; use -bind {ip} instead"
        ));
    }
    Ok(())
}

/// Returns the address that reaches a server, or without one that of the first server.
pub fn choose_address(server: Option<SocketAddr>) -> Result<Choice, String> {
    let choice = network(&Vec::from_iter(server.map(|server| server.ip()))).choose();
    choice.ok_or_else(|| {
        format!(
            "cannot tell at which address others reach this host; {}. Choose one with -bind ADDRESS",
            list_addresses()
        )
    })
}

/// Waits until this host has its address and reaches a server of an invitation.
///
/// # Errors
/// Returns the obstacle of the first attempt that ends after the deadline.
pub async fn wait_for_servers(
    line: &InvitationLine,
    bind: Option<IpAddr>,
    deadline: Instant,
) -> Result<(), String> {
    let mut shown = String::new();
    let attempt = async || {
        bind.map(check_bind).transpose()?;
        let mut line = line.clone();
        let _keeps_its_addresses = line.resolve().await;
        connect_to_any(&line.servers, bind).await.map(drop)
    };
    let mut show = |obstacle: &String| {
        if *obstacle != shown && Instant::now() < deadline {
            print_error(format_args!("Waiting: {obstacle}"));
            shown.clone_from(obstacle);
        }
    };
    wait_until(deadline - Instant::now(), MODERATE, async || attempt().await.inspect_err(&mut show)).await
}

/// Returns a server that accepts a connection from `bind`.
///
/// # Errors
/// Names the port, and the result for each server.
pub async fn connect_to_any(servers: &[SocketAddr], bind: Option<IpAddr>) -> Result<SocketAddr, String> {
    let deadline = Instant::now() + CONNECT_TIME;
    let attempts = servers.iter().map(|server| connect(*server, bind, deadline));
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let mut failures = Vec::new();
    while let Some(attempt) = attempts.next().await {
        match attempt {
            Ok(server) => return Ok(server),
            Err(failure) => failures.push(failure),
        }
    }
    failures.sort();
    let port = servers.first().map_or(0, SocketAddr::port);
    let source = servers.iter().find_map(|server| source_for(server.ip()));
    let are_private = servers.iter().all(|server| is_private(server.ip()));
    let to_connect = "Connect it to their network, for example with a VPN.";
    let advice = match (source, bind) {
        (None, _) => format!("This host has no route to these addresses. {to_connect}"),
        (Some(source), _) if are_private && !is_private(source) => {
            format!(
                "These addresses are private, and this host has no route to them except from its public address {source}. {to_connect}"
            )
        }
        (Some(source), Some(bind)) if bind != source => {
            format!("The route to them uses {source}, and not {bind}; leave -bind out.")
        }
        _ => format!("Check that their agents run, and open TCP port {port} in the firewalls."),
    };
    Err(format!("this host reaches no server on TCP port {port}:{}\n{advice}", failures.concat()))
}

async fn connect(server: SocketAddr, bind: Option<IpAddr>, deadline: Instant) -> Result<SocketAddr, String> {
    let from = bind.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let mut failure = "no response".to_string();
    let attempt = async || Stream::connect_from(from, server).await.map_err(|error| failure = reason(&error));
    let connected = timeout_at(deadline, wait_until(Duration::MAX, MODERATE, attempt)).await;
    connected.map(|_| server).map_err(|_| format!("\n  {server}: {failure}"))
}
