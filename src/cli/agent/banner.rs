//! The texts that an agent prints at its start.

use std::net::{Ipv4Addr, SocketAddr};

use crate::output::report;
use lictor_agent::Activation;
use lictor_api::http::PAGE_PATH;
use lictor_cluster::{COMPATIBLE_VERSION, Identity};
use lictor_config::{
    Config,
    agent::{Reloadable, Settings},
};
use lictor_io::net::{
    reachable_address,
    tls::{self, ConnectionSettings},
};

/// Prints the name, role, listeners and protection of the agent. Rows without a value are left out.
pub fn banner(config: &Config, identity: &Identity, activation: &Activation) {
    let role = if config.server { "a server" } else { "a client agent" };
    let rows = [
        ("Node", format!("{}, {role} in {}", identity.node_name, identity.datacenter)),
        ("Gossip", gossip_listeners(identity)),
        ("DNS", dns_listeners(&config.agent, activation)),
        ("HTTP API", http_listeners(&config.agent, activation)),
        ("Protection", protection(&config.agent)),
    ];
    let version = env!("CARGO_PKG_VERSION");
    report(format!("==> Starting lictor {version}, compatible with Consul {COMPATIBLE_VERSION}"));
    for (label, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
        report(format!("{label:>14}: {value}"));
    }
    // Tools that start Consul wait for this line.
    report("\n==> Log data will now stream in as it occurs:\n");
}

fn gossip_listeners(identity: &Identity) -> String {
    let own = SocketAddr::new(identity.advertise, identity.serf_lan_port);
    match identity.serf_wan_port {
        Some(port) if identity.server => format!("{own}, and port {port} between datacenters"),
        _ => own.to_string(),
    }
}

/// Lists all addresses at which the agent answers DNS queries.
fn dns_listeners(settings: &Settings, activation: &Activation) -> String {
    let plain = activation.dns_addrs(&settings.dns_addrs).into_iter().map(|addr| addr.to_string());
    let tls = settings.dns_tls_addrs.iter().map(|addr| format!("tls://{addr}"));
    let has_dns = !settings.reloadable.tls.auto_encrypt.is_for_https;
    let https = activation.https_addrs(&settings.https_addrs).into_iter().filter(|_| has_dns);
    let all: Vec<String> =
        plain.chain(tls).chain(https.map(|addr| format!("https://{addr}/dns-query"))).collect();
    all.join(" ")
}

fn http_listeners(settings: &Settings, activation: &Activation) -> String {
    let plain = settings.http_addrs.iter().map(|addr| format!("http://{addr}"));
    let https =
        activation.https_addrs(&settings.https_addrs).into_iter().map(|addr| format!("https://{addr}"));
    let sockets = settings.http_sockets.iter().map(|socket| format!("unix://{}", socket.path.display()));
    Vec::from_iter(plain.chain(https).chain(sockets)).join(" ")
}

fn protection(settings: &Settings) -> String {
    let mut parts = Vec::new();
    if let Some(acls) = &settings.acls {
        parts.push(format!("access control (default policy {})", acls.default_policy.as_str()));
    }
    let encryption = &settings.encryption;
    if encryption.key.is_some() || encryption.keyring.as_ref().is_some_and(|file| file.exists()) {
        let is_enforced = encryption.verify_incoming && encryption.verify_outgoing;
        parts.push(if is_enforced { "gossip key" } else { "gossip key (optional)" }.into());
    }
    if let Some(directions) = rpc_tls(&settings.reloadable.tls) {
        parts.push(format!("TLS between agents ({directions})"));
    }
    if !settings.https_addrs.is_empty() && settings.reloadable.tls.https.verify_incoming {
        parts.push("client certificates for HTTPS".into());
    }
    if parts.is_empty() { "none".into() } else { parts.join(", ") }
}

/// Returns which connections between agents must use TLS. `None` if the agent does not use it at all.
fn rpc_tls(settings: &tls::Settings) -> Option<&'static str> {
    let ConnectionSettings { verify_incoming, verify_outgoing, identity, .. } = &settings.internal_rpc;
    match (verify_incoming, verify_outgoing) {
        (true, true) => Some("incoming and outgoing"),
        (true, false) => Some("incoming"),
        (false, true) => Some("outgoing"),
        (false, false) => identity.is_some().then_some("optional"),
    }
}

/// Returns the first commands to try with an agent in dev mode, and the URL of its web UI.
pub fn first_steps(config: &Config, http: SocketAddr) -> String {
    let http = reachable_address(http);
    let is_default = http == SocketAddr::from((Ipv4Addr::LOCALHOST, 8500));
    let option = if is_default { String::new() } else { format!(" -http-addr={http}") };
    let Reloadable { dns, services, http: settings, .. } = &config.agent.reloadable;
    let service = services.first().map_or("consul", |definition| &definition.service.name);
    let page = match settings.page {
        Some(_) => format!("\n    http://{http}{}", settings.page_path.as_deref().unwrap_or(PAGE_PATH)),
        None => String::new(),
    };
    format!(
        "\n==> Try this in a second terminal, or open the web UI:\n\n    lictor status{option}\n    lictor explain{option} {service}.service.{}{page}\n",
        dns.domain.trim_end_matches('.')
    )
}
