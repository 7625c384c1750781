//! Flags of `lictor agent`. Most of them set a key, so they are read into the same tree as configuration files.

use std::{net::IpAddr, path::Path, sync::Arc};

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};

use self::ValueType::{Bool, Int, List, Pair, Text};
use super::go_flags::{self, FlagError};
use lictor_catalog::syntax::{Kind, Member, SourceLocation, Value};

/// The parsed command line of the agent.
#[derive(Args, Clone, Debug, Default, PartialEq)]
pub struct Flags {
    /// run a single server in memory, for development and tests
    #[arg(long)]
    pub dev: bool,
    /// configuration file, or directory with .hcl and .json files; repeatable
    #[arg(long = "config-file", visible_alias = "config-dir", value_name = "PATH")]
    pub paths: Vec<String>,
    /// syntax of all files, whatever their extension: hcl or json
    #[arg(long = "config-format", value_parser = Format::parse)]
    pub format: Option<Format>,
    /// configuration as HCL text, which overrides files and other flags; repeatable
    #[arg(long = "hcl", value_name = "TEXT")]
    pub fragments: Vec<String>,
    /// start even if every host in the network can join or use this agent
    #[arg(long)]
    pub insecure: bool,
    /// start without this security setting, such as auto_config; repeatable
    #[arg(long = "ignore-security-key", value_name = "KEY")]
    pub ignored_security: Vec<String>,
    /// file with an invitation, with which the agent joins at its first start (default: that in $LICTOR_INVITATION)
    #[arg(long, value_name = "FILE")]
    pub invitation_file: Option<String>,
    #[command(flatten)]
    pub keys: KeyFlags,
    // Arguments after the flags. Any such argument is an error.
    #[arg(hide = true)]
    pub extra: Vec<String>,
    /// Whether to check only the files, for `lictor validate`. Required keys may then be missing.
    #[arg(skip)]
    pub validate: bool,
    /// The address on which an invited agent listens: that in `bind_addr`, or else the one that it has chosen.
    #[arg(skip)]
    pub own_address: Option<IpAddr>,
    /// Whether the host lacks that address now. The agent then listens on loopback instead.
    #[arg(skip)]
    pub lacks_address: bool,
    /// The package's configuration file, if an invitation has replaced the single server that it describes.
    #[arg(skip)]
    pub packaged_file: Option<std::path::PathBuf>,
}

/// Values of the flags in `FLAGS`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyFlags {
    /// Values of list keys. Lists in files are appended to them.
    pub lists: Vec<Member>,
    /// Values of all other keys. They override those in files.
    pub scalars: Vec<Member>,
}

/// Type of a flag's value.
#[derive(Clone, Copy)]
enum ValueType {
    Bool,
    Int,
    Text,
    /// The flag may be repeated.
    List,
    /// `key:value`. The flag may be repeated.
    Pair,
}

/// Help text of flags that do nothing.
const IGNORED: &str = "not supported yet; ignored";

