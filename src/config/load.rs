//! Combines all configuration sources into one `Config`: reports errors, and checks the rules that involve
//! several keys.

use std::{collections::BTreeSet, fmt, net::SocketAddr, path::PathBuf};

use super::{
    Config, Flags, Scripts, addresses,
    cluster::gossip::WAN_IS_OFF,
    dns::recursors,
    input::{
        expand::{Expander, remove_templates},
        reader::{Diagnostics, Fields, LocatedText},
        sources::{self, FileTexts},
    },
    interfaces,
    security::{auto_encrypt, ignored_keys, own_names, secured_data, tls},
    services::{config_entries, definitions::Definitions, grpc},
    settings, watches,
};
use lictor_catalog::{
    acl::DefaultPolicy,
    syntax::{Diagnostic, Member, SourceLocation},
};
use lictor_check::{Definition, ServiceDefinition};
use lictor_dns as dns;
use lictor_io::net::{self, tls::AuthorityFiles};

/// All errors of a configuration, printed one per line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<Diagnostic>);

/// Loads the configuration from flags and files.
///
/// # Errors
/// Returns all errors of all sources.
pub fn load(flags: &Flags) -> Result<Config, ConfigErrors> {
    load_from(flags, None)
}

/// Works like [`load`]. If there are `texts`, they take the place of the files.
pub fn load_from(flags: &Flags, texts: Option<FileTexts>) -> Result<Config, ConfigErrors> {
    let diagnostics =
        Diagnostics { ignored_security: flags.ignored_security.clone(), ..Diagnostics::default() };
    let mut files = sources::file_states(flags);
    if let Some(texts) = &texts {
        // Files with another content count as changed since they were loaded.
        let current = sources::read_texts(flags, &Diagnostics::default());
        let current = BTreeSet::from_iter(current.0.iter());
        let state_of = |file: &(PathBuf, String)| {
            files.get(&file.0).copied().flatten().filter(|_| current.contains(file))
        };
        files = texts.0.iter().map(|file| (file.0.clone(), state_of(file))).collect();
    }
    let texts = texts.unwrap_or_else(|| sources::read_texts(flags, &diagnostics));
    let mut trees = sources::parse(flags, &texts, &diagnostics);
    if !flags.extra.is_empty() {
        let text = format!("Unexpected extra arguments: [{}]", flags.extra.join(" "));
        diagnostics.error(SourceLocation::default(), text);
    }
    ignored_keys::check(&diagnostics);
    let all_sources_read = diagnostics.error_count() == 0;
    let expander = Expander::new(interfaces::read, flags);
    let definitions = Definitions::take(&mut trees, &expander, &diagnostics);
    let entries = config_entries::take(&mut trees, &diagnostics);
    trees.retain(|tree| !tree.is_empty());
    let only_definitions = trees.is_empty() && entries.as_ref().is_some_and(Vec::is_empty);
    let mut trees: Vec<_> =
        trees.into_iter().flat_map(|tree| sources::split_at_lictor_blocks(tree, &diagnostics)).collect();
    let mut merged = Vec::new();
    for tree in &mut trees {
        sources::unwrap_blocks(tree);
        sources::merge(&mut merged, tree.clone());
    }
    // First check each source alone, so that errors in overridden values are found too. Warnings come from
    // the merged configuration.
    let per_source = Diagnostics::default();
    for tree in &mut trees {
        remove_templates(tree);
        settings::read(tree, flags, &per_source);
    }
    if flags.validate && only_definitions && definitions.is_empty() && diagnostics.error_count() == 0 {
        let (paths, expected) = (flags.paths.join(", "), "expected files with the extension .hcl or .json");
        diagnostics
            .error(SourceLocation::default(), format!("no configuration found in {paths}; {expected}"));
    }
    let errors_before = diagnostics.error_count();
    expander.expand_settings(&mut merged, &diagnostics);
    let mut config = settings::read(&merged, flags, &diagnostics);
    // An incomplete configuration would only cause misleading further errors.
    let is_valid = all_sources_read && diagnostics.error_count() == errors_before;
    // If a file contains only definitions, they may refer to services and settings in other files.
    if all_sources_read && !(flags.validate && only_definitions) {
        check_definitions(&definitions, config.scripts, &diagnostics);
        definitions.check_sidecar_ports(config.agent.sidecar_ports.clone(), &diagnostics);
    }
    if is_valid {
        complete(&mut config, &merged, flags, &diagnostics);
    }
    let Diagnostics { errors, unsupported_security, warnings, misnamed_files, ignored_keys: ignored, .. } =
        diagnostics;
    let errors =
        [errors, unsupported_security, per_source.errors].into_iter().flat_map(|errors| errors.into_inner());
    let mut errors: Vec<Diagnostic> = errors.collect();
    if !errors.is_empty() {
        errors.extend(misnamed_files.into_inner());
    }
    ConfigErrors::check(errors)?;
    let mut warnings = warnings.into_inner();
    warnings.sort();
    warnings.dedup();
    config.warnings = warnings.iter().map(Diagnostic::to_string).collect();
    config.files = files;
    config.texts = config.is_invited().then_some(texts);
    config.agent.ignored_security_keys = ignored.into_inner();
    config.agent.mesh.is_enabled &= entries.is_some();
    config.agent.mesh.entries = entries.unwrap_or_default();
    let reloadable = &mut config.agent.reloadable;
    reloadable.services = definitions.services.into_iter().map(|(service, _)| service).collect();
    reloadable.service_files = definitions.files;
    reloadable.checks = definitions.checks.into_iter().map(|(check, _)| check).collect();
    Ok(config)
}

