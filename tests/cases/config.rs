//! Tests of configuration files and flags. The cases are in `tests/config/*.txt`:
//!
//! ```text
//! == title of the case
//! -config-file=$a.hcl             flags, one per line; `$` is the directory of the files
//! -- a.hcl                        a file; `␍` is a carriage return, and `"$/` starts a path in that directory
//! port = 1
//! -- expect                       settings that differ from an agent with only `-dev` or `-data-dir`, warnings, errors
//! fault: a.hcl:1:1: ...
//! ```
//!
//! `LICTOR_EXPECT=write cargo test --test cases config::` replaces the expected results by the current ones.

use std::{fs, path::Path};

use lictor_catalog::Secret;
use lictor_cluster::TokenPurpose;
use lictor_config::{self as config, Config, agent::Reloadable};

use crate::support::Folder;

#[test]
fn all_cases_give_the_expected_settings_or_errors() {
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/config")).unwrap() {
        run(&file.unwrap().path());
    }
}

#[test]
fn first_example_is_valid() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/one-agent");
    let words = ["-dev".into(), format!("-config-dir={}", directory.display())];
    let config =
        config::load(&config::parse_flags(&words).unwrap()).unwrap_or_else(|faults| panic!("{faults}"));
    assert_eq!((config.agent.reloadable.services.len(), config.warnings.len()), (3, 0));
}

#[test]
fn changes_that_need_a_restart_are_reported() {
    let config = |words: &[&str]| {
        let words: Vec<String> = words.iter().map(|word| word.to_string()).collect();
        config::load(&config::parse_flags(&words).unwrap()).unwrap_or_else(|faults| panic!("{faults}"))
    };
    let dev = config(&["-dev"]);
    assert_eq!(dev.keys_changed_until_restart(&config(&["-dev", "-log-level=WARN"])), Vec::<&str>::new());
    let changed = dev.keys_changed_until_restart(&config(&["-dev", "-node=other", "-dns-port=1"]));
    assert_eq!(changed, ["node_name", "ports.dns or lictor.dns.listen"]);
    let changed =
        dev.keys_changed_until_restart(&config(&["-dev", "-hcl=discard_check_output = true", "-log-json"]));
    assert_eq!(changed, ["discard_check_output", "log_json"]);
    let changed = dev.keys_changed_until_restart(&config(&["-dev", "-hcl=acl { tokens { agent = \"x\" } }"]));
    assert_eq!(changed, Vec::<&str>::new());
    let enabled = config(&["-dev", "-hcl=acl { enabled = true, enable_token_persistence = true }"]);
    let changed = dev.keys_changed_until_restart(&enabled);
    assert_eq!(changed, ["acl, except the tokens of this agent", "acl.enable_token_persistence"]);
    let calls = |of: &str| {
        let limits =
            format!("-hcl=limits {{ rpc_client_timeout = \"{of}\" rpc_handshake_timeout = \"{of}\" }}");
        config(&["-dev", &limits, &format!("-hcl=performance {{ rpc_hold_timeout = \"{of}\" }}")])
    };
    let changed = calls("1s").keys_changed_until_restart(&calls("2s"));
    assert_eq!(
        changed,
        ["limits.rpc_client_timeout", "performance.rpc_hold_timeout"],
        "rpc_hold_timeout can be reloaded"
    );
}

/// This test would take many minutes if the time grew with the square of the number of keys.
#[test]
fn proxy_settings_can_have_many_keys() {
    let settings: String = (0..200_000).map(|key| format!("k{key} = 1\n")).collect();
    let service = format!("-hcl=service {{ name = \"a\", port = 1, proxy {{ config {{ {settings} }} }} }}");
    let config = config::load(&config::parse_flags(&["-dev".into(), service]).unwrap()).unwrap();
    let proxy = config.agent.reloadable.services[0].service.proxy.as_ref().unwrap();
    assert!(proxy.json.contains("\"k199999\":1"));
}

