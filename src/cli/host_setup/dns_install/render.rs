//! Generates the configuration that makes a resolver forward the domain of lictor.

use std::net::{IpAddr, SocketAddr};

pub use super::snippet::{Forwarding, Location, Snippet};
use super::{link, owner::Owner};
use lictor_io::net::DUMMY_ADDRESS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolver {
    /// systemd-resolved with lictor as its global server. This is for hosts that cannot have the link.
    SystemdResolved,
    /// systemd-resolved with lictor as the server of a link of its own.
    ResolvedLink,
    Dnsmasq,
    Unbound,
    Bind,
    /// The dnsmasq that NetworkManager runs.
    NetworkManager,
    /// Programs ask lictor directly.
    ResolvConf(Owner),
}

pub const RESOLVERS: [Resolver; 6] = [
    Resolver::SystemdResolved,
    Resolver::Dnsmasq,
    Resolver::Unbound,
    Resolver::Bind,
    Resolver::NetworkManager,
    Resolver::ResolvConf(Owner::Operator),
];
/// The device for the connection `lictor`, if NetworkManager cannot manage the loopback interface.
const EMPTY_BRIDGE: &str =
    "type=bridge\ninterface-name=lictor-nm\n\n[bridge]\nstp=false\n\n[ipv6]\nmethod=disabled";
pub const DHCLIENT_HOOK: &str = "/etc/dhcp/dhclient-enter-hooks.d/lictor";

impl Resolver {
    pub fn name(self) -> &'static str {
        match self {
            Resolver::SystemdResolved | Resolver::ResolvedLink => "systemd-resolved",
            Resolver::Dnsmasq => "dnsmasq",
            Resolver::Unbound => "unbound",
            Resolver::Bind => "bind",
            Resolver::NetworkManager => "NetworkManager",
            Resolver::ResolvConf(_) => "resolv.conf",
        }
    }

    /// Returns whether programs ask lictor without a resolver in between.
    pub fn is_direct(self) -> bool {
        matches!(self, Resolver::ResolvConf(_))
    }

    pub fn from_name(name: &str) -> Option<Resolver> {
        RESOLVERS.into_iter().find(|resolver| resolver.name() == name)
    }
}

/// Returns the configuration for a resolver.
///
/// # Errors
/// The resolver does not support what is requested.
pub fn render(resolver: Resolver, forwarding: &Forwarding) -> Result<Vec<Snippet>, String> {
    match resolver {
        Resolver::SystemdResolved => Ok(systemd_resolved(forwarding)),
        Resolver::ResolvedLink => Ok(link::for_resolved(forwarding)),
        Resolver::Dnsmasq => Ok(dnsmasq(forwarding, "/etc/dnsmasq.d/lictor.conf")),
        Resolver::NetworkManager => Ok(dnsmasq(forwarding, "/etc/NetworkManager/dnsmasq.d/lictor.conf")),
        Resolver::Unbound => Ok(unbound(forwarding)),
        Resolver::Bind => Ok(bind(forwarding)),
        Resolver::ResolvConf(owner) => resolv_conf(forwarding, owner),
    }
}

fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| line + "\n").collect()
}

fn systemd_resolved(forwarding: &Forwarding) -> Vec<Snippet> {
    let domains: Vec<String> = forwarding.zones().map(|zone| format!("~{zone}")).collect();
    let route = lines([
        "# Queries for these domains go only to lictor.".into(),
        "[Resolve]".into(),
        format!("DNS={}", forwarding.server),
        format!("Domains={}", domains.join(" ")),
    ]);
    let unsigned = lines(
        ["; lictor does not sign its zones. Without these lines, DNSSEC=yes rejects their names."
            .to_string()]
        .into_iter()
        .chain(forwarding.zones().map(String::from)),
    );
    vec![
        Snippet { location: Location::Own("/etc/systemd/resolved.conf.d/lictor.conf", "#"), text: route },
        Snippet {
            location: Location::Own("/etc/dnssec-trust-anchors.d/lictor.negative", ";"),
            text: unsigned,
        },
    ]
}

/// dnsmasq does not validate DNSSEC for a zone that has its own server.
fn dnsmasq(forwarding: &Forwarding, path: &'static str) -> Vec<Snippet> {
    let server = forwarding.server_address("#");
    let mut text: Vec<String> = forwarding.zones().map(|zone| format!("server=/{zone}/{server}")).collect();
    text.push("# Allow private addresses of services if stop-dns-rebind is set.".into());
    text.push(format!("rebind-domain-ok=/{}/", forwarding.domain));
    vec![Snippet { location: Location::Own(path, "#"), text: lines(text) }]
}

fn unbound(forwarding: &Forwarding) -> Vec<Snippet> {
    let mut text = vec![
        "server:".to_string(),
        "    # lictor may run on this host.".into(),
        "    do-not-query-localhost: no".into(),
        "    # Allow private addresses of services if private-address is set.".into(),
        format!("    private-domain: \"{}\"", forwarding.domain),
        "    # lictor does not sign its zones. Without these lines, the validator rejects their names."
            .into(),
    ];
    text.extend(forwarding.zones().map(|zone| format!("    domain-insecure: \"{zone}\"")));
    // Unbound answers these zones itself unless they are set to `nodefault`.
    text.extend(forwarding.reverse.iter().map(|zone| format!("    local-zone: \"{zone}.\" nodefault")));
    for zone in forwarding.zones() {
        text.push("stub-zone:".into());
        text.push(format!("    name: \"{zone}\""));
        text.push(format!("    stub-addr: {}", forwarding.server_address("@")));
    }
    vec![Snippet {
        location: Location::Own("/etc/unbound/unbound.conf.d/lictor.conf", "#"),
        text: lines(text),
    }]
}

