//! Reads and validates all supported keys of one configuration tree. Rules that involve several keys are in
//! `load`.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use uuid::Uuid;

use super::{
    Config, Flags, Scripts, addresses,
    cluster::{autopilot, gossip, rpc},
    dns::recursors,
    input::reader::{Diagnostics, Fields, is_datacenter_name},
    log,
    own_address::{self, OwnAddresses},
    page,
    security::{acl, encryption, tls},
    services::{connect, definitions, grpc},
    telemetry,
    unsupported_keys::{
        DNS_CONFIG, HTTP_CONFIG, LIMITS, TOP_LEVEL, take_unsupported, unsupported_warning, warn_of_old_key,
    },
    watches,
};
use crate::agent;
use lictor_api::http;
use lictor_catalog::{Network, check_meta, syntax::Member};
use lictor_check as check;
use lictor_cluster::{MassFailure, MeshSettings, ReplicaLimits};
use lictor_dns as dns;
use lictor_io::{net, plain_text::display_io_error};

/// Default for the free disk space below which writes are rejected, in bytes. It is several times the size of
/// Raft's log.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// Default for the port that `lictor.https` opens.
const HTTPS_PORT: u16 = 8501;
/// Default for the size of the replica on a client agent.
const REPLICA_BYTES_MAX: u64 = 256 << 20;
/// Default for the size of all replicas of other datacenters on a server.
const OTHER_REPLICAS_BYTES_MAX: u64 = 512 << 20;

