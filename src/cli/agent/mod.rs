//! `lictor agent`: loads the configuration, runs an agent, and handles signals.

pub mod address;
mod banner;
mod joined_as;
mod last_config;
pub mod log;
mod notify;
pub mod reload;
mod standby;
pub mod validate;
mod watches;

use std::{env, fs, io, path::PathBuf, pin::pin, thread, time::Duration};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::{
    runtime::{Builder, Runtime},
    sync::watch,
};

use self::{
    address::AddressWatch,
    banner::{banner, first_steps},
    last_config::StartConfig,
    watches::Watches,
};
use super::{
    failure::{Failure, Outcome, ResultExt},
    host_setup::init::{at_start, secrets_file},
    output::report,
};
use lictor_admission::host::validity::Objection;
use lictor_agent::{Activation, Agent, Configured, Resources};
use lictor_api::http::decode_service;
use lictor_cluster::node::data_dir::DataDir;
use lictor_config::{Config, Flags, Watch, agent::Reloadable, file_states, load};
use lictor_consul::data_dir as consul_dir;
use lictor_io::{
    clock::{next_round, start_rounds},
    file_watch::{FileStates, FileWatch},
    host::{Signal, Signals},
    net::tls::Loaded,
    task::{block_on, spawn_blocking},
    telemetry::Monitor,
};
use lictor_local::node_id;

pub fn run(mut flags: Flags) -> Outcome {
    disable_huge_pages();
    // If this start fails, the sockets must close, so that no lookup waits for them.
    if notify::has_stored_sockets() {
        notify::take_sockets_back();
    }
    let loaded = block_on(Box::pin(load_files(&mut flags)));
    let start = loaded.map_err(|error| Failure::new(error.to_string()))??;
    let config = &start.config;
    let (level, monitor) = log::start(&config.log).map_err(Failure::new)?;
    raise_open_files_limit();
    // This changes environment variables, which is safe only before the runtime starts its threads.
    let activation = Activation::take(&Configured {
        dns: &config.agent.dns_addrs,
        http: &config.agent.http_addrs,
        https: &config.agent.https_addrs,
        has_certificate: config.agent.reloadable.tls.has_https_certificate(),
    });
    let runtime = start_runtime(config.server).map_err(|error| Failure::new(error.to_string()))?;
    let outcome = runtime.block_on(run_process(flags, start, activation, level, monitor));
    // All tasks have stopped or exceeded their time limit. Do not wait for threads that still block on disk
    // I/O.
    runtime.shutdown_background();
    outcome
}

/// Starts the worker threads: one for each core on a server, and half as many on a client agent.
///
/// A client agent mostly passes requests on, and waking a further thread costs more than that work.
fn start_runtime(is_server: bool) -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    // tokio reads this variable itself.
    if !is_server && env::var_os("TOKIO_WORKER_THREADS").is_none() {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        builder.worker_threads(cores.div_ceil(2));
    }
    start_rounds();
    builder.enable_all().build()
}

/// Runs an agent on the runtime of the caller, who also sets up the log.
pub async fn simulate(mut flags: Flags) -> Outcome {
    let start = load_files(&mut flags).await?;
    run_process(flags, start, Activation::default(), log::LevelHandle::without_log(), Monitor::default())
        .await
}

async fn load_files(flags: &mut Flags) -> Result<StartConfig, Failure> {
    let start = StartConfig::load(flags);
    let config = start.as_ref().ok().map(|start| start.config.clone());
    if let Some(before_join) = config.or_else(|| at_start::load_before_join(flags))
        && at_start::join(flags, &before_join).await.map_err(|error| Failure::new(format!("==> {error}")))?
    {
        return StartConfig::load(flags);
    }
    start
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

/// Turns transparent huge pages off for this process and the programs that it starts.
///
/// Where the kernel uses them by default, each arena of the allocator would occupy at least 2 MiB, even if it is almost empty.
pub(super) fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    let _only_saves_memory = nix::sys::prctl::set_thp_disable(true);
}

