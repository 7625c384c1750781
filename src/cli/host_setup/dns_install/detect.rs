//! Detects which DNS resolver this host uses.

use super::{files::Files, owner::Owner, plan::is_stub, render::Resolver};
use lictor_agent::sockets::port_conflict;
use lictor_io::{host, net::name_servers};

/// The detected resolver, and the reason for the decision.
#[derive(Debug, PartialEq, Eq)]
pub struct Found {
    pub resolver: Resolver,
    pub why: String,
}

/// Facts about this host.
#[derive(Debug)]
struct Evidence {
    /// Content of `/etc/resolv.conf`.
    resolv_conf: Option<String>,
    owner: Owner,
    /// Names of the processes that listen on UDP port 53.
    on_port_53: Vec<String>,
    /// Resolvers whose main configuration file exists.
    configured: Vec<(Resolver, &'static str)>,
}

const CONFIGURATIONS: [(Resolver, &str); 4] = [
    (Resolver::Dnsmasq, "/etc/dnsmasq.conf"),
    (Resolver::Unbound, "/etc/unbound/unbound.conf"),
    (Resolver::Bind, "/etc/bind/named.conf"),
    (Resolver::Bind, "/etc/named.conf"),
];

/// Detects the resolver. `is_running_system` means that the files belong to the running system, so that its processes
/// decide.
///
/// # Errors
/// Several resolvers are possible. The message asks the user to choose one.
pub fn detect(files: &dyn Files, is_running_system: bool) -> Result<Found, String> {
    let mut evidence = Evidence {
        resolv_conf: files.read("/etc/resolv.conf")?,
        owner: Owner::detect(files)?,
        on_port_53: Vec::new(),
        configured: Vec::new(),
    };
    for (resolver, path) in CONFIGURATIONS {
        if files.read(path)?.is_some() {
            evidence.configured.push((resolver, path));
        }
    }
    if is_running_system {
        let holders = port_conflict::holders("UDP", ([127, 0, 0, 1], 53).into());
        // Only root sees all processes. For others, the files are a hint at which one has the port.
        if holders.iter().all(|holder| holder.process.is_some()) {
            evidence.configured.clear();
        }
        for (id, name) in holders.into_iter().filter_map(|holder| holder.process) {
            let arguments = host::system_file(&format!("/proc/{id}/cmdline"));
            evidence.on_port_53.push(if arguments.contains("/NetworkManager/") {
                "NetworkManager".into()
            } else {
                name
            });
        }
    }
    choose(&evidence)
}

fn choose(evidence: &Evidence) -> Result<Found, String> {
    let found = |resolver, why: String| Ok(Found { resolver, why });
    let servers = name_servers(evidence.resolv_conf.as_deref().unwrap_or_default());
    let asked = Vec::from_iter(servers.iter().map(|server| server.ip().to_string()));
    if servers.iter().any(is_stub) {
        return found(Resolver::SystemdResolved, format!("/etc/resolv.conf names {}", asked.join(", ")));
    }
    for process in &evidence.on_port_53 {
        let resolver = match process.as_str() {
            "NetworkManager" => Resolver::NetworkManager,
            "dnsmasq" => Resolver::Dnsmasq,
            "unbound" => Resolver::Unbound,
            "named" => Resolver::Bind,
            _ => continue,
        };
        return found(resolver, format!("{process} listens on port 53"));
    }
    if evidence.on_port_53.iter().any(|process| process == "lictor") {
        return found(Resolver::ResolvConf(evidence.owner), "lictor itself listens on port 53".into());
    }
    match evidence.configured.as_slice() {
        [] => found(
            Resolver::ResolvConf(evidence.owner),
            format!("no local resolver is in use, /etc/resolv.conf names {}", asked.join(", ")),
        ),
        [(resolver, path)] => found(*resolver, format!("{path} exists")),
        several => {
            let paths: Vec<&str> = several.iter().map(|(_, path)| *path).collect();
            Err(format!(
                "several resolvers are installed and none listens on port 53 (found {}); choose one with -resolver",
                paths.join(", ")
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_resolvers_are_preferred_to_installed_ones() {
        let unbound = (Resolver::Unbound, "/etc/unbound/unbound.conf");
        let bind = (Resolver::Bind, "/etc/bind/named.conf");
        for (resolv_conf, on_port_53, configured, expected) in [
            ("nameserver 127.0.0.53", vec!["unbound"], vec![unbound], Some(Resolver::SystemdResolved)),
            ("nameserver 127.0.0.1", vec!["lictor", "named"], vec![unbound, bind], Some(Resolver::Bind)),
            ("nameserver 10.0.0.1", vec![], vec![unbound], Some(Resolver::Unbound)),
            (
                "nameserver 10.0.0.1",
                vec!["lictor"],
                vec![unbound],
                Some(Resolver::ResolvConf(Owner::Operator)),
            ),
            ("#nameserver 127.0.0.53", vec![], vec![], Some(Resolver::ResolvConf(Owner::Operator))),
            ("nameserver 10.0.0.1", vec![], vec![unbound, bind], None),
        ] {
            let on_port_53 = on_port_53.into_iter().map(String::from).collect();
            let evidence = Evidence {
                resolv_conf: Some(resolv_conf.into()),
                owner: Owner::Operator,
                on_port_53,
                configured,
            };
            let chosen = choose(&evidence);
            assert_eq!(chosen.as_ref().ok().map(|found| found.resolver), expected, "{chosen:?}");
            if let Err(text) = chosen {
                assert!(text.contains("/etc/bind/named.conf") && text.contains("-resolver"), "{text}");
            }
        }
    }
}