/// Reads all keys of a tree, except service and check definitions. Unset keys get their defaults. Unknown keys
/// are reported.
pub fn read(members: &[Member], flags: &Flags, diagnostics: &Diagnostics) -> Config {
    let (dev, mut top) = (flags.dev, Fields::top(members, diagnostics));
    // The definitions were already removed from the tree. Reading their keys makes them known, so that they
    // are suggested for mistyped ones.
    for key in definitions::KEYS {
        top.take(key);
    }
    let server = top.bool("server").unwrap_or(dev);
    let bootstrap_expect = top.count("bootstrap_expect", i64::MAX).unwrap_or(0);
    warn_of_old_key(&mut top, "non_voting_server", "read_replica");
    top.alias("non_voting_server", "read_replica");
    let read_replica = top.bool("read_replica").unwrap_or(false);
    let node_name = top.non_empty_text("node_name").unwrap_or_else(host_name);
    let datacenter = top.datacenter("datacenter").unwrap_or_else(|| "dc1".into());
    let access_control = acl::read(&mut top, &datacenter);
    let data_dir = top.non_empty_text("data_dir").map(PathBuf::from);
    let (data_dir, consul_dir) = match data_dir.as_deref().and_then(lictor_consul::data_dir::own_directory) {
        Some(own) => (Some(own), data_dir),
        None => (data_dir, None),
    };
    let OwnAddresses { source, bind, bind_wan, advertise } = own_address::read(&mut top, flags);
    // Files can complete each other, so `load` checks the rules and creates the settings.
    let https = tls::read(&mut top).has_automatic_https().then_some(SocketAddr::new(bind, HTTPS_PORT));
    let ports = read_ports(&mut top, grpc::Port::defaults(dev, server), https.map(|it| it.port()));
    let scripts = read_scripts(&mut top);
    // This only validates the recursors. `load` resolves their names.
    recursors::read(&mut top);
    let (pool, wan_pool) = gossip::read(&mut top, bind, bind_wan, dev);
    let serf_wan_port = ports.serf_wan.filter(|_| wan_pool.is_some());
    let mut agent = agent::Settings {
        reloadable: agent::Reloadable {
            dns: read_dns(&mut top, &node_name, &datacenter),
            http: read_http(&mut top, dev),
            rpc_limits: lictor_rpc::Limits::default(),
            tls: net::tls::Settings::default(),
            node_meta: read_node_meta(&mut top),
            services: Vec::new(),
            service_files: Default::default(),
            checks: Vec::new(),
            local: lictor_local::Settings {
                check_update_interval: top
                    .duration("check_update_interval")
                    .unwrap_or(Duration::from_secs(300)),
                remote_scripts: scripts == Scripts::All,
            },
            telemetry: telemetry::read(&mut top),
            tokens: access_control.tokens,
            kubernetes: Default::default(),
            audit: None,
            backup: Some(super::cluster::backup::defaults()),
            external_checks: Default::default(),
        },
        checks: check::Settings {
            output_bytes_max: read_output_max(&mut top).unwrap_or(4096),
            discard_output: top.bool("discard_check_output").unwrap_or(false),
        },
        watches_listeners: true,
        lacks_address: flags.lacks_address,
        is_permanent: crate::own_address::is_invited(&mut top) && top.peek("leave_on_terminate").is_none(),
        dns_addrs: Vec::new(),
        dns_tls_addrs: Vec::new(),
        http_addrs: Vec::new(),
        https_addrs: Vec::new(),
        grpc_addrs: Vec::new(),
        grpc_sockets: Vec::new(),
        grpc_tls_addrs: Vec::new(),
        is_grpc_tls_default: matches!(ports.grpc_tls, grpc::Port::Default(_)),
        http_sockets: Vec::new(),
        sidecar_ports: ports.sidecars.clone(),
        in_memory: dev,
        free_bytes_min: FREE_BYTES_MIN,
        replicas: ReplicaLimits { bytes_max: REPLICA_BYTES_MAX, others_bytes_max: OTHER_REPLICAS_BYTES_MAX },
        acls: access_control.settings,
        saves_tokens: access_control.saves_tokens,
        raft_multiplier: 1,
        autopilot: autopilot::read(&mut top),
        mesh: MeshSettings {
            primary_datacenter: access_control.primary_datacenter,
            ignores_central_config: top.bool("enable_central_service_config") == Some(false),
            default_intention_policy: connect::read_default_intention_policy(&mut top),
            ..connect::read(&mut top)
        },
        mass_failure: MassFailure::default(),
        rpc: lictor_rpc::Settings { local_address: bind_wan, ..Default::default() },
        pool,
        wan_pool: wan_pool.unwrap_or_default(),
        tagged_addresses: addresses::read_tagged(&mut top),
        ignored_security_keys: Vec::new(),
        containers: None,
        encryption: encryption::read(&mut top, data_dir.as_deref(), dev),
    };
    let is_insecure = top.bool("insecure").unwrap_or(false);
    agent.reloadable.http.trusts_network = is_insecure || flags.insecure || dev;
    agent.reloadable.dns.wan_addresses = agent.reloadable.http.wan_addresses;
    read_client_addresses(&mut top, &ports, https.map(|it| it.ip()), &mut agent);
    read_limits(&mut top, &mut agent);
    rpc::read_performance(&mut top, &mut agent);
    read_lictor_block(&mut top, &mut agent);
    let config = Config {
        node_name,
        node_id: read_node_id(&mut top),
        datacenter,
        server,
        may_bootstrap: top.bool("bootstrap").unwrap_or(dev) || bootstrap_expect == 1,
        bootstrap_expect,
        read_replica,
        data_dir,
        consul_dir,
        address_source: source,
        advertise,
        advertise_wan: addresses::read_advertised(&mut top, "advertise_addr_wan").unwrap_or(advertise),
        server_port: ports.server,
        serf_lan_port: ports.serf_lan,
        serf_wan_port,
        scripts,
        agent,
        leave_on_terminate: top.bool("leave_on_terminate").unwrap_or(!server),
        auto_reload: top.bool("auto_reload_config").unwrap_or(false),
        files: Default::default(),
        texts: None,
        skip_leave_on_interrupt: top.bool("skip_leave_on_interrupt").unwrap_or(server),
        log: log::read(&mut top),
        watches: watches::read(&mut top),
        pid_file: top.non_empty_text("pid_file").map(PathBuf::from),
        warnings: Vec::new(),
    };
    take_unsupported(&mut top, TOP_LEVEL);
    if top.take("segment").is_some() {
        top.error("segment", "Network segments are not supported in this version of lictor");
    }
    top.finish();
    config
}