/// What the agents of a process share. An invited one is started again when its address changes.
struct Process {
    activation: Activation,
    level: log::LevelHandle,
    monitor: Monitor,
    signals: Signals,
}

/// How an agent has ended.
enum Ending {
    Exit(Outcome),
    StartAgain,
}

/// Runs the agent until the process ends, and returns its exit code.
async fn run_process(
    mut flags: Flags,
    mut start: StartConfig,
    activation: Activation,
    level: log::LevelHandle,
    monitor: Monitor,
) -> Outcome {
    let open =
        |config: &Config| config.data_dir.as_deref().map(DataDir::open).transpose().map_err(Failure::new);
    let config = &start.config;
    let mut data_dir = open(config)?;
    let is_invited = config.is_invited();
    if let (Some(consul), Some(own)) = (&config.consul_dir, &data_dir) {
        consul_dir::take_over(consul, own.path(), is_invited, decode_service).map_err(Failure::new)?;
    }
    let _pid_file = PidFile::write(config.pid_file.clone())?;
    let signals = Signals::listen().map_err(|error| Failure::new(error.to_string()))?;
    let mut process = Process { activation, level, monitor, signals };
    loop {
        if let Some(own) = data_dir.as_ref().filter(|_| is_invited) {
            let Some(ready) = standby::wait(
                &mut flags,
                start.config,
                own.path(),
                &mut process.signals,
                &mut process.activation,
            )
            .await?
            else {
                return end(0);
            };
            start = ready;
        }
        let keeps_sockets = is_invited && notify::has_service_manager();
        if keeps_sockets {
            process.activation.keep_open(&start.config.agent);
        } else {
            process.activation.close_kept();
        }
        match run_agent(flags.clone(), &start, data_dir, &mut process).await? {
            Ending::Exit(outcome) => return outcome,
            Ending::StartAgain => data_dir = open(&start.config)?,
        }
        if keeps_sockets {
            notify::take_sockets_back();
        }
    }
}