#[test]
fn file_can_have_at_most_100_lictor_blocks() {
    let load = |blocks| {
        let text = format!("-hcl={}", "lictor {}\n".repeat(blocks));
        config::load(&config::parse_flags(&["-dev".into(), text]).unwrap()).map(drop)
    };
    assert_eq!(load(100), Ok(()));
    let fault = load(150).unwrap_err().to_string();
    assert!(fault.starts_with("flags-0.hcl:101:"), "{fault}");
    assert!(fault.ends_with("found 101 or more 'lictor' blocks; expected at most 100"), "{fault}");
}

/// This is not in a data file, because the error lists the interfaces of the machine.
#[test]
fn missing_interface_of_bind_addr_stops_an_agent_but_not_validate() {
    let words = ["-dev".into(), "-bind={{ GetInterfaceIP `missing0` }}".into()];
    let flags = config::parse_flags(&words).unwrap();
    let fault = config::load(&flags).unwrap_err().to_string();
    assert!(fault.contains("finds no address on this host, which has 127.0.0.1/8 on lo"), "{fault}");
    let config = config::load(&config::Flags { validate: true, ..flags }).unwrap();
    assert!(config.warnings.iter().any(|warning| warning.contains("so an agent would not start here")));
}

/// This is not in a data file, because the addresses of `localhost` depend on the machine.
#[test]
fn recursors_can_be_host_names() {
    let load = |recursor: &str| {
        let words = ["-dev".to_string(), format!("-recursor={recursor}")];
        config::load(&config::parse_flags(&words).unwrap())
    };
    let found = load("localhost:5301").unwrap().agent.reloadable.dns.recursion.recursors;
    assert!(!found.is_empty() && found.iter().all(|it| it.addr.ip().is_loopback() && it.addr.port() == 5301));
    let no_name = "a".repeat(64); // a label has at most 63 bytes, so that no DNS query is sent
    let fault = load(&no_name).unwrap_err().to_string();
    let expected = format!("flag -recursor: recursors: {no_name:?} cannot be resolved: ");
    assert!(fault.starts_with(&expected) && fault.ends_with("or a host name"), "{fault}");
}

/// Runs all cases of a file and compares their results.
fn run(path: &Path) {
    let (script, file) = (fs::read_to_string(path).unwrap(), path.display());
    let (head, cases) = script.split_once("\n== ").unwrap_or((&script, ""));
    let mut written = head.to_string();
    for case in cases.split("\n== ") {
        let (given, _) =
            case.split_once("-- expect\n").unwrap_or_else(|| panic!("{file}: no -- expect in {case}"));
        let found = outcome(given);
        written.push_str(&format!("\n== {given}-- expect\n{found}"));
    }
    if std::env::var("LICTOR_EXPECT").is_ok_and(|mode| mode == "write") {
        fs::write(path, written).unwrap();
        return;
    }
    for (line, (expected, found)) in script.lines().zip(written.lines()).enumerate() {
        assert_eq!(expected, found, "{file}:{} (expected, found)", line + 1);
    }
    assert_eq!(script.trim_end(), written.trim_end(), "{file}");
}

