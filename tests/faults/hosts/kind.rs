//! The ways in which a Debian host manages its network, and with it `/etc/resolv.conf`.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Address and name server are fixed, and no program writes the file.
    Static,
    /// The same, with a dnsmasq that the host does not ask.
    Dnsmasq,
    /// Like `Static`, with what Ansible needs.
    Ssh,
    /// Like `Static`. cloud-init reads its user data only from the disk.
    CloudInit,
    /// Like `Static`, with needrestart.
    Needrestart,
    /// Like `Static`, with a trust store, and with servers and clients for HTTPS. No server is enabled.
    Https,
    /// Like `Static`, with SSH and a trust store. apt can install nginx, Redis and HAProxy from the disk.
    Production,
    /// Like `Static`, with WireGuard and ufw. Neither is enabled.
    Networks,
    Resolved,
    /// Like `Resolved`, with an SSH client and a trust store.
    Laptop,
    ResolvedWithoutStub,
    Dhclient,
    Resolvconf,
    Openresolv,
    Dhcpcd,
    NetworkManager,
    NetworkManagerWithDnsmasq,
}

/// As in a cloud image, a user may run sudo, and `/etc/hosts` lacks the name of the host.
const ALL: &str = "
echo 'nobody ALL=(ALL) NOPASSWD: ALL' >etc/sudoers.d/test
echo '127.0.0.1 localhost' >etc/hosts";
const NETWORKD: &str = "systemctl -q --root=. enable systemd-networkd
printf '[Match]\\nName=eth0\\n[Network]\\n' >etc/systemd/network/eth0.network";
const CLOUD_INIT: &str = "printf 'datasource_list: [NoCloud]\\nnetwork: {config: disabled}\\ngrowpart: {mode: false}\\nresize_rootfs: false\\nlocale: false\\n' >etc/cloud/cloud.cfg.d/99.cfg";
const DHCP: &str = "echo DHCP=ipv4 >>etc/systemd/network/eth0.network";
/// The drop-in imitates Debian's `allow-hotplug`, which needs udev.
const IFUPDOWN: &str = "printf 'auto eth0\\niface eth0 inet dhcp\\n' >etc/network/interfaces
echo 'retry 2; backoff-cutoff 2; initial-interval 1; reboot 2;' >>etc/dhcp/dhclient.conf
mkdir etc/systemd/system/networking.service.d
printf '[Service]\\nType=exec\\nExecStart=\\nExecStart=/sbin/ifup -a\\n' >etc/systemd/system/networking.service.d/late.conf";
const NETWORK_MANAGER: &str = "printf '[device]\\nmatch-device=interface-name:eth0\\nmanaged=1\\n' >etc/NetworkManager/conf.d/test.conf
(umask 077; printf '[connection]\\nid=eth0\\ntype=ethernet\\ninterface-name=eth0\\n[ipv6]\\nmethod=disabled\\n' >etc/NetworkManager/system-connections/eth0.nmconnection)";

impl Kind {
    pub fn layer(self) -> Option<&'static str> {
        match self {
            Kind::Static => None,
            Kind::Ssh => Some("ssh"),
            Kind::Needrestart => Some("needrestart"),
            Kind::Https => Some("https"),
            Kind::Production => Some("production"),
            Kind::Networks => Some("networks"),
            Kind::Laptop => Some("laptop"),
            Kind::CloudInit => Some("cloud-init"),
            Kind::Dnsmasq => Some("dnsmasq"),
            Kind::Resolved | Kind::ResolvedWithoutStub => Some("resolved"),
            Kind::Dhclient => Some("dhclient"),
            Kind::Resolvconf => Some("resolvconf"),
            Kind::Openresolv => Some("openresolv"),
            Kind::Dhcpcd => Some("dhcpcd"),
            Kind::NetworkManager | Kind::NetworkManagerWithDnsmasq => Some("network-manager"),
        }
    }

    /// Returns the command that renews the lease. dhclient has none, and does that every 5 s.
    pub fn renewal(self) -> &'static str {
        match self {
            Kind::Static | Kind::Dnsmasq | Kind::Ssh | Kind::CloudInit | Kind::Needrestart => "true",
            Kind::Https | Kind::Production | Kind::Dhclient | Kind::Resolvconf | Kind::Openresolv => "true",
            Kind::Networks => "true",
            Kind::Resolved | Kind::Laptop | Kind::ResolvedWithoutStub => "networkctl reconfigure eth0",
            Kind::Dhcpcd => "dhcpcd -n eth0",
            Kind::NetworkManager | Kind::NetworkManagerWithDnsmasq => "nmcli connection up eth0",
        }
    }

    /// Returns the script that configures a host with this number, in its root directory.
    pub fn setup(self, number: u8) -> String {
        let own = match self {
            Kind::CloudInit => return format!("{}\n{CLOUD_INIT}", Kind::Static.setup(number)),
            Kind::Static
            | Kind::Dnsmasq
            | Kind::Ssh
            | Kind::Needrestart
            | Kind::Https
            | Kind::Production
            | Kind::Networks => {
                format!(
                    "{NETWORKD}\necho Address=10.98.0.{number}/24 >>etc/systemd/network/eth0.network
                 echo nameserver 10.98.0.254 >etc/resolv.conf"
                )
            }
            Kind::Resolved | Kind::Laptop => {
                format!("{NETWORKD}\n{DHCP}\nln -sf ../run/systemd/resolve/stub-resolv.conf etc/resolv.conf")
            }
            Kind::ResolvedWithoutStub => {
                format!("{NETWORKD}\n{DHCP}\nln -sf ../run/systemd/resolve/resolv.conf etc/resolv.conf")
            }
            Kind::Dhclient => IFUPDOWN.into(),
            // Its package has kept the name servers of the machine that has installed it.
            Kind::Resolvconf => format!(
                "{IFUPDOWN}\nln -sf ../run/resolvconf/resolv.conf etc/resolv.conf; rm -f etc/resolvconf/resolv.conf.d/original"
            ),
            Kind::Openresolv => format!("{IFUPDOWN}\nrm -f etc/resolv.conf"),
            Kind::Dhcpcd => "printf 'ipv4only\\nnoarp\\nnodelay\\nnodev\\n' >>etc/dhcpcd.conf".into(),
            Kind::NetworkManager => NETWORK_MANAGER.into(),
            Kind::NetworkManagerWithDnsmasq => {
                format!(
                    "{NETWORK_MANAGER}\nprintf '[main]\\ndns=dnsmasq\\n' >>etc/NetworkManager/conf.d/test.conf"
                )
            }
        };
        format!("{ALL}\n{own}")
    }
}