/// Runs one agent until it has stopped.
async fn run_agent(
    flags: Flags,
    StartConfig { config, tls, is_copy }: &StartConfig,
    data_dir: Option<DataDir>,
    Process { activation, level, monitor, signals }: &mut Process,
) -> Result<Ending, Failure> {
    let running = with_inherited_listeners(config, activation)?;
    let node_id = node_id(config.data_dir.as_deref(), config.node_id).map_err(Failure::new)?;
    let identity = config.identity(node_id);
    if !config.log.json {
        banner(config, &identity, activation);
    }
    validate::warnings_of(config).iter().for_each(|warning| tracing::warn!("{warning}"));
    activation.unused.iter().for_each(|unused| tracing::warn!("{unused}"));
    let kept_sockets = activation.kept_descriptors();
    let activation = activation.for_agent(&config.agent).context("Error copying the inherited sockets")?;
    let own_dir = config.data_dir.clone().unwrap_or_default();
    let mut address = AddressWatch::new(config, &own_dir);
    let own_address = if flags.lacks_address { None } else { flags.own_address };
    let mut network = pin!(address.network_is_up());
    let mut awaits_network = flags.lacks_address;
    let mut config_files = config.auto_reload.then(|| ConfigFiles::new(flags.clone(), config.files.clone()));
    let (new_watches, mut reloaded_watches) = watch::channel(config.watches.clone());
    let (new_warnings, warnings) = watch::channel(Vec::new());
    let mut settings = config.agent.clone();
    settings.reloadable = running.agent.reloadable.clone();
    let config_reader =
        config_reader(flags.clone(), config.clone(), running, level.clone(), new_watches, new_warnings);
    let resources = Resources { data_dir, activation, tls: tls.clone(), monitor: monitor.clone() };
    // An agent that has joined by itself is not notified when its host shuts down.
    settings.is_permanent &= at_start::joined_directory(config).is_none();
    let mut agent = match Agent::start(identity.into(), settings, resources, config_reader).await {
        Ok(agent) => agent,
        Err(error) => {
            tracing::error!(error, "Error starting agent");
            return Ok(Ending::Exit(end(1)));
        }
    };
    agent.set_reload_warnings(warnings);
    let mut watches = Watches::new(config, &agent);
    let tester = watches::status::tester(config.identity(node_id), watches.trust(), reloaded_watches.clone());
    agent.set_watch_tester(tester);
    last_config::store(&flags, config.texts.as_ref());
    joined_as::remember(config);
    agent.set_config_files(flags, config.files.clone());
    if *is_copy {
        tracing::warn!("the agent has started with its last configuration, because it cannot use its files");
        // This logs the errors, and reports them as a problem until a reload succeeds.
        reload(&agent, false).await;
    }
    let mut watchdog = notify::watchdog_interval().map(tokio::time::interval);
    let leaving = agent.leave_requested();
    let (mut ready, mut is_ready) = (pin!(agent.ready()), false);
    let mut moved = pin!(address.changed(own_address, agent.supervisor().clone()));
    let mut objection = pin!(agent.objection());
    let event = loop {
        tokio::select! {
            ip = &mut moved => {
                tracing::info!(former = %config.advertise, address = %ip, "the agent starts again, because its address has changed or arrived");
                agent.stop().await;
                return Ok(Ending::StartAgain);
            }
            objection = &mut objection => {
                let stored = if let Objection::Copy(copy) = objection { copy.write(&own_dir) } else { Ok(()) };
                agent.stop().await;
                return stored.map(|()| Ending::StartAgain).map_err(Failure::new);
            }
            () = agent.failed() => {
                if !agent.must_start_again() || config.agent.in_memory {
                    break None;
                }
                agent.stop().await;
                return Ok(Ending::StartAgain);
            }
            () = leaving.cancelled() => break Some(LifecycleEvent::Leave),
            () = &mut ready, if !is_ready => {
                is_ready = true;
                tracing::info!("Consul agent running!");
                if let (true, false, Some(http)) = (config.agent.in_memory, config.log.json, agent.http_addrs().first()) {
                    report(first_steps(config, *http));
                }
                notify::store_sockets(&kept_sockets);
                if !awaits_network {
                    notify::ready();
                }
            }
            () = &mut network, if is_ready && awaits_network => {
                awaits_network = false;
                notify::ready();
            }
            () = next_tick(&mut watchdog), if is_ready => notify::alive(),
            () = watches.run(), if is_ready => {}
            Ok(()) = reloaded_watches.changed() => watches.replace(reloaded_watches.borrow_and_update().clone(), &agent),
            () = next_change(&mut config_files) => reload(&agent, is_ready).await,
            signal = signals.next() => match signal.into() {
                LifecycleEvent::Reload => reload(&agent, is_ready).await,
                event => break Some(event),
            }
        }
    };
    drop(watches);
    // The unit may have got its store for sockets since the start.
    if event.is_some() {
        notify::store_sockets(&kept_sockets);
    }
    notify::stopping();
    let stays = event == Some(LifecycleEvent::Terminate) && agent.is_permanent();
    let leaves = match event {
        _ if stays => false,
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
        if leaves || stays {
            "Gracefully shutting down agent..."
        } else {
            "Graceful shutdown disabled. Exiting"
        }
    );
    let stop = async {
        if stays {
            agent.announce_stop().await;
        }
        let left = leaves && agent.leave().await;
        if left {
            tracing::info!("Graceful exit completed");
        }
        agent.stop().await;
        left || stays && !config.server
    };
    let is_success = tokio::select! {
        is_success = stop => is_success,
        _ = signals.next() => false,
    };
    Ok(Ending::Exit(end(if is_success { 0 } else { 1 })))
}