pub(crate) fn host_name() -> String {
    nix::unistd::gethostname()
        .ok()
        .and_then(|name| name.into_string().ok())
        .unwrap_or_else(|| "localhost".into())
}

/// Reads which checks may run programs. A value of the wrong type counts as true, so that no further errors
/// about scripts follow.
fn read_scripts(top: &mut Fields) -> Scripts {
    let mut is_on = |key| top.peek(key).is_some() && top.bool(key).unwrap_or(true);
    match (is_on("enable_script_checks"), is_on("enable_local_script_checks")) {
        (true, _) => Scripts::All,
        (false, true) => Scripts::Local,
        (false, false) => Scripts::Off,
    }
}

fn read_node_id(top: &mut Fields) -> Option<Uuid> {
    let text = top.text("node_id")?;
    let has_hyphens = text.len() == 36;
    text.parse().ok().filter(|_| has_hyphens).or_else(|| {
        let text = format!("node_id: specified NodeID is invalid: uuid string is wrong length; expected a UUID, found {text:?}");
        top.invalid("node_id", text)
    })
}

fn read_node_meta(top: &mut Fields) -> Vec<(String, String)> {
    let pairs = top.text_map("node_meta").unwrap_or_default();
    if let Err(error) = check_meta(pairs.iter().map(|(key, value)| (&**key, &**value))) {
        top.error("node_meta", format!("node_meta invalid: {error}"));
    }
    pairs
}

/// The ports of the listeners. `None` disables a listener.
struct Ports {
    dns: Option<u16>,
    http: Option<u16>,
    https: Option<u16>,
    grpc: grpc::Port,
    grpc_tls: grpc::Port,
    server: u16,
    serf_lan: u16,
    serf_wan: Option<u16>,
    sidecars: Option<std::ops::RangeInclusive<u16>>,
}

fn read_ports(top: &mut Fields, [grpc, grpc_tls]: [grpc::Port; 2], https: Option<u16>) -> Ports {
    let mut ports = Ports {
        dns: Some(8600),
        http: Some(8500),
        https,
        grpc,
        grpc_tls,
        server: 8300,
        serf_lan: 8301,
        serf_wan: Some(8302),
        sidecars: Some(lictor_local::SIDECAR_PORTS),
    };
    let Some(mut block) = top.block("ports") else { return ports };
    for (key, port) in [
        ("dns", &mut ports.dns),
        ("http", &mut ports.http),
        ("https", &mut ports.https),
        ("serf_wan", &mut ports.serf_wan),
    ] {
        *port = read_port(&mut block, key).unwrap_or(*port);
    }
    for (key, port) in [("grpc", &mut ports.grpc), ("grpc_tls", &mut ports.grpc_tls)] {
        *port = read_port(&mut block, key).map_or(*port, grpc::Port::Set);
    }
    ports.server = block.between("server", 1..=65535).unwrap_or(ports.server);
    ports.serf_lan = block.between("serf_lan", 1..=65535).unwrap_or(ports.serf_lan);
    let bounds = ["sidecar_min_port", "sidecar_max_port"].map(|key| read_port(&mut block, key));
    ports.sidecars = definitions::sidecar_ports(&block, bounds);
    for key in ["expose_min_port", "expose_max_port"] {
        if read_port(&mut block, key).flatten().is_some() {
            block.warn(key, unsupported_warning(&format!("ports.{key}")));
        }
    }
    block.finish();
    ports
}