/// Loads only the service definitions of the files, and the warnings about them.
///
/// It does not check whether script checks are allowed. The agent decides this when the service is
/// registered.
///
/// # Errors
/// Returns all errors of all files and services.
pub fn load_services(flags: &Flags) -> Result<(Vec<ServiceDefinition>, Vec<String>), ConfigErrors> {
    let diagnostics = Diagnostics::default();
    let expander = Expander::new(interfaces::read, flags);
    let definitions = Definitions::take(&mut sources::read(flags, &diagnostics), &expander, &diagnostics);
    ConfigErrors::check(diagnostics.errors.into_inner())?;
    let services = definitions.services.into_iter().map(|(service, _)| service).collect();
    Ok((services, diagnostics.warnings.borrow().iter().map(Diagnostic::to_string).collect()))
}

impl ConfigErrors {
    /// Returns the errors in the order of their positions, if there are any.
    fn check(mut errors: Vec<Diagnostic>) -> Result<(), Self> {
        errors.sort();
        errors.dedup();
        if errors.is_empty() { Ok(()) } else { Err(ConfigErrors(errors)) }
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.0.iter().map(Diagnostic::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

/// Checks the rules that involve several keys, and completes the addresses. `merged` contains the positions of
/// the keys.
fn complete(config: &mut Config, merged: &[Member], flags: &Flags, diagnostics: &Diagnostics) {
    let mut top = Fields::top(merged, diagnostics);
    check_bootstrap(config, &mut top, flags);
    warn_of_read_replica(config, &mut top);
    // Files that contain only definitions are used together with other files.
    let is_of_agent = !(flags.validate && merged.is_empty());
    if is_of_agent {
        check_data_dir(config, &top, flags);
    }
    check_alt_domain(config, &top);
    config.agent.reloadable.dns.dnssec = super::dns::dnssec::load(&mut top);
    check_wan_port(config, merged, diagnostics);
    warn_about_node_name(&config.node_name, diagnostics);
    let is_open = config.agent.acls.as_ref().is_none_or(|acls| acls.default_policy == DefaultPolicy::Allow);
    if config.scripts == Scripts::All && is_open && config.agent.reloadable.http.writers.is_empty() {
        let text = "enable_script_checks without access control is DANGEROUS: every client of the HTTP API can run programs on this host; enable_local_script_checks is enough for checks in files";
        diagnostics.warn(SourceLocation::default(), text);
    }
    let mut dns = top.block("lictor").and_then(|mut block| block.block("dns"));
    let listen = dns.as_mut().and_then(|dns| dns.located_texts("listen")).unwrap_or_default();
    let fallback = dns.as_mut().map(recursors::read_fallback).unwrap_or_default();
    let forward = dns.as_mut().map(super::dns::forward::read).unwrap_or_default();
    let mut tls = dns.and_then(|mut dns| dns.block("tls"));
    let tls_listen = tls.as_mut().and_then(|tls| tls.located_texts("listen")).unwrap_or_default();
    let recursor_ca_file = tls.and_then(|mut tls| tls.non_empty_text("recursor_ca_file"));
    config.agent.reloadable.tls = net::tls::Settings {
        recursor_authorities: recursor_ca_file.map(|file| AuthorityFiles::File(file.into())),
        ..read_tls(config, merged, diagnostics)
    };
    let directory = flags.paths.iter().map(std::path::Path::new).find(|path| path.is_dir());
    config.agent.reloadable.tls.service_certificates =
        directory.filter(|_| config.is_invited()).map(net::tls::service_certificates);
    auto_encrypt::check(&mut top, config);
    secured_data::check(&top, config);
    config.agent.reloadable.http.own_names = own_names::find(config);
    super::dns::transfer::apply(&mut top, config.server, &mut config.agent.reloadable.dns);
    super::services::kubernetes::check(&mut top, config, flags.validate);
    super::cluster::backup::complete(&mut top, config);
    super::security::audit::complete(&mut top, config);
    super::cluster::external_checks::check(&mut top, config);
    let agent = &config.agent;
    let has_listener =
        !agent.http_addrs.is_empty() || !agent.http_sockets.is_empty() || !agent.https_addrs.is_empty();
    watches::check_listener(&config.watches, has_listener, &top);
    let agent = &mut config.agent;
    let keys = "addresses.dns (with ports.dns) and lictor.dns.listen";
    agent.dns_addrs = check_listeners(&agent.dns_addrs, &listen, ("DNS", keys), diagnostics);
    let keys = "lictor.dns.tls.listen";
    agent.dns_tls_addrs =
        check_listeners(&agent.dns_tls_addrs, &tls_listen, ("DNS over TLS", keys), diagnostics);
    let listeners = [
        ("DNS", &*agent.dns_addrs),
        ("HTTP", &*agent.http_addrs),
        ("HTTPS", &*agent.https_addrs),
        ("DNS over TLS", &*agent.dns_tls_addrs),
    ];
    for (at, later) in listeners.iter().enumerate() {
        listeners[..at].iter().for_each(|earlier| check_conflicts(*later, *earlier, diagnostics));
    }
    grpc::restrict_default(&mut config.agent);
    grpc::check_certificate(&mut config.agent, merged, diagnostics);
    // Invalid settings of TLS count as missing, which would list ports that are meant to be secure.
    if is_of_agent && diagnostics.error_count() == 0 {
        check_protection(config, &top, flags);
    }
    let internal_rpc = &config.agent.reloadable.tls.internal_rpc;
    if config.server && !config.may_bootstrap && internal_rpc.verify_incoming && !internal_rpc.verify_outgoing
    {
        let text = "tls.internal_rpc.verify_incoming is set without verify_outgoing: this server sends its own requests without TLS, and other servers with the same settings reject them; set tls { internal_rpc { verify_server_hostname = true } }";
        diagnostics.warn(SourceLocation::default(), text);
    }
    let agent = &config.agent;
    let listeners = [&*agent.dns_addrs, &*agent.dns_tls_addrs, &*agent.https_addrs].concat();
    config.agent.reloadable.dns.recursion.recursors =
        recursors::resolve("recursors", recursors::read(&mut top), &listeners, diagnostics);
    let dns = &mut config.agent.reloadable.dns;
    let forward = super::dns::forward::resolve(forward, &dns.domains(), &listeners, diagnostics);
    dns.recursion.set_forward(forward);
    recursors::check_fallback(&fallback, &listeners, diagnostics);
    if config.advertise.is_unspecified() && !flags.validate {
        let (bind, tagged) = (config.advertise, &config.agent.tagged_addresses);
        match interfaces::read().and_then(|found| addresses::default_advertised(bind, tagged, &found)) {
            Ok(address) => config.advertise = address,
            Err(text) => diagnostics.error(SourceLocation::default(), text),
        }
    }
    if config.advertise_wan.is_unspecified() {
        config.advertise_wan = config.advertise;
    }
}

/// Disables the gossip between datacenters if another listener of this server has its port.
fn check_wan_port(config: &mut Config, merged: &[Member], diagnostics: &Diagnostics) {
    let Some(port) = config.serf_wan_port.filter(|_| config.server) else { return };
    let (agent, wan) = (&config.agent, config.agent.wan_pool.bind);
    let (lan, rpc) = (
        [(agent.pool.bind, config.serf_lan_port).into()],
        [(agent.rpc.local_address, config.server_port).into()],
    );
    let others: [(&str, &[SocketAddr]); 4] =
        [("serf_lan", &lan), ("server", &rpc), ("http", &agent.http_addrs), ("dns", &agent.dns_addrs)];
    let overlaps = |other: &SocketAddr| {
        other.port() == port && (other.ip() == wan || other.ip().is_unspecified() || wan.is_unspecified())
    };
    let Some((key, _)) = others.into_iter().find(|(_, addrs)| addrs.iter().any(overlaps)) else { return };
    let location = Fields::top(merged, diagnostics).block("ports").map(|ports| ports.location_of(key));
    let text =
        format!("ports.{key} and ports.serf_wan are both {port}; {WAN_IS_OFF} until one of them changes");
    diagnostics.warn(location.unwrap_or_default(), text);
    config.serf_wan_port = None;
}

/// Reports the addresses of one protocol that are already used by another one.
fn check_conflicts(
    (protocol, addrs): (&str, &[SocketAddr]),
    (other_protocol, others): (&str, &[SocketAddr]),
    diagnostics: &Diagnostics,
) {
    for addr in addrs {
        let conflict =
            |other: &&SocketAddr| *other == addr || dns::covers(other, addr) || dns::covers(addr, other);
        if let Some(other) = others.iter().find(conflict) {
            let covered_by = if other == addr { String::new() } else { format!(", as {other}") };
            let text =
                format!("{protocol} address {addr} already configured for {other_protocol}{covered_by}");
            diagnostics.error(SourceLocation::default(), text);
        }
    }
}

/// Checks the rules for TLS, and returns its settings. Without a certificate, the port of HTTPS stays closed.
fn read_tls(config: &mut Config, merged: &[Member], diagnostics: &Diagnostics) -> net::tls::Settings {
    // Invalid values were already reported.
    let mut settings =
        tls::read(&mut Fields::top(merged, &Diagnostics::default())).settings(&config.node_name, diagnostics);
    settings.auto_encrypt.is_for_https &= !config.agent.https_addrs.is_empty();
    if settings.has_https_certificate() || diagnostics.error_count() > 0 {
        return settings;
    }
    let mut top = Fields::top(merged, diagnostics);
    let advice = "set tls.https.cert_file and tls.https.key_file to files from `lictor tls cert create`";
    if !config.agent.https_addrs.is_empty() && !settings.auto_encrypt.is_for_https {
        let location = top.block("ports").map(|ports| ports.location_of("https")).unwrap_or_default();
        let text = "ports.https stays closed, because HTTPS needs a certificate";
        diagnostics.warn(location, format!("{text}: {advice}, or ports.https to -1"));
        config.agent.https_addrs.clear();
    }
    if !config.agent.dns_tls_addrs.is_empty() {
        let dns = top.block("lictor").and_then(|mut block| block.block("dns"));
        let tls = dns.and_then(|mut dns| dns.block("tls"));
        let location = tls.map(|tls| tls.location_of("listen")).unwrap_or_default();
        let text =
            format!("DNS over TLS needs a certificate: {advice}, or remove the key lictor.dns.tls.listen");
        diagnostics.error(location, text);
    }
    settings
}

/// Checks the listeners of one protocol together. An address that a wildcard address includes is dropped with a
/// warning. `configured` has the positions of the addresses in the key `listen`, and `keys` are all keys that add
/// listeners.
fn check_listeners(
    addrs: &[SocketAddr],
    configured: &[LocatedText],
    (protocol, keys): (&str, &str),
    diagnostics: &Diagnostics,
) -> Vec<SocketAddr> {
    let listeners = dns::Listeners::new(addrs).unwrap_or_else(|dns::DuplicateAddress(addr)| {
        let is_same = |(text, _): &&LocatedText| {
            let own = text.parse::<SocketAddr>();
            own.is_ok_and(|own| (own.ip().to_canonical(), own.port()) == (addr.ip(), addr.port()))
        };
        let location = configured.iter().rfind(is_same).map(|(_, location)| location.clone());
        let text = format!("{protocol} address {addr} is configured twice; expected it only once in {keys}");
        diagnostics.error(location.unwrap_or_default(), text);
        dns::Listeners::default()
    });
    let location = configured.first().map(|(_, location)| location.clone()).unwrap_or_default();
    for (addr, wildcard) in &listeners.covered {
        let text = format!("{protocol} address {addr} needs no listener, because {wildcard} includes it");
        diagnostics.warn(location.clone(), text);
    }
    listeners.addrs
}

/// Checks the keys that start a new datacenter.
fn check_bootstrap(config: &Config, top: &mut Fields, flags: &Flags) {
    let (expect, bootstrap) = (config.bootstrap_expect, top.bool("bootstrap"));
    let text = if bootstrap.unwrap_or(flags.dev) && !config.server {
        "'bootstrap = true' requires 'server = true'"
    } else if expect > 0 && !config.server {
        "'bootstrap_expect > 0' requires 'server = true'"
    } else if expect > 1 && flags.dev {
        "'bootstrap_expect > 0' not allowed in dev mode"
    } else if expect > 0 && bootstrap == Some(true) {
        "'bootstrap_expect > 0' and 'bootstrap = true' are mutually exclusive"
    } else {
        return warn_of_even_number(expect, top);
    };
    top.error(if expect > 0 { "bootstrap_expect" } else { "bootstrap" }, text);
}

/// Warns if `read_replica` may have no effect. Earlier versions ignored the key, so this is no error.
fn warn_of_read_replica(config: &Config, top: &mut Fields) {
    let text = match config {
        Config { read_replica: false, .. } => return,
        Config { server: false, .. } => "read_replica has no effect without 'server = true'",
        Config { may_bootstrap: false, bootstrap_expect: 0, .. } => return,
        _ => {
            "this read replica may create a datacenter, and then it votes; remove read_replica, or remove bootstrap, bootstrap_expect and -dev"
        }
    };
    top.alias("non_voting_server", "read_replica");
    top.warn("read_replica", text);
}

/// Warns if one server less would tolerate as many failures.
fn warn_of_even_number(expect: u64, top: &Fields) {
    let text = match expect {
        2 => "bootstrap_expect = 2: A cluster with 2 servers will provide no failure tolerance",
        _ if expect > 0 && expect.is_multiple_of(2) => {
            "bootstrap_expect is even number: A cluster with an even number of servers does not achieve optimum fault tolerance"
        }
        _ => return,
    };
    top.warn("bootstrap_expect", text);
}

/// Refuses an agent that strangers can use. Files without `data_dir` get only a warning, because flags must complete them.
fn check_protection(config: &mut Config, top: &Fields, flags: &Flags) {
    // With `own_address`, the files of `lictor init` or of an invitation will follow.
    let checked = if flags.own_address.is_some() { Ok(()) } else { config.keep_strangers_out() };
    if flags.validate && config.data_dir.is_none() {
        let mut text =
            "data_dir is not set: start the agent with -data-dir=DIRECTORY, or with -dev".to_string();
        if checked.is_err() {
            text +=
                "; with -data-dir, it also needs protection from other hosts, or the line insecure = true";
        }
        top.warn("data_dir", text);
    } else if let Err(open) = checked {
        top.diagnostics.error(SourceLocation::default(), open.to_string());
    }
}

fn check_data_dir(config: &Config, top: &Fields, flags: &Flags) {
    match &config.data_dir {
        None if !flags.dev && !flags.validate => {
            let advice = "set it with -data-dir=DIRECTORY, or use -dev to keep all state in memory";
            top.error("data_dir", format!("data_dir cannot be empty; {advice}"));
        }
        Some(path) if path.is_file() => {
            top.error("data_dir", format!("data_dir {path:?} is not a directory"));
        }
        _ => {}
    }
}

/// Checks definitions against the other definitions and the agent's settings.
fn check_definitions(definitions: &Definitions, scripts: Scripts, diagnostics: &Diagnostics) {
    let of_services = definitions.services.iter().flat_map(|(service, locations)| {
        service.with_sidecar().flat_map(|service| &service.checks).zip(locations)
    });
    let of_node = definitions.checks.iter().map(|(check, location)| (check, location));
    for (check, location) in of_node.chain(of_services) {
        if let Some(text) = definition_error(check, definitions, scripts) {
            diagnostics.error(location.clone(), format!("check {:?}: {text}", check.id));
        }
    }
}

fn definition_error(check: &Definition, definitions: &Definitions, scripts: Scripts) -> Option<String> {
    if !check.service_id.is_empty() && !definitions.has_service(&check.service_id) {
        let expected = "expected the ID of a service in these files";
        return Some(format!("ServiceID {:?} does not exist; {expected}", check.service_id));
    }
    (check.kind.runs_program() && scripts == Scripts::Off).then(|| {
        "Scripts are disabled on this agent; to enable, configure 'enable_script_checks' or 'enable_local_script_checks' to true".into()
    })
}

/// Checks that the second domain does not begin with a label that has a meaning in the names of the catalog.
fn check_alt_domain(config: &Config, top: &Fields) {
    let (datacenter, alt_domain) = (&config.datacenter, &config.agent.reloadable.dns.alt_domain);
    let Some(domain) = alt_domain else { return };
    let first = domain.split('.').next().unwrap_or_default();
    let has_parent = domain.split('.').count() > 2;
    if has_parent && (["service", "connect", "node", "query", "addr"].contains(&first) || first == datacenter)
    {
        let text = format!(
            "alt_domain cannot start with {{service,connect,node,query,addr,{datacenter}}}; found {domain:?}"
        );
        top.error("alt_domain", text);
    }
}

fn warn_about_node_name(name: &str, diagnostics: &Diagnostics) {
    if name.len() > 63 || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        let text = format!(
            "Node name {name:?} will not be discoverable via DNS due to invalid characters. Valid characters include all alpha-numerics and dashes."
        );
        diagnostics.warn(SourceLocation::default(), text);
    }
}