/// Adds the sockets from systemd to a configuration, and checks that they do not open the API to strangers.
fn with_inherited_listeners(config: &Config, activation: &Activation) -> Result<Config, Failure> {
    let mut config = config.clone();
    config.agent.http_addrs.extend(activation.http.iter().flat_map(|listener| listener.local_addr()));
    config.agent.https_addrs.extend(activation.https.iter().flat_map(|listener| listener.local_addr()));
    config.keep_strangers_out().map_err(|open| Failure::new(format!("==> {open}")))?;
    Ok(config)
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
/// need a restart, and keeps their old values. `running` is `started` with the inherited listeners. `warnings` receives
/// all warnings of a reload.
fn config_reader(
    flags: Flags,
    started: Config,
    running: Config,
    level: log::LevelHandle,
    watches: watch::Sender<Vec<Watch>>,
    warnings: watch::Sender<Vec<String>>,
) -> lictor_agent::ReadConfig {
    Box::new(move || {
        let config = load(&flags).map_err(|errors| errors.to_string())?;
        secrets_file::check_token(&config).map_err(|error| error.to_string())?;
        if config.is_invited() {
            // The running agent may not need each certificate, but a start with the stored copy does.
            Loaded::load(&config.agent.reloadable.tls)
                .map_err(|error| format!("Failed reloading tls configuration: {error}"))?;
        }
        let mut all = validate::warnings_of(&config);
        all.iter().for_each(|warning| tracing::warn!("{warning}"));
        for key in started.keys_changed_until_restart(&config) {
            tracing::warn!(key, "this key has changed, and takes effect at the next start only");
            all.push(format!("this change needs a restart of the agent: {key}"));
        }
        warnings.send_replace(all);
        // No later start may take over an edit that cuts this host off.
        let texts = config.texts.clone().filter(|_| joined_as::warnings(&config).is_empty());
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
        let is_automatic =
            tls.auto_encrypt.is_for_https && !started.agent.reloadable.tls.auto_encrypt.is_for_https;
        if (config.agent.https_addrs.is_empty() || is_automatic) && !started.agent.https_addrs.is_empty() {
            // The port stays open until the next start, so it must stay as secure as it was.
            tls.https = started.agent.reloadable.tls.https.clone();
        }
        tls.auto_encrypt.is_for_https = started.agent.reloadable.tls.auto_encrypt.is_for_https;
        // The files may describe other listeners or policies than those that are in force until the next start.
        let mut reloaded = running.clone();
        reloaded.agent.reloadable = Reloadable { dns, tls, ..reloadable };
        reloaded.keep_strangers_out().map_err(|open| format!("until its restart, {open}"))?;
        let (level, watches) = (level.clone(), watches.clone());
        let flags = flags.clone();
        let apply = move || {
            last_config::store(&flags, texts.as_ref());
            watches.send_replace(config.watches);
            level.set(&config.log.level)
        };
        Ok((reloaded.agent.reloadable, Box::new(apply)))
    })
}

/// Notices changed configuration files.
struct ConfigFiles {
    flags: Flags,
    /// State of the files when they were read at the start. Empty after the first change.
    loaded: FileStates,
    watch: FileWatch,
}

/// Interval at which configuration files are checked. A change is loaded after at most two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl ConfigFiles {
    fn new(flags: Flags, loaded: FileStates) -> ConfigFiles {
        ConfigFiles { flags, loaded, watch: FileWatch::default() }
    }

    /// Returns once a file has changed. This can be cancelled at any time.
    async fn changed(&mut self) {
        loop {
            next_round(CHECK_INTERVAL).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_agent_has_half_as_many_workers_as_a_server() {
        let workers = |is_server| start_runtime(is_server).unwrap().metrics().num_workers();
        let divisor = if env::var_os("TOKIO_WORKER_THREADS").is_some() { 1 } else { 2 };
        assert_eq!(workers(false), workers(true).div_ceil(divisor));
    }
}