/// Reads a port. Returns `None` if it is unset, and `Some(None)` if 0 or a negative number disables the
/// listener.
fn read_port(block: &mut Fields, key: &str) -> Option<Option<u16>> {
    let number = block.int(key)?;
    if number > u16::MAX.into() {
        let text = format!("ports.{key}: invalid port: {number}; expected at most 65535");
        return block.invalid(key, text);
    }
    Some(u16::try_from(number).ok().filter(|port| *port > 0))
}

/// Reads the addresses at which clients reach DNS and the HTTP API. `https` replaces the default for HTTPS.
fn read_client_addresses(
    top: &mut Fields,
    ports: &Ports,
    https: Option<IpAddr>,
    agent: &mut agent::Settings,
) {
    // An empty list counts as unset, so that the default applies.
    let list = |fields: &mut Fields, key: &str| {
        let text = fields.non_empty_text(key)?;
        addresses::parse_list(fields, key, &text).filter(|found| !found.is_empty())
    };
    let client = list(top, "client_addr").unwrap_or(vec![Ipv4Addr::LOCALHOST.into()]);
    let (mut dns, mut http, mut https, mut grpc, mut grpc_tls) =
        (None, None, https.map(|ip| vec![ip]), None, None);
    let [grpc_port, grpc_tls_port] =
        [ports.grpc, ports.grpc_tls].map(|port| port.number(agent.mesh.is_enabled));
    let socket = read_unix_sockets(top);
    if let Some(mut block) = top.block("addresses") {
        dns = list(&mut block, "dns");
        for (key, addresses) in [("https", &mut https), ("grpc_tls", &mut grpc_tls)] {
            let Some(text) = block.non_empty_text(key).filter(|text| !text.trim().is_empty()) else {
                continue;
            };
            let parse =
                |word| block.tolerantly("it gets no listener", |it| addresses::parse_list(it, key, word));
            *addresses = Some(text.split_whitespace().filter_map(parse).flatten().collect());
        }
        let text = block.non_empty_text("http");
        if let Some((addresses, sockets)) =
            text.and_then(|text| addresses::parse_mixed(&block, "http", &text))
        {
            // A value of only spaces counts as unset.
            http = (!addresses.is_empty() || !sockets.is_empty()).then_some(addresses);
            let sockets = sockets.into_iter().map(|path| http::UnixSocket { path, ..socket.clone() });
            agent.http_sockets = sockets.collect();
        }
        if let Some(grpc::Addresses { ips, sockets }) = grpc::read_addresses(&mut block) {
            grpc = Some(ips);
            let sockets = sockets.into_iter().filter(|_| grpc_port.is_some());
            agent.grpc_sockets = sockets.map(|path| http::UnixSocket { path, ..socket.clone() }).collect();
        }
        block.finish();
    }
    let socket_addrs = |addresses: Option<Vec<IpAddr>>, port: Option<u16>| -> Vec<SocketAddr> {
        let addresses = addresses.as_ref().unwrap_or(&client).iter();
        addresses.flat_map(|address| port.map(|port| (*address, port).into())).collect()
    };
    agent.dns_addrs = socket_addrs(dns, ports.dns);
    agent.http_addrs = socket_addrs(http, ports.http);
    agent.https_addrs = socket_addrs(https, ports.https);
    agent.grpc_addrs = socket_addrs(grpc, grpc_port);
    agent.grpc_tls_addrs = socket_addrs(grpc_tls, grpc_tls_port);
}

fn read_output_max(top: &mut Fields) -> Option<usize> {
    let number = top.int("check_output_max_size")?;
    usize::try_from(number).ok().filter(|size| *size > 0).or_else(|| {
        let text = format!("check_output_max_size must be positive, to discard check output use the discard_check_output flag; found {number}");
        top.invalid("check_output_max_size", text)
    })
}

