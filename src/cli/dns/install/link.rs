//! The network link `lictor`. systemd-resolved sends only the domains of a link to its server, and containers reach the
//! agent at its address. A unit of its own creates it, so the agent needs no privilege for that.

use super::snippet::{Forwarding, Location, Snippet};
use lictor_dns::LINK_ADDRESS;

pub const UNIT: &str = "lictor-link.service";
/// Stopping a pattern also succeeds if the unit is not loaded.
pub const UNIT_PATTERN: &str = "lictor-link.*";
pub const UNIT_PATH: &str = "/etc/systemd/system/lictor-link.service";
pub const RESOLVED_PATH: &str = "/etc/systemd/system/lictor-link.service.d/resolved.conf";

/// Returns the files that create the link at each boot.
pub fn unit() -> Vec<Snippet> {
    let unit = format!(
        "[Unit]
Description=Network link for lookups at lictor
Before=lictor.service lictor-wait-online.service dnsmasq.service named.service nss-lookup.target network-online.target

[Service]
Type=oneshot
RemainAfterExit=yes
# A pair of these has a carrier, and NetworkManager leaves it alone. No packet passes it.
ExecStart=ip link add lictor type veth peer name lictor-peer
ExecStart=-ip link set lictor addrgenmode none
ExecStart=-ip link set lictor-peer addrgenmode none
# systemd-resolved ignores a link without an address of this scope.
ExecStart=ip address add {LINK_ADDRESS}/32 scope global dev lictor
ExecStart=ip link set lictor-peer up
ExecStart=ip link set lictor up
ExecStopPost=-ip link delete lictor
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
    let text = format!(
        "[Unit]
After=systemd-resolved.service dbus.service

[Service]
ExecStart=resolvectl default-route lictor no
ExecStart=resolvectl domain lictor {domains}
ExecStart=resolvectl dnssec lictor no
ExecStart=resolvectl dnsovertls lictor no
ExecStart=resolvectl llmnr lictor no
ExecStart=resolvectl mdns lictor no
ExecStart=resolvectl dns lictor {server}
"
    );
    [unit(), vec![file(RESOLVED_PATH, text)]].concat()
}

fn file(path: &'static str, text: String) -> Snippet {
    Snippet { location: Location::Own(path, "#"), text }
}