/// Name, type, configuration key and help text of a flag.
type KeyFlag = (&'static str, ValueType, &'static str, &'static str);

/// The flags that set a configuration key, grouped by the headings of the help.
const FLAGS: &[(&str, &[KeyFlag])] = &[
    ("Node and datacenter", NODE),
    ("Cluster", CLUSTER),
    ("Addresses and ports", ADDRESSES),
    ("DNS", DNS),
    ("HTTP API", HTTP),
    ("Health checks", CHECKS),
    ("Logs", LOGS),
    ("Accepted for compatibility", COMPATIBILITY),
];

const NODE: &[KeyFlag] = &[
    ("node", Text, "node_name", "name of this node (default: the host name)"),
    ("node-id", Text, "node_id", "ID of this node, a UUID"),
    ("node-meta", Pair, "node_meta", "metadata key:value of this node; repeatable"),
    ("datacenter", Text, "datacenter", "name of this agent's datacenter"),
    ("data-dir", Text, "data_dir", "directory for the state of the agent; required without -dev"),
    ("auto-reload-config", Bool, "auto_reload_config", "reload the configuration when its files change"),
    (
        "containers",
        Bool,
        "lictor.containers.enabled",
        "register the containers of Docker or podman by their labels",
    ),
    ("pid-file", Text, "pid_file", "file for the process ID"),
];

const CLUSTER: &[KeyFlag] = &[
    ("server", Bool, "server", "run as a server"),
    ("bootstrap", Bool, "bootstrap", "start a new datacenter if the data directory has none"),
    ("bootstrap-expect", Int, "bootstrap_expect", "number of servers that create a new datacenter together"),
    ("read-replica", Bool, "read_replica", "run this server without a vote"),
    ("non-voting-server", Bool, "non_voting_server", "old name of -read-replica"),
    ("retry-join", List, "retry_join", "address of an agent to join, provider=… or exec=COMMAND; repeatable"),
    ("join", List, "start_join", "old name of -retry-join"),
    ("retry-interval", Text, "retry_interval", "time between two attempts to join, such as 30s"),
    ("retry-max", Int, "retry_max", "retries to join before the agent stops; 0 means no limit"),
    ("retry-join-wan", List, "retry_join_wan", "address of a server in another datacenter; repeatable"),
    ("join-wan", List, "start_join_wan", "old name of -retry-join-wan"),
    ("retry-interval-wan", Text, "retry_interval_wan", "time between two attempts to join other datacenters"),
    ("retry-max-wan", Int, "retry_max_wan", "like -retry-max, for other datacenters"),
    ("rejoin", Bool, "rejoin_after_leave", "join the previous members again after a leave"),
    ("encrypt", Text, "encrypt", "key that encrypts gossip, as printed by `lictor keygen`"),
    ("disable-keyring-file", Bool, "disable_keyring_file", "do not save the keys that encrypt gossip"),
    (
        "serf-lan-allowed-cidrs",
        List,
        "serf_lan_allowed_cidrs",
        "network (CIDR) of agents that may join; repeatable",
    ),
    (
        "serf-wan-allowed-cidrs",
        List,
        "serf_wan_allowed_cidrs",
        "network (CIDR) of servers in other datacenters that may join; repeatable",
    ),
];

const ADDRESSES: &[KeyFlag] = &[
    ("bind", Text, "bind_addr", "address to listen on for other agents"),
    ("client", Text, "client_addr", "addresses to listen on for DNS and HTTP, separated by spaces"),
    ("advertise", Text, "advertise_addr", "address at which other agents reach this one"),
    ("advertise-wan", Text, "advertise_addr_wan", "address at which other datacenters reach this agent"),
    ("serf-lan-bind", Text, "serf_lan", "address to listen on for gossip"),
    ("serf-wan-bind", Text, "serf_wan", "address to listen on for gossip between datacenters"),
    ("dns-port", Int, "ports.dns", "DNS port (default 8600); -1 disables DNS"),
    ("http-port", Int, "ports.http", "HTTP port (default 8500); -1 disables HTTP"),
    ("https-port", Int, "ports.https", "HTTPS port (default: no HTTPS); needs a certificate"),
    ("grpc-port", Int, "ports.grpc", "gRPC port for Envoy (default: none, 8502 with -dev)"),
    (
        "grpc-tls-port",
        Int,
        "ports.grpc_tls",
        "port for gRPC over TLS (default on servers: 8503); needs a certificate",
    ),
    ("server-port", Int, "ports.server", "port for requests between agents (default 8300)"),
    ("serf-lan-port", Int, "ports.serf_lan", "gossip port (default 8301)"),
    (
        "serf-wan-port",
        Int,
        "ports.serf_wan",
        "gossip port between datacenters (default 8302); -1 disables it",
    ),
];

const DNS: &[KeyFlag] = &[
    ("domain", Text, "domain", "DNS domain (default consul)"),
    ("alt-domain", Text, "alt_domain", "second DNS domain"),
    ("recursor", List, "recursors", "DNS server for names outside the agent's domains; repeatable"),
];

const HTTP: &[KeyFlag] = &[
    (
        "allow-write-http-from",
        List,
        "http_config.allow_write_http_from",
        "network (CIDR) that may write over HTTP; others may only read; repeatable",
    ),
    ("default-query-time", Text, "default_query_time", "how long a blocking query waits by default"),
    ("max-query-time", Text, "max_query_time", "longest time that a blocking query may wait"),
    ("ui", Bool, "ui_config.enabled", "serve the web UI at /ui/ (default with -dev)"),
    ("ui-dir", Text, "ui_config.dir", "directory with other files for the web UI"),
    ("ui-content-path", Text, "ui_config.content_path", "path of the web UI (default /ui/)"),
];

const CHECKS: &[KeyFlag] = &[
    ("enable-local-script-checks", Bool, "enable_local_script_checks", "let checks in files run programs"),
    (
        "enable-script-checks",
        Bool,
        "enable_script_checks",
        "let all checks run programs, also those registered over HTTP",
    ),
    ("check_output_max_size", Int, "check_output_max_size", "maximum size of a check's output in bytes"),
];

const LOGS: &[KeyFlag] = &[
    (
        "log-level",
        Text,
        "log_level",
        "TRACE, DEBUG, INFO, WARN or ERROR; for a library add LIBRARY=LEVEL, as in INFO,openraft=WARN",
    ),
    ("log-json", Bool, "log_json", "log one JSON object per line"),
    (
        "log-file",
        Text,
        "log_file",
        "also write the log to this file, or to consul.log in a directory with a final /",
    ),
    ("log-rotate-bytes", Int, "log_rotate_bytes", "rotate the log file at this size in bytes"),
    ("log-rotate-duration", Text, "log_rotate_duration", "rotate the log file at this age (default 24h)"),
    (
        "log-rotate-max-files",
        Int,
        "log_rotate_max_files",
        "number of earlier log files to keep; 0 keeps all (default), -1 none",
    ),
    ("syslog", Bool, "enable_syslog", "also send the log to syslog"),
];

const COMPATIBILITY: &[KeyFlag] = &[
    ("disable-host-node-id", Bool, "disable_host_node_id", IGNORED),
    ("primary-gateway", List, "primary_gateways", IGNORED),
    ("protocol", Int, "protocol", IGNORED),
    ("raft-protocol", Int, "raft_protocol", IGNORED),
];

/// Syntax of a configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Hcl,
    Json,
}