fn read_dns(top: &mut Fields, node_name: &str, datacenter: &str) -> dns::Settings {
    let mut dns =
        dns::Settings { node: node_name.into(), datacenter: datacenter.into(), ..Default::default() };
    dns.locality = super::dns::locality::read(top);
    dns.domain = top.non_empty_text("domain").map_or(dns.domain, normalized_domain);
    dns.alt_domain = top.non_empty_text("alt_domain").map(normalized_domain);
    let Some(mut block) = top.block("dns_config") else { return dns };
    dns.node_ttl = block.duration("node_ttl").unwrap_or(dns.node_ttl);
    dns.service_ttl = block.durations("service_ttl").unwrap_or_default().into_iter().collect();
    for (key, setting) in [
        ("only_passing", &mut dns.only_passing),
        ("enable_truncate", &mut dns.enable_truncate),
        ("disable_compression", &mut dns.disable_compression),
        ("enable_additional_node_meta_txt", &mut dns.node_meta_txt),
        ("allow_stale", &mut dns.allow_stale),
    ] {
        *setting = block.bool(key).unwrap_or(*setting);
    }
    dns.max_stale = block.duration("max_stale").unwrap_or(dns.max_stale);
    dns.udp_answer_limit = block.count("udp_answer_limit", u32::MAX).unwrap_or(dns.udp_answer_limit);
    dns.a_record_limit = block.count("a_record_limit", u32::MAX).unwrap_or(dns.a_record_limit);
    if let Some(mut soa) = block.block("soa") {
        dns.soa.refresh_secs = soa.count("refresh", u32::MAX).unwrap_or(dns.soa.refresh_secs);
        dns.soa.retry_secs = soa.count("retry", u32::MAX).unwrap_or(dns.soa.retry_secs);
        dns.soa.expire_secs = soa.count("expire", u32::MAX).unwrap_or(dns.soa.expire_secs);
        dns.soa.min_ttl_secs = soa.count("min_ttl", u32::MAX);
        soa.finish();
    }
    // 0 selects the default.
    let timeout = block.duration("recursor_timeout").filter(|timeout| !timeout.is_zero());
    dns.recursion.timeout = timeout.unwrap_or(dns.recursion.timeout);
    dns.recursion.strategy = match block.non_empty_text("recursor_strategy").as_deref() {
        Some("random") => dns::Strategy::Random,
        Some("sequential") | None => dns::Strategy::Sequential,
        Some(other) => {
            let path = block.path("recursor_strategy");
            let text = format!("{path}: invalid strategy: {other:?}; expected one of sequential, random");
            block.error("recursor_strategy", text);
            dns::Strategy::Sequential
        }
    };
    take_unsupported(&mut block, DNS_CONFIG);
    block.finish();
    dns
}

/// Returns a domain in lower case with a final dot.
fn normalized_domain(text: String) -> String {
    format!("{}.", text.trim_end_matches('.').to_ascii_lowercase())
}

fn read_http(top: &mut Fields, dev: bool) -> http::Settings {
    let mut http =
        http::Settings { pretty: dev, exempts_loopback: true, checks_every_host: dev, ..Default::default() };
    for (key, setting) in [
        ("default_query_time", &mut http.query_wait),
        ("max_query_time", &mut http.query_wait_max),
        ("session_ttl_min", &mut http.session_ttl_min),
    ] {
        *setting = top.duration(key).unwrap_or(*setting);
    }
    http.coordinates = !top.bool("disable_coordinates").unwrap_or(!http.coordinates);
    http.any_character = top.bool("disable_http_unprintable_char_filter").unwrap_or(http.any_character);
    http.wan_addresses = top.bool("translate_wan_addrs").unwrap_or(http.wan_addresses);
    page::read(top, dev, &mut http);
    let Some(mut block) = top.block("http_config") else { return http };
    for (name, (value, location)) in block.map("response_headers").unwrap_or_default() {
        match http::response_header(&name, &value) {
            Ok(header) => http.response_headers.push(header),
            Err(error) => {
                let text = format!("{}[{name}]: {error}", block.path("response_headers"));
                block.diagnostics.error(location, text);
            }
        }
    }
    let header_bytes_max = block.int("max_header_bytes").and_then(|bytes| usize::try_from(bytes).ok());
    http.limits.header_bytes_max =
        header_bytes_max.filter(|bytes| *bytes > 0).unwrap_or(http.limits.header_bytes_max);
    http.blocked = block.texts("block_endpoints").unwrap_or_default();
    http.writers = addresses::read_networks(&mut block, "allow_write_http_from");
    http.use_cache = block.bool("use_cache").unwrap_or(http.use_cache);
    take_unsupported(&mut block, HTTP_CONFIG);
    block.finish();
    http
}