fn bind(forwarding: &Forwarding) -> Vec<Snippet> {
    let quoted: Vec<String> = forwarding.zones().map(|zone| format!("\"{zone}\";")).collect();
    let options = lines([
        "\t// lictor does not sign its zones. Without this line, the validator rejects their names.".into(),
        format!("\tvalidate-except {{ {} }};", quoted.join(" ")),
    ]);
    let server = forwarding.server_address(" port ");
    let zone = |zone: &str| {
        format!("zone \"{zone}\" {{\n\ttype forward;\n\tforward only;\n\tforwarders {{ {server}; }};\n}};")
    };
    let zones =
        ["// BIND accepts at most max-records-per-type (default 100) instances of a service.".to_string()]
            .into_iter()
            .chain(forwarding.zones().map(zone));
    vec![
        Snippet {
            location: Location::Options(&[
                "/etc/bind/named.conf.options",
                "/etc/bind/named.conf",
                "/etc/named.conf",
            ]),
            text: options,
        },
        Snippet {
            location: Location::End(&[
                "/etc/bind/named.conf.local",
                "/etc/bind/named.conf",
                "/etc/named.conf",
            ]),
            text: lines(zones),
        },
    ]
}

/// Makes lictor the first name server. The agent then uses the other ones as its recursors.
fn resolv_conf(forwarding: &Forwarding, owner: Owner) -> Result<Vec<Snippet>, String> {
    let server = forwarding.server;
    if server.port() != 53 {
        let steps = steps_for_port_53(server.ip());
        return Err(format!(
            "/etc/resolv.conf names servers without a port: found {server}, expected port 53. {steps}"
        ));
    }
    let line = |location| Snippet { location, text: format!("nameserver {}\n", server.ip()) };
    let head = line(Location::FirstServer("/etc/resolv.conf.head"));
    Ok(match owner {
        Owner::Operator => vec![line(Location::NameServers)],
        Owner::Dhclient => vec![dhclient_hook(server.ip()), line(Location::NameServers)],
        // dhcpcd reads its head only with the next lease.
        Owner::Dhcpcd => vec![head, line(Location::FirstServer("/etc/resolv.conf"))],
        Owner::NetworkManager | Owner::OldNetworkManager => vec![profile(server.ip(), owner)],
        Owner::Openresolv => vec![head],
        // `resolvconf -a` would not survive a reboot, and would hide the servers after a loopback address.
        Owner::Resolvconf => vec![line(Location::FirstServer("/etc/resolvconf/resolv.conf.d/head"))],
        // It lists its global servers before those of the links.
        Owner::Resolved => systemd_resolved(forwarding),
        Owner::Unknown => Vec::new(),
    })
}

/// A running dhclient reads its hooks with each lease, but `dhclient.conf` only at its start.
fn dhclient_hook(ip: IpAddr) -> Snippet {
    let prepend = |name: &str| format!("{name}=${{{name}:+{ip} ${name}}}");
    let text = lines([
        "# Puts lictor before the name servers of each lease.".into(),
        prepend("new_domain_name_servers"),
        prepend("new_dhcp6_name_servers"),
    ]);
    Snippet { location: Location::Own(DHCLIENT_HOOK, "#"), text }
}

/// NetworkManager merges the name servers of its connections by their priority. A global one would hide all others.
fn profile(ip: IpAddr, owner: Owner) -> Snippet {
    let family = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
    let (device, method) = match owner {
        Owner::OldNetworkManager => (EMPTY_BRIDGE, format!("manual\naddress1={DUMMY_ADDRESS}/32")),
        _ => ("type=loopback\ninterface-name=lo", "auto".into()),
    };
    let text = format!(
        "[connection]
id=lictor
uuid=6c696374-6f72-4000-8000-6c6f6f706261
{device}

[{family}]
method={method}
dns={ip}
dns-priority=1
"
    );
    Snippet {
        location: Location::Private("/etc/NetworkManager/system-connections/lictor.nmconnection"),
        text,
    }
}

/// Says how to make the agent listen on port 53 of an address.
pub fn steps_for_port_53(ip: IpAddr) -> String {
    let address = SocketAddr::from((ip, 53));
    format!(
        "To open this port:
1. Add this line to the configuration of the agent, such as /etc/lictor.d/lictor.hcl:
    lictor {{ dns {{ listen = [\"{address}\"] }} }}
2. Unless the agent runs as root or with the unit lictor.service, let it use the port:
    setcap cap_net_bind_service=+ep \"$(command -v lictor)\"
3. Restart the agent, for example with `systemctl restart lictor`.
4. Run this command again, with -server={address}."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_needs_port_53() {
        let server = "127.0.9.1:8600".parse().unwrap();
        let forwarding = Forwarding { domain: "consul".into(), server, reverse: vec![] };
        let error = resolv_conf(&forwarding, Owner::Operator).map(drop).unwrap_err();
        assert!(error.contains("\n    lictor { dns { listen = [\"127.0.9.1:53\"] } }\n"), "{error}");
        assert!(error.ends_with("with -server=127.0.9.1:53."), "{error}");
    }
}
