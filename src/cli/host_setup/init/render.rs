//! The text of the configuration files that `lictor init` writes.

use std::{
    fmt::Display,
    net::{IpAddr, SocketAddr},
};

use super::layout::{AUTHORITY, Layout, SECRETS};
use lictor_catalog::{HostRole, Secret};
use lictor_rpc::Joined;

/// The settings that the host chooses itself.
pub struct Own {
    pub node: String,
    /// False if the flags of the agent have the data directory.
    pub has_data_dir: bool,
    /// `None` if the agent chooses its address, or its flags have one.
    pub bind: Option<IpAddr>,
    pub client: Option<IpAddr>,
    /// A further address for DNS.
    pub dns: Option<SocketAddr>,
    /// The port that only the resolver of the host asks.
    pub host_port: Option<u16>,
    pub advertise: Option<IpAddr>,
    pub advertise_wan: Option<IpAddr>,
    pub wants_https: bool,
}

/// The tokens that a host keeps from its agent of Consul.
#[derive(Default)]
pub struct KeptTokens {
    pub default: Option<Secret>,
    pub recovery: Option<Secret>,
    /// The token for the definitions in files that have none.
    pub registration: Option<Secret>,
}

/// The file that `lictor init -https` adds to a host that is set up.
pub const HTTPS_FILE: &str = "# Written by `lictor init -https`. To close the port, delete this file and restart the agent.\nlictor {\n  https = true\n}\n";

const HTTPS: &str = "
  # The API is also served over HTTPS, at the address of this agent and port 8501. Each request there needs a token.
  https = true
";

const TRANSLATION: &str = "\
# DNS in other datacenters returns that address only on agents with the following setting. Without it, they return
# the local address of this host, which they may not reach.
# translate_wan_addrs = true
";

/// The default directory is inside the data directory, because the unit of systemd may write nowhere else.
const BACKUP: &str = r#"
  # This server saves snapshots into `backups` in its data directory. They have all secrets.
  backup {
    interval = "1h"
    keep     = 48
    # Copies each one to another host.
    # upload = ["rclone", "--config", "/etc/rclone.conf", "copy", "{file}", "remote:lictor"]
  }
"#;

fn quoted(text: impl Display) -> String {
    serde_json::Value::from(text.to_string()).to_string()
}

fn list(addresses: &[SocketAddr]) -> String {
    format!("[{}]", addresses.iter().map(quoted).collect::<Vec<_>>().join(", "))
}

pub fn config(own: &Own, joined: &Joined, layout: &Layout) -> String {
    let is_server = joined.role != HostRole::Client;
    let only = |is_wanted: bool, text: String| if is_wanted { text } else { String::new() };
    let data = only(own.has_data_dir, format!("\ndata_dir = {}\n", quoted(layout.data.display())));
    let bind = own.bind.map(|bind| {
        format!("# The address at which other agents reach this one. Without this key, the agent chooses one.\nbind_addr = \"{bind}\"\n")
    });
    let client = own
        .client
        .map(|address| format!("# The address for DNS and the HTTP API.\nclient_addr = \"{address}\"\n"));
    let advertise = own.advertise.map(|address| {
        format!("# The address at which other agents reach this host through NAT.\nadvertise_addr = \"{address}\"\n")
    });
    let advertise_wan = own.advertise_wan.map(|address| {
        format!("# The address at which other datacenters reach this server.\nadvertise_addr_wan = \"{address}\"\n{TRANSLATION}")
    });
    let listen = own.dns.map(|address| format!("    listen    = [\"{address}\"]\n")).unwrap_or_default();
    let dns = own.host_port.map(|port| {
        format!("\n  # Programs of this host find the agent here. A load balancer should ask port 8600.\n  dns {{\n{listen}    host_port = {port}\n  }}\n")
    });
    let wan = only(
        !joined.primary_servers.is_empty(),
        format!("# Servers of the primary datacenter.\nretry_join_wan = {}\n", list(&joined.primary_servers)),
    );
    let replication = only(is_server, "  enable_token_replication = true\n".into());
    let https = only(own.wants_https && joined.signs_https, HTTPS.into());
    let backup = only(is_server, BACKUP.into());
    format!(
        r#"# Written by `lictor init`. You can change it; the gossip key and the tokens are in {SECRETS}.
# Put services into further files of this directory, and run `lictor reload`.

# The certificate and the token of this host are valid only for these three settings.
node_name  = {node}
datacenter = {datacenter}
server     = {is_server}

# All hosts need the same values here. `alt_domain` adds a second domain.
primary_datacenter = {primary}
domain             = {domain}
{data}{bind}{advertise}{advertise_wan}{client}
# The servers at the time of the setup. The agent also remembers all members that it has seen.
retry_join         = {servers}
rejoin_after_leave = true
{wan}
# DNS servers for all other names. Without them, `lictor dns install` lets the agent use those of the host.
recursors = []

# The web UI, at the address of the HTTP API. `sudo lictor ui` prints a link to it.
ui_config {{
  enabled = true
}}

acl {{
  enabled        = true
  default_policy = "{policy}"
{replication}}}

tls {{
  internal_rpc {{
    ca_file                = {authority}
    verify_incoming        = true
    verify_server_hostname = true
  }}
}}

lictor {{
  # The agent gets its certificate from the servers, and renews it.
  invited = true
{https}{backup}{dns}}}
"#,
        node = quoted(&own.node),
        datacenter = quoted(&joined.datacenter),
        primary = quoted(&joined.primary_datacenter),
        domain = quoted(&joined.domain),
        advertise = advertise.unwrap_or_default(),
        advertise_wan = advertise_wan.unwrap_or_default(),
        bind = bind.unwrap_or_default(),
        client = client.unwrap_or_default(),
        servers = list(&joined.servers),
        policy = if joined.allows_by_default { "allow" } else { "deny" },
        authority = quoted(layout.file(AUTHORITY).display()),
        dns = dns.unwrap_or_default(),
    )
}

pub fn secrets(joined: &Joined, token: &str, kept: &KeptTokens) -> String {
    const REGISTRATION: &str = "config_file_service_registration";
    let line = |key: &str, secret: &str| format!("    {key:32} = {}\n", quoted(secret));
    let registration = if kept.registration.is_none() { line(REGISTRATION, token) } else { String::new() };
    let no_default = match kept.default {
        None => " There is no default token, so clients of the HTTP API need their own.",
        Some(_) => "",
    };
    let kept =
        [("default", &kept.default), ("agent_recovery", &kept.recovery), (REGISTRATION, &kept.registration)];
    let mut of_consul: String =
        kept.iter().filter_map(|(key, secret)| Some(line(key, &secret.as_ref()?.0))).collect();
    if !of_consul.is_empty() {
        of_consul.insert_str(0, "    # The tokens that Consul has used on this host.\n");
    }
    let replication = match &*joined.replication_token.0 {
        "" => String::new(),
        secret => format!(
            "    # Copies tokens and intentions from the primary datacenter.\n    replication = {}\n",
            quoted(secret)
        ),
    };
    format!(
        r#"# Written by `lictor init`. Only root and the agent may read this file.

# The first key for gossip. The agent keeps later keys in its data directory, and after `lictor rotate` also its tokens.
encrypt = {key}

acl {{
  tokens {{
    # The token of this host.{no_default}
    agent                            = {token}
    dns                              = {token}
{registration}{of_consul}{replication}  }}
}}
"#,
        key = quoted(&joined.gossip_key.0),
        token = quoted(token),
    )
}