fn read_limits(top: &mut Fields, agent: &mut agent::Settings) {
    let Some(mut block) = top.block("limits") else { return };
    let http = &mut agent.reloadable.http;
    if let Some(max) = block.count("http_max_conns_per_client", u32::MAX) {
        http.connections_per_address_max = if max == 0 { usize::MAX } else { max }; // 0 is no limit
        http.exempts_loopback = false;
    }
    let limits = &mut http.limits;
    let handshake_wait = block.duration("https_handshake_timeout").filter(|timeout| !timeout.is_zero());
    limits.handshake_wait = handshake_wait.unwrap_or(limits.handshake_wait);
    limits.kv_value_bytes_max =
        block.count("kv_max_value_size", u32::MAX).unwrap_or(limits.kv_value_bytes_max);
    limits.txn_bytes_max = block.count("txn_max_req_len", u32::MAX).unwrap_or(limits.txn_bytes_max);
    read_rates(&mut block, &mut http.rates);
    rpc::read_limits(&mut block, &mut agent.reloadable.rpc_limits, &mut agent.rpc);
    take_unsupported(&mut block, LIMITS);
    block.finish();
}

fn read_rates(limits: &mut Fields, rates: &mut http::Rates) {
    let Some(mut block) = limits.block("request_limits") else { return };
    if let Some(word) = block.non_empty_text("mode") {
        match http::Mode::ALL.into_iter().find(|mode| mode.as_str() == word) {
            Some(mode) => rates.mode = mode,
            None => {
                let expected = "expected one of disabled, permissive, enforcing";
                block.error("mode", format!("{}: invalid mode: {word:?}; {expected}", block.path("mode")));
            }
        }
    }
    // A negative rate means no limit.
    let mut rate = |key| block.float(key).filter(|rate| *rate >= 0.0);
    (rates.reads_per_sec, rates.writes_per_sec) = (rate("read_rate"), rate("write_rate"));
    block.finish();
}

/// Returns the ID of a user or group in `/etc/passwd` or `/etc/group`. The functions of the C library are not used,
/// because they load libraries at run time. This is not safe in a static program.
fn id_in(file: &str, name: &str) -> Option<u32> {
    let text = fs::read_to_string(file).ok()?;
    let mut entries = text.lines().map(|line| line.split(':'));
    entries.find_map(|mut fields| (fields.next()? == name).then(|| fields.nth(1)?.parse().ok())?)
}

/// Reads the owner and the permissions of Unix sockets.
fn read_unix_sockets(top: &mut Fields) -> http::UnixSocket {
    let mut socket = http::UnixSocket::default();
    let Some(mut block) = top.block("unix_sockets") else { return socket };
    if let Some(text) = block.non_empty_text("user") {
        socket.user = text.parse().ok().or_else(|| id_in("/etc/passwd", &text)).or_else(|| {
            let text = format!("unix_sockets.user: unknown user {text:?}; expected a name or an ID");
            block.invalid("user", text)
        });
    }
    if let Some(text) = block.non_empty_text("group") {
        socket.group = text.parse().ok().or_else(|| id_in("/etc/group", &text)).or_else(|| {
            let text = format!("unix_sockets.group: unknown group {text:?}; expected a name or an ID");
            block.invalid("group", text)
        });
    }
    if let Some(text) = block.non_empty_text("mode") {
        let mode = u32::from_str_radix(&text, 8).ok().filter(|mode| *mode <= 0o7777);
        socket.mode = mode.or_else(|| {
            let text = format!("unix_sockets.mode: found {text:?}; expected permission bits such as 0770");
            block.invalid("mode", text)
        });
    }
    block.finish();
    socket
}