fn outcome(case: &str) -> String {
    let scratch = Folder::new();
    let root = format!("{}/", scratch.display());
    let mut parts = case.split("\n-- ");
    let flags = parts.next().and_then(|head| head.split_once('\n')).map_or("", |(_, flags)| flags);
    for part in parts.filter(|part| !part.is_empty()) {
        let (name, text) = part.split_once('\n').unwrap_or((part, ""));
        scratch.write(name, &text.replace('␍', "\r").replace("\"$/", &format!("\"{root}")));
    }
    let mut words: Vec<String> =
        flags.lines().filter(|line| !line.trim().is_empty()).map(|word| word.replace("$", &root)).collect();
    if words.first().is_none_or(|word| word != "-dev" && !word.starts_with("-data-dir")) {
        words.insert(0, "-dev".into());
    }
    let flags = match config::parse_flags(&words) {
        Ok(flags) => flags,
        Err(error) => return format!("flags: {error}\n"),
    };
    let lines = match config::load(&flags) {
        Ok(config) => {
            let plain: Vec<String> = words
                .iter()
                .filter(|word| {
                    ["-dev", "-insecure"].contains(&word.as_str()) || word.starts_with("-data-dir")
                })
                .cloned()
                .chain(["-bind=127.0.0.1".into()])
                .collect();
            let plain = config::load(&config::parse_flags(&plain).unwrap())
                .unwrap_or_else(|faults| panic!("{faults}"));
            let host_name = plain.node_name.clone();
            let (plain, all) = (summary(&plain, &host_name), summary(&config, &host_name));
            let changed: Vec<String> = all.into_iter().filter(|line| !plain.contains(line)).collect();
            if changed.is_empty() { vec!["nothing changes".into()] } else { changed }
        }
        Err(faults) => faults.0.iter().map(|fault| format!("fault: {fault}")).collect(),
    };
    lines.iter().map(|line| format!("{}\n", line.replace(&root, ""))).collect()
}

