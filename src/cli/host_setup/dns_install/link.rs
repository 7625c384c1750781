//! The network link `lictor`. systemd-resolved sends only the domains of a link to its server, and containers reach the
//! agent at its address. A unit of its own creates it, so the agent needs no privilege for that.

use std::net::Ipv4Addr;

use super::snippet::{Forwarding, Location, Snippet};
use lictor_dns::LINK_ADDRESS;
use lictor_io::net::DUMMY_ADDRESS;

pub const UNIT: &str = "lictor-link.service";
/// Stopping a pattern also succeeds if the unit is not loaded.
pub const UNIT_PATTERN: &str = "lictor-link.*";
pub const UNIT_PATH: &str = "/etc/systemd/system/lictor-link.service";
pub const RESOLVED_PATH: &str = "/etc/systemd/system/lictor-link.service.d/resolved.conf";
/// The address that makes systemd-resolved use the link.
pub const LISTED_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 86, 54);

/// Returns the files that create the link at each boot.
///
/// Programs such as Hazelcast choose their address from those of all links, and skip only link-local ones.
/// systemd-resolved and nss-myhostname answer the host's own name with the addresses that are not deprecated. Resolvers
/// sort a link-local one first, unless the source of its route has another scope (RFC 6724, section 6, rule 2).
pub fn unit(is_for_resolved: bool) -> Vec<Snippet> {
    // systemd-resolved ignores a link whose addresses are all deprecated or have the scope `link`.
    // In 0.4.0, the link had the dummy address itself, which a reload removes.
    let listed = format!(
        "ip address replace {LISTED_ADDRESS}/32 scope site dev lictor
ip route replace table local local {DUMMY_ADDRESS} dev lo
sh -c 'ip address delete {DUMMY_ADDRESS}/32 dev lictor 2>/dev/null || true'
ip route replace table local local {LISTED_ADDRESS} dev lictor src {DUMMY_ADDRESS}"
    );
    let listed = if is_for_resolved { &listed } else { "" };
    let commands = at_start_and_reload(&format!(
        "sh -c 'ip link show lictor >/dev/null 2>&1 || ip link add lictor type veth peer name lictor-peer'
-ip link set lictor addrgenmode none
-ip link set lictor-peer addrgenmode none
ip address replace {LINK_ADDRESS}/32 scope link preferred_lft 0 dev lictor
ip link set lictor-peer up
ip link set lictor up
{listed}"
    ));
    let unit = format!(
        "[Unit]
Description=Network link for lookups at lictor
Before=lictor.service dnsmasq.service named.service nss-lookup.target

[Service]
Type=oneshot
RemainAfterExit=yes
# A veth pair has a carrier, and NetworkManager leaves it alone. No packet passes it.
{commands}ExecStopPost=-ip link delete lictor
ExecStopPost=-ip route flush table local exact {DUMMY_ADDRESS}/32 dev lo
"
    );
    let unmanaged = "[Match]\nName=lictor lictor-peer\n\n[Link]\nUnmanaged=yes\n";
    vec![
        file(UNIT_PATH, unit),
        file("/etc/systemd/system/multi-user.target.d/lictor-link.conf", format!("[Unit]\nWants={UNIT}\n")),
        file("/etc/systemd/network/00-lictor.network", unmanaged.into()),
    ]
}

/// Returns the files that make systemd-resolved use the link.
pub fn for_resolved(forwarding: &Forwarding) -> Vec<Snippet> {
    let domains = Vec::from_iter(forwarding.zones().map(|zone| format!("~{zone}"))).join(" ");
    let server = forwarding.server;
    let commands = at_start_and_reload(&format!(
        "resolvectl default-route lictor no
resolvectl domain lictor {domains}
resolvectl dnssec lictor no
resolvectl dnsovertls lictor no
resolvectl llmnr lictor no
resolvectl mdns lictor no
resolvectl dns lictor {server}"
    ));
    let text = format!("[Unit]\nAfter=systemd-resolved.service dbus.service\n\n[Service]\n{commands}");
    [unit(true), vec![file(RESOLVED_PATH, text)]].concat()
}

/// Returns the settings that run these lines. A reload updates the link in place, because lookups fail while it is gone.
fn at_start_and_reload(commands: &str) -> String {
    let commands = commands.lines().filter(|command| !command.is_empty());
    let with_key = |key| commands.clone().map(move |command| format!("{key}={command}\n"));
    with_key("ExecStart").chain(with_key("ExecReload")).collect()
}

fn file(path: &'static str, text: String) -> Snippet {
    Snippet { location: Location::Own(path, "#"), text }
}