/// Reads the block `lictor`, whose keys do not exist in Consul.
fn read_lictor_block(top: &mut Fields, agent: &mut agent::Settings) {
    let Some(mut own) = top.block("lictor") else { return };
    agent.reloadable.backup = super::cluster::backup::read(&mut own);
    agent.reloadable.external_checks = super::cluster::external_checks::read(&mut own);
    agent.containers = super::services::containers::read(&mut own);
    agent.reloadable.audit = super::security::audit::read(&mut own);
    let agent::Reloadable { dns, http, kubernetes, .. } = &mut agent.reloadable;
    *kubernetes = super::services::kubernetes::read(&mut own, &dns.locality.region, &dns.domain);
    // `auto_encrypt` reads these keys.
    own.take("invited");
    own.take("https");
    dns.recursion.from = addresses::read_networks(&mut own, "recursion_from");
    agent.watches_listeners = own.bool("watch_listeners").unwrap_or(true);
    agent.free_bytes_min = own.bytes("free_bytes_min").unwrap_or(agent.free_bytes_min);
    let archive_bytes_max = own.bytes("snapshot_bytes_max");
    http.limits.archive_bytes_max = archive_bytes_max.unwrap_or(http.limits.archive_bytes_max);
    agent.mesh.virtual_range = own.non_empty_text("virtual_range").and_then(|text| {
        let report = |expected| {
            own.error("virtual_range", format!("lictor.virtual_range: found {text:?}; {expected}"))
        };
        text.parse().map_err(report).ok()
    });
    if let Some(mut block) = own.block("replica") {
        let limits = &mut agent.replicas;
        limits.bytes_max = block.bytes("bytes_max").unwrap_or(limits.bytes_max);
        limits.others_bytes_max = block.bytes("others_bytes_max").unwrap_or(limits.others_bytes_max);
        block.finish();
    }
    if let Some(mut block) = own.block("gossip") {
        agent.pool.timing.refused_floor = block.duration("refused_floor");
        block.finish();
    }
    if let Some(mut block) = own.block("mass_failure_guard") {
        let guard = &mut agent.mass_failure;
        guard.percent = block.between("percent", 0..=100).unwrap_or(guard.percent);
        guard.members_min = block.count("members_min", u32::MAX).unwrap_or(guard.members_min);
        guard.confirm_after = block.duration("confirm_after").unwrap_or(guard.confirm_after);
        block.finish();
    }
    if let Some(mut block) = own.block("dns") {
        agent.dns_addrs.extend(read_listen(&mut block));
        if let Some(mut tls) = block.block("tls") {
            agent.dns_tls_addrs = read_listen(&mut tls);
            // `load` creates the settings of TLS.
            tls.non_empty_text("recursor_ca_file");
            tls.finish();
        }
        dns.udp_batch = block.bool("udp_batch").unwrap_or(dns.udp_batch);
        for (key, setting) in [
            ("udp_bytes_max", &mut dns.udp_bytes_max),
            ("udp_bytes_max_loopback", &mut dns.udp_bytes_max_loopback),
            ("udp_bytes_max_private", &mut dns.udp_bytes_max_private),
        ] {
            *setting = block.between(key, 512..=65507).unwrap_or(*setting);
        }
        let cache_bytes = block.bytes("recursion_cache_bytes").and_then(|bytes| usize::try_from(bytes).ok());
        dns.recursion.cache_bytes_max = cache_bytes.unwrap_or(dns.recursion.cache_bytes_max);
        if let Some(ttl) = block.duration("recursion_negative_ttl_max") {
            dns.recursion.set_negative_ttl_max(ttl);
        }
        for (key, setting) in [
            ("recursions_max", &mut dns.recursion.in_flight_max.all),
            ("recursions_per_client_max", &mut dns.recursion.in_flight_max.per_client),
        ] {
            *setting = block.count(key, u32::MAX).unwrap_or(*setting);
        }
        dns.host.port = block.count("host_port", u16::MAX).filter(|port| *port > 0);
        dns.host.spread = block.bool("spread");
        dns.failover = read_failover(&mut block);
        dns.prefer = super::dns::locality::read_prefer(&mut block, &dns.locality);
        // `load` checks that the fallback is not this agent itself.
        dns.fallback =
            recursors::read_fallback(&mut block).into_iter().map(|(addr, _)| addr.into()).collect();
        dns.authority = super::dns::authority::read(&mut block, &dns.datacenter);
        super::dns::transfer::check(&mut block);
        // This only validates the domains. `load` resolves the names of their recursors.
        super::dns::forward::read(&mut block);
        dns.reverse = read_reverse(&mut block);
        dns.zones = read_zones(&mut block);
        dns.zone_files = super::dns::zone_files::read(&mut block);
        super::dns::dnssec::check(&mut block);
        block.finish();
    }
    own.finish();
}