fn summary(config: &Config, host_name: &str) -> Vec<String> {
    let Config { node_name, node_id, datacenter, server, data_dir, advertise, advertise_wan, agent, .. } =
        config;
    let Reloadable { dns, http, tls, node_meta, services, checks, local, telemetry, tokens, .. } =
        &agent.reloadable;
    let mut lines = vec![
        format!(
            "node {} {node_id:?} in {datacenter}, server {server}, data {data_dir:?}",
            if *node_name == host_name { "HOST" } else { node_name }
        ),
        format!("node_meta {node_meta:?}"),
        format!("advertise {advertise} {advertise_wan}"),
        format!("tagged addresses {:?}", agent.tagged_addresses),
        format!("ignored security keys {:?}", agent.ignored_security_keys),
        format!(
            "ports server {} serf {} {:?}",
            config.server_port, config.serf_lan_port, config.serf_wan_port
        ),
        format!("dns on {:?}", agent.dns_addrs),
        format!("dns over tls on {:?}", agent.dns_tls_addrs),
        format!("http on {:?}", agent.http_addrs),
        format!("https on {:?}", agent.https_addrs),
        format!(
            "grpc on {:?} {:?}",
            agent.grpc_addrs,
            Vec::from_iter(agent.grpc_sockets.iter().map(|it| &it.path))
        ),
        format!("grpc over tls on {:?}", agent.grpc_tls_addrs),
        format!("tls https {:?}", tls.https),
        format!("tls grpc {:?}", tls.grpc),
        format!("tls internal_rpc {:?}", tls.internal_rpc),
        format!("tls recursors {:?}", tls.recursor_authorities),
        format!("tls of checks {}, named {:?}", tls.checks, tls.server_name.replace(host_name, "HOST")),
        format!("http sockets {:?}", agent.http_sockets),
        // The own names depend on the machine.
        format!("http {:?}", lictor_api::http::Settings { own_names: Default::default(), ..http.clone() }),
        format!("telemetry {telemetry:?}"),
        format!("scripts {:?}", config.scripts),
        format!(
            "output {} bytes, updated after {:?}, discarded {}",
            agent.checks.output_bytes_max, local.check_update_interval, agent.checks.discard_output
        ),
        format!(
            "leave on terminate {}, stay on interrupt {}",
            config.leave_on_terminate, config.skip_leave_on_interrupt
        ),
        format!("read replica {}", config.identity(Default::default()).is_read_replica),
        format!("log {:?}", config.log),
        format!("pid {:?}", config.pid_file),
        format!("{:?}", agent.mass_failure),
        format!("{:?}", agent.encryption),
        format!("mesh is enabled: {}", agent.mesh.is_enabled),
        format!("{:?}", agent.mesh.authority),
        format!("acls {:?}, saves tokens {}", agent.acls, agent.saves_tokens),
        format!("pool forgets this one after {:?}", agent.pool.advertise_reconnect_timeout),
    ];
    lines.extend(
        agent.mesh.default_intention_policy.map(|policy| format!("default intention policy {policy:?}")),
    );
    lines.extend(agent.reloadable.backup.iter().map(|it| format!("backup {it:?}")));
    let external_checks = Some(&agent.reloadable.external_checks).filter(|set| **set != Default::default());
    lines.extend(external_checks.map(|set| format!("external checks {set:?}")));
    lines.extend(agent.containers.iter().map(|it| format!("containers {it:?}")));
    lines.extend(agent.reloadable.kubernetes.iter().map(|it| format!("kubernetes {it:?}")));
    lines.extend(agent.reloadable.audit.iter().map(|it| format!("audit {it:?}")));
    let initial_management = agent.acls.as_ref().map(|acls| &acls.initial_management);
    let tokens = TokenPurpose::ALL.iter().map(|purpose| purpose.name()).zip(tokens);
    for (name, Secret(secret)) in
        tokens.chain(initial_management.map(|secret| ("initial_management", secret)))
    {
        lines.push(format!("token {name} {secret:?}"));
    }
    // The first line already has the node name.
    assert_eq!(dns.node, **node_name);
    let dns = lictor_dns::Settings { node: String::new(), ..dns.clone() };
    lines.extend(format!("{dns:#?}").lines().map(|line| format!("dns {}", line.trim())));
    for (name, pool) in [("pool", &agent.pool), ("wan pool", &agent.wan_pool)] {
        let addresses: Vec<String> = pool.joining.addresses.iter().map(ToString::to_string).collect();
        lines.push(format!("{name} on {}, of {:?}", pool.bind, pool.allowed));
        lines.push(format!(
            "{name} joins [{}] every {:?}, {} times, again {}",
            addresses.join(" "),
            pool.joining.interval,
            pool.joining.retries_max,
            pool.rejoin_after_leave
        ));
        lines.extend(format!("{:#?}", pool.timing).lines().map(|line| format!("{name} {}", line.trim())));
    }
    for service in services.iter().flat_map(|service| [service].into_iter().chain(service.sidecar.as_deref()))
    {
        let lictor_catalog::Service {
            id, name, tags, address, port, meta, weights, tagged_addresses, ..
        } = &service.service;
        lines.push(format!(
            "service {id} {name} {address:?} {port} tags {tags:?} weights {}/{}{}{}{}{}{}{}",
            weights.passing,
            weights.warning,
            meta.as_ref().map_or(String::new(), |meta| format!(" meta {meta:?}")),
            tagged_addresses.as_ref().map_or(String::new(), |tagged| format!(" tagged {tagged:?}")),
            if service.service.enable_tag_override { " override" } else { "" },
            if service.token.0.is_empty() { String::new() } else { format!(" token {}", service.token.0) },
            if service.service.connect_native { " connect-native" } else { "" },
            service.service.proxy.as_ref().map_or(String::new(), |proxy| format!(" proxy {}", proxy.json)),
        ));
        lines.extend(service.service.ports.iter().map(|port| format!("  {port:?}")));
        lines.extend(service.checks.iter().map(|check| format!("  {}", check_line(check))));
    }
    lines.extend(checks.iter().map(check_line));
    lines.extend(config.watches.iter().map(|watch| format!("{watch:?}")));
    lines.extend(config.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines
}

fn check_line(check: &lictor_check::Definition) -> String {
    format!(
        "check {} {:?} of {:?} {:?} every {:?} at most {:?} status {:?} {:?} gone after {:?} output {:?}",
        check.id,
        check.name,
        check.service_id,
        check.kind,
        check.interval,
        check.timeout,
        check.status,
        check.thresholds,
        check.deregister_critical_service_after,
        check.output_bytes_max
    )
}