impl Format {
    pub fn parse(word: &str) -> Result<Format, &'static str> {
        match word {
            "hcl" => Ok(Format::Hcl),
            "json" => Ok(Format::Json),
            _ => Err("-config-format must be either 'hcl' or 'json"),
        }
    }

    pub(crate) fn from_path(path: &Path) -> Option<Format> {
        path.extension().and_then(|extension| Format::parse(extension.to_str()?).ok())
    }
}

/// Parses the arguments after `lictor agent`.
///
/// # Errors
/// Returns the first invalid argument.
pub fn parse_flags(arguments: &[String]) -> Result<Flags, FlagError> {
    let matches = go_flags::parse(Flags::augment_args(go_flags::command("agent")), &[], arguments)?;
    Ok(Flags::from_arg_matches(&matches).expect("clap has checked the values"))
}

impl Args for KeyFlags {
    fn augment_args(command: Command) -> Command {
        let flags = FLAGS.iter().flat_map(|(heading, flags)| flags.iter().map(move |flag| (heading, flag)));
        command.args(flags.map(|(heading, (name, value_type, _, help))| {
            let flag = Arg::new(*name).long(*name).help(*help).help_heading(*heading);
            match value_type {
                Bool => flag.value_parser(value_parser!(bool)),
                Int => flag.value_parser(value_parser!(i64)).value_name("NUMBER"),
                Text => flag.value_name("VALUE"),
                List => flag.value_name("VALUE").action(ArgAction::Append),
                Pair => flag.value_name("KEY:VALUE").action(ArgAction::Append),
            }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for KeyFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = KeyFlags::default();
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for (name, value_type, key, _) in FLAGS.iter().copied().flat_map(|(_, flags)| flags) {
            let texts = || matches.get_many::<String>(name).into_iter().flatten().cloned();
            let text = |text: String| value_at(name, Kind::Text(text));
            let kind = match value_type {
                Bool => matches.get_one(name).copied().map(Kind::Bool),
                Int => matches.get_one(name).copied().map(Kind::Int),
                Text => texts().next().map(Kind::Text),
                List => Some(Kind::List(texts().map(text).collect())),
                Pair => Some(Kind::Object(
                    texts()
                        .map(|pair| {
                            let (key, value) = pair.split_once(':').unwrap_or((&pair, ""));
                            Member { key: key.into(), value: text(value.into()) }
                        })
                        .collect(),
                )),
            };
            let Some(kind) = kind.filter(|_| matches.contains_id(name)) else { continue };
            let mut path = key.split('.').rev();
            let innermost = Member { key: path.next().unwrap_or(key).into(), value: value_at(name, kind) };
            let member = path.fold(innermost, |inner, key| Member {
                key: key.into(),
                value: value_at(name, Kind::Object(vec![inner])),
            });
            if matches!(value_type, List) { &mut self.lists } else { &mut self.scalars }.push(member);
        }
        Ok(())
    }
}

fn value_at(flag: &str, kind: Kind) -> Value {
    Value { kind, location: SourceLocation { file: Arc::from(format!("flag -{flag}")), line: 0, column: 0 } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load;

    #[test]
    fn flags_described_as_ignored_do_not_stop_the_agent() {
        let flags = FLAGS.iter().copied().flat_map(|(_, flags)| flags);
        for (flag, value_type, ..) in flags.filter(|(.., help)| *help == IGNORED) {
            let value = match value_type {
                Bool => "true",
                Int => "8501",
                Text | List | Pair => "1h",
            };
            let flags = parse_flags(&["-dev".into(), format!("-{flag}={value}")]).unwrap();
            assert_eq!(load(&flags).err(), None, "-{flag}");
        }
    }
}