/// Reads further DNS listeners, with their own ports.
fn read_listen(block: &mut Fields) -> Vec<SocketAddr> {
    let mut listen = Vec::new();
    for (at, (text, location)) in block.located_texts("listen").unwrap_or_default().into_iter().enumerate() {
        match text.parse::<SocketAddr>() {
            Ok(addr) if addr.port() > 0 => listen.push(addr),
            _ => {
                let expected = "expected an IP address and a port, such as 127.0.0.1:53 or [::1]:53";
                let text = format!("{}[{at}]: found {text:?}; {expected}", block.path("listen"));
                block.diagnostics.error(location, text);
            }
        }
    }
    listen
}

/// Reads the datacenters that are searched if no instance of a service is healthy here.
fn read_failover(block: &mut Fields) -> Vec<String> {
    let mut datacenters = Vec::new();
    for (name, location) in block.located_texts("failover").unwrap_or_default() {
        if is_datacenter_name(&name.to_lowercase()) {
            datacenters.push(name.to_lowercase());
        } else {
            let text =
                format!("{}: found {name:?}; expected the name of a datacenter", block.path("failover"));
            block.diagnostics.error(location, text);
        }
    }
    datacenters
}

/// Reads the networks for whose reverse names this agent is authoritative.
fn read_reverse(block: &mut Fields) -> Vec<Network> {
    let mut networks = Vec::new();
    for (text, location) in block.located_texts("reverse").unwrap_or_default() {
        if text == "private" {
            networks.extend(dns::private_networks());
        } else if let Ok(network) = text.parse() {
            networks.push(network);
        } else {
            let expected = "expected a network such as 10.0.0.0/8, or \"private\" for all private networks";
            let text = format!("{}: found {text:?}; {expected}", block.path("reverse"));
            block.diagnostics.error(location, text);
        }
    }
    networks
}

/// Reads the paths of zone files. The files are loaded later, and errors in them do not prevent the start.
fn read_zones(block: &mut Fields) -> Vec<PathBuf> {
    let mut zones = Vec::new();
    for (path, location) in block.located_texts("zones").unwrap_or_default() {
        match fs::metadata(&path) {
            Ok(_) => zones.push(path.into()),
            Err(error) => {
                let expected = "expected a directory of master files (*.zone), or one such file";
                let text = format!("lictor.dns.zones: {path:?}: {}; {expected}", display_io_error(&error));
                block.diagnostics.error(location, text);
            }
        }
    }
    zones
}
