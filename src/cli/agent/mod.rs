//! `lictor agent`: loads the configuration, runs an agent, and handles signals.

pub mod log;
mod notify;
pub mod reload;
pub mod validate;
mod watches;

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::{
    sync::watch,
    time::{Interval, MissedTickBehavior, interval},
};

use self::watches::Watches;
use super::{
    failure::{Failure, Outcome},
    init::at_start,
    output::report,
};
use lictor_agent::{Activation, Agent, Configured, Resources};
use lictor_api::http::{PAGE_PATH, decode_service};
use lictor_cluster::{COMPATIBLE_VERSION, Identity, data_dir::DataDir, local::node_id};
use lictor_config::{
    Config, Flags, Watch,
    agent::{Reloadable, Settings},
    file_states, load,
};
use lictor_consul::data_dir as consul_dir;
use lictor_io::{
    file_watch::{FileStates, FileWatch},
    host::{Signal, Signals},
    net::{
        reachable_address,
        tls::{self, ConnectionSettings, Loaded, Tls},
    },
    task::{block_on, spawn_blocking},
    telemetry::Monitor,
};

pub fn run(mut flags: Flags) -> Outcome {
    let loaded = block_on(Box::pin(load_files(&mut flags)));
    let (config, tls) = loaded.map_err(|error| Failure::new(error.to_string()))??;
    let (level, monitor) = log::start(&config.log).map_err(Failure::new)?;
    raise_open_files_limit();
    // This changes environment variables, which is safe only before the runtime starts its threads.
    let activation = Activation::take(&Configured {
        dns: &config.agent.dns_addrs,
        http: &config.agent.http_addrs,
        https: &config.agent.https_addrs,
        has_certificate: config.agent.reloadable.tls.has_https_certificate(),
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(error.to_string()))?;
    let outcome = runtime.block_on(run_agent(flags, config, (activation, tls), level, monitor));
    // All tasks have stopped or exceeded their time limit. Do not wait for threads that still block on disk
    // I/O.
    runtime.shutdown_background();
    outcome
}

/// Runs an agent on the runtime of the caller, who also sets up the log.
pub async fn simulate(mut flags: Flags) -> Outcome {
    let ((config, tls), level) = (load_files(&mut flags).await?, log::LevelHandle::without_log());
    run_agent(flags, config, (Activation::default(), tls), level, Monitor::default()).await
}

async fn load_files(flags: &mut Flags) -> Result<(Config, Arc<Tls>), Failure> {
    let read = |flags: &Flags| load(flags).map_err(|errors| Failure::new(format!("==> {errors}")));
    let mut config = read(flags)?;
    if at_start::join(flags, &config).await.map_err(|error| Failure::new(format!("==> {error}")))? {
        config = read(flags)?;
    }
    let tls =
        Loaded::load(&config.agent.reloadable.tls).map_err(|error| Failure::new(format!("==> {error}")))?;
    Ok((config, Arc::new(Tls::from(tls))))
}

/// Raises the soft limit of open files, because each client connection and each query to a recursor needs
/// one.
///
/// The new limit is at most 65,536. Programs of script checks inherit it, and some of them close every
/// possible file descriptor at their start.
pub(super) fn raise_open_files_limit() {
    const OPEN_FILES_MAX: u64 = 65_536;
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        && soft < hard.min(OPEN_FILES_MAX)
    {
        // If this fails, the agent runs with the old limit.
        let _ignored = setrlimit(Resource::RLIMIT_NOFILE, hard.min(OPEN_FILES_MAX), hard);
    }
}

/// Runs the agent until it stops, and returns the exit code of the process.
async fn run_agent(
    flags: Flags,
    config: Config,
    (activation, tls): (Activation, Arc<Tls>),
    level: log::LevelHandle,
    monitor: Monitor,
) -> Outcome {
    let data_dir = config.data_dir.as_deref().map(DataDir::open).transpose().map_err(Failure::new)?;
    if let (Some(consul), Some(own)) = (&config.consul_dir, &data_dir) {
        let is_invited = tls.current().settings().auto_encrypt.is_invited;
        consul_dir::take_over(consul, own.path(), is_invited, decode_service).map_err(Failure::new)?;
    }
    let node_id = node_id(config.data_dir.as_deref(), config.node_id).map_err(Failure::new)?;
    let identity = config.identity(node_id);
    if !config.log.json {
        banner(&config, &identity, &activation);
    }
    config.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    activation.unused.iter().for_each(|unused| tracing::warn!("{unused}"));
    let _pid_file = PidFile::write(config.pid_file.clone())?;
    let mut signals = Signals::listen().map_err(|error| Failure::new(error.to_string()))?;
    let mut config_files = config.auto_reload.then(|| ConfigFiles::new(flags.clone(), config.files.clone()));
    let mut watches = Watches::new(&config);
    let (new_watches, mut reloaded_watches) = watch::channel(config.watches.clone());
    let (new_warnings, warnings) = watch::channel(Vec::new());
    let config_reader = config_reader(flags, config.clone(), level, new_watches, new_warnings);
    let resources = Resources { data_dir, activation, tls, monitor };
    let mut agent = match Agent::start(identity.into(), config.agent.clone(), resources, config_reader).await
    {
        Ok(agent) => agent,
        Err(error) => {
            tracing::error!(error, "Error starting agent");
            return end(1);
        }
    };
    agent.set_reload_warnings(warnings);
    let mut watchdog = notify::watchdog_interval().map(tokio::time::interval);
    let leaving = agent.leave_requested();
    let (mut ready, mut is_ready) = (pin!(agent.ready()), false);
    let event = loop {
        tokio::select! {
            () = agent.failed() => break None,
            () = leaving.cancelled() => break Some(LifecycleEvent::Leave),
            () = &mut ready, if !is_ready => {
                is_ready = true;
                tracing::info!("Consul agent running!");
                if let (true, false, Some(http)) = (config.agent.in_memory, config.log.json, agent.http_addrs().first()) {
                    report(first_steps(&config, *http));
                }
                notify::ready();
            }
            () = next_tick(&mut watchdog), if is_ready => notify::alive(),
            () = watches.run(), if is_ready => {}
            Ok(()) = reloaded_watches.changed() => watches.replace(reloaded_watches.borrow_and_update().clone()),
            () = next_change(&mut config_files) => reload(&agent, is_ready).await,
            signal = signals.next() => match signal.into() {
                LifecycleEvent::Reload => reload(&agent, is_ready).await,
                event => break Some(event),
            }
        }
    };
    notify::stopping();
    let leaves = match event {
        Some(LifecycleEvent::Interrupt) => !config.skip_leave_on_interrupt,
        Some(LifecycleEvent::Terminate) => config.leave_on_terminate,
        Some(LifecycleEvent::Leave) => true,
        _ => false,
    };
    if let Some(event) = event {
        tracing::info!(signal = event.signal_name(), "Caught");
    }
    tracing::info!(
        "{}",
        if leaves { "Gracefully shutting down agent..." } else { "Graceful shutdown disabled. Exiting" }
    );
    let stop = async {
        let left = leaves && agent.leave().await;
        if left {
            tracing::info!("Graceful exit completed");
        }
        agent.stop().await;
        left
    };
    tokio::select! {
        left = stop => end(if left { 0 } else { 1 }),
        _ = signals.next() => end(1),
    }
}

/// Reloads the configuration, and reports this to systemd if the agent is ready.
async fn reload(agent: &Agent, is_ready: bool) {
    if is_ready {
        notify::reloading();
    }
    if let Err(error) = agent.reload().await {
        tracing::error!(error, "Reload config failed");
    }
    if is_ready {
        notify::ready();
    }
}

async fn next_tick(watchdog: &mut Option<tokio::time::Interval>) {
    match watchdog {
        Some(interval) => drop(interval.tick().await),
        None => std::future::pending().await,
    }
}

async fn next_change(files: &mut Option<ConfigFiles>) {
    match files {
        Some(files) => files.changed().await,
        None => std::future::pending().await,
    }
}

fn end(code: u8) -> Outcome {
    tracing::info!("Exit code: code={code}");
    if code == 0 { Ok(()) } else { Err(Failure::silent(code)) }
}

/// Returns the function that reloads the configuration from its sources. It warns about changed keys that
/// need a restart, and keeps their old values. `warnings` receives all warnings of a reload.
fn config_reader(
    flags: Flags,
    started: Config,
    level: log::LevelHandle,
    watches: watch::Sender<Vec<Watch>>,
    warnings: watch::Sender<Vec<String>>,
) -> lictor_agent::ReadConfig {
    Box::new(move || {
        let config = load(&flags).map_err(|errors| errors.to_string())?;
        let ignored = &started.agent.ignored_security.keys;
        if let Some(key) = config.agent.ignored_security.keys.iter().find(|key| !ignored.contains(key))
            && config.agent.reloadable.tls != started.agent.reloadable.tls
        {
            return Err(format!(
                "-ignore-security-key would now ignore {key} and change the settings of TLS; correct them, or restart the agent"
            ));
        }
        config.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        let mut all = config.warnings.clone();
        for key in started.keys_changed_until_restart(&config) {
            tracing::warn!(key, "this key has changed, and takes effect at the next start only");
            all.push(format!("this change needs a restart of the agent: {key}"));
        }
        warnings.send_replace(all);
        let (fixed, reloadable) = (&started.agent.reloadable.dns, config.agent.reloadable);
        let dns = lictor_dns::Settings {
            domain: fixed.domain.clone(),
            alt_domain: fixed.alt_domain.clone(),
            datacenter: fixed.datacenter.clone(),
            node: fixed.node.clone(),
            udp_batch: fixed.udp_batch,
            ..reloadable.dns
        };
        let mut tls = reloadable.tls;
        if config.agent.https_addrs.is_empty() && !started.agent.https_addrs.is_empty() {
            // The port stays open until the next start, so it must stay as secure as it was.
            tls.https = started.agent.reloadable.tls.https.clone();
        }
        let (level, watches) = (level.clone(), watches.clone());
        let apply = move || {
            watches.send_replace(config.watches);
            level.set(&config.log.level)
        };
        Ok((Reloadable { dns, tls, ..reloadable }, Box::new(apply)))
    })
}

fn banner(config: &Config, identity: &Identity, activation: &Activation) {
    let addresses = |port: Option<u16>| port.map_or(-1, i32::from);
    let first_port = |addrs: &[SocketAddr]| addresses(addrs.first().map(|addr| addr.port()));
    let mut clients: Vec<String> = Vec::new();
    let (http_addrs, dns_addrs) = (&config.agent.http_addrs, &config.agent.dns_addrs);
    for address in http_addrs.iter().chain(dns_addrs) {
        if !clients.contains(&address.ip().to_string()) {
            clients.push(address.ip().to_string());
        }
    }
    let (http, dns) = (first_port(http_addrs), first_port(dns_addrs));
    let (https_addrs, tls) =
        (activation.https_addrs(&config.agent.https_addrs), &config.agent.reloadable.tls);
    let https = first_port(&https_addrs);
    let acls = config.agent.acls.as_ref();
    let acls = acls.map(|acls| format!("enabled (Default Policy: {})", acls.default_policy.as_str()));
    let encryption = &config.agent.encryption;
    let keyring = encryption.keyring.as_ref();
    let encrypted = encryption.key.is_some() || keyring.is_some_and(|file| file.exists());
    let wan = identity.serf_wan_port.filter(|_| identity.server);
    let wan = wan.map(|port| format!(", WAN: {port}")).unwrap_or_default();
    let rows = [
        ("Version", format!("'{COMPATIBLE_VERSION}' (lictor {})", env!("CARGO_PKG_VERSION"))),
        ("Node ID", format!("'{}'", identity.node_id)),
        ("Node name", format!("'{}'", identity.node_name)),
        ("Datacenter", format!("'{}' (Segment: '<all>')", identity.datacenter)),
        ("Server", format!("{} (Bootstrap: {})", config.server, config.may_bootstrap)),
        ("Client Addr", format!("[{}] (HTTP: {http}, HTTPS: {https}, DNS: {dns})", clients.join(" "))),
        ("Cluster Addr", format!("{} (LAN: {}{wan})", identity.advertise, identity.serf_lan_port)),
        ("DNS Listeners", dns_listeners(&config.agent, activation)),
        ("Access Control", acls.unwrap_or_else(|| "disabled".into())),
        ("Gossip Encryption", encrypted.to_string()),
        ("Internal RPC TLS", rpc_tls(&config.agent.reloadable.tls)),
        ("HTTPS", tls_listener(!https_addrs.is_empty(), &tls.https)),
        ("gRPC TLS", tls_listener(!config.agent.grpc_tls_addrs.is_empty(), &tls.grpc)),
    ];
    report("==> Starting Consul agent...");
    for (label, value) in rows {
        report(format!("{label:>22}: {value}"));
    }
    report("\n==> Log data will now stream in as it occurs:\n");
}

/// Lists all addresses at which the agent answers DNS queries.
fn dns_listeners(settings: &Settings, activation: &Activation) -> String {
    let plain = activation.dns_addrs(&settings.dns_addrs).into_iter().map(|addr| addr.to_string());
    let tls = settings.dns_tls_addrs.iter().map(|addr| format!("tls://{addr}"));
    let https = activation.https_addrs(&settings.https_addrs).into_iter();
    let all: Vec<String> =
        plain.chain(tls).chain(https.map(|addr| format!("https://{addr}/dns-query"))).collect();
    if all.is_empty() { "none".into() } else { all.join(" ") }
}

/// Describes how the requests between agents are secured.
fn rpc_tls(settings: &tls::Settings) -> String {
    let ConnectionSettings { verify_incoming, verify_outgoing, verify_server_hostname, identity, .. } =
        &settings.internal_rpc;
    let certificate = match identity {
        _ if settings.auto_encrypt.requests => "auto_encrypt".into(),
        Some(files) => files.certificate.display().to_string(),
        None if *verify_outgoing => "none".into(),
        None => return "disabled".into(),
    };
    format!(
        "Verify Incoming: {verify_incoming}, Verify Outgoing: {verify_outgoing}, Verify Server Hostname: {verify_server_hostname}, Certificate: {certificate}"
    )
}

fn tls_listener(is_open: bool, settings: &ConnectionSettings) -> String {
    if is_open {
        format!("enabled (Verify Incoming: {})", settings.verify_incoming)
    } else {
        "disabled".into()
    }
}

/// Returns the first commands to try with an agent in dev mode, and the URL of its page.
fn first_steps(config: &Config, http: SocketAddr) -> String {
    let http = reachable_address(http);
    let is_default = http == SocketAddr::from((Ipv4Addr::LOCALHOST, 8500));
    let option = if is_default { String::new() } else { format!(" -http-addr={http}") };
    let Reloadable { dns, services, http: settings, .. } = &config.agent.reloadable;
    let service = services.first().map_or("consul", |definition| &definition.service.name);
    let page = match settings.page {
        Some(_) => format!("\n    http://{http}{}", settings.page_path.as_deref().unwrap_or(PAGE_PATH)),
        None => String::new(),
    };
    format!(
        "\n==> Try this in a second terminal, or open the page:\n\n    lictor status{option}\n    lictor explain{option} {service}.service.{}{page}\n",
        dns.domain.trim_end_matches('.')
    )
}

/// Notices changed configuration files.
struct ConfigFiles {
    flags: Flags,
    /// State of the files when they were read at the start. Empty after the first change.
    loaded: FileStates,
    watch: FileWatch,
    interval: Interval,
}

/// Interval at which configuration files are checked. A change is loaded after at most two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl ConfigFiles {
    fn new(flags: Flags, loaded: FileStates) -> ConfigFiles {
        let mut interval = interval(CHECK_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ConfigFiles { flags, loaded, watch: FileWatch::default(), interval }
    }

    /// Returns once a file has changed. This can be cancelled at any time.
    async fn changed(&mut self) {
        loop {
            self.interval.tick().await;
            let flags = self.flags.clone();
            // This fails only if the agent stops.
            let Ok(states) = spawn_blocking(move || file_states(&flags)).await else { continue };
            if self.watch.must_load(states, &self.loaded) {
                // An operator may also restore the files of the start.
                self.loaded.clear();
                return;
            }
        }
    }
}

/// Reason for a reload or for the end of the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LifecycleEvent {
    Reload,
    Interrupt,
    Terminate,
    Leave,
}

impl LifecycleEvent {
    fn signal_name(self) -> &'static str {
        match self {
            LifecycleEvent::Reload => "hangup",
            LifecycleEvent::Interrupt => "interrupt",
            LifecycleEvent::Terminate => "terminated",
            LifecycleEvent::Leave => "leave",
        }
    }
}

impl From<Signal> for LifecycleEvent {
    fn from(signal: Signal) -> LifecycleEvent {
        match signal {
            Signal::Hangup => LifecycleEvent::Reload,
            Signal::Interrupt => LifecycleEvent::Interrupt,
            Signal::Terminate => LifecycleEvent::Terminate,
        }
    }
}

/// The file with the process ID. It is deleted when this is dropped.
struct PidFile(Option<PathBuf>);

impl PidFile {
    fn write(path: Option<PathBuf>) -> Result<Self, Failure> {
        if let Some(path) = &path {
            let written = fs::write(path, std::process::id().to_string());
            written.map_err(|error| {
                Failure::new(format!("Could not open pid file: {}: {error}", path.display()))
            })?;
        }
        Ok(PidFile(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            let _ignored = fs::remove_file(path);
        }
    }
}
