//! Runs the checks of an agent, one task for each, and sends their results through one bounded channel.
//!
//! A result may still be in the channel when its check is removed or redefined, or when the program of a TTL
//! check reports. Each result therefore carries the generation of its check, and the receiver calls
//! `is_current` to drop outdated results.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock},
    time::Duration,
};

use tokio::{
    sync::{Notify, Semaphore, mpsc, oneshot, watch},
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    Alias, Counters, Definition, Kind, StatusDebouncer,
    alias::{self, AliasResult, Aliases},
    probe::{self, ProbeContext},
};
use lictor_catalog::{Key, Status, Subscribe, Text, fold};
use lictor_io::{mutex::lock, net::tls::Tls, shortage::Shortage, task::SpawnBoxed};

/// Result of a check: its status, which may be unchanged, and its output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckUpdate {
    pub id: Text,
    pub status: Status,
    pub output: String,
    generation: u64,
}

/// Settings that apply to all checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Maximum size of the saved output. A check may set a smaller one.
    pub output_bytes_max: usize,
    /// Whether to save no output at all.
    pub discard_output: bool,
}

/// How a check continues after a restart of the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resumption {
    /// It has this status until its probes say otherwise.
    Probe(Status),
    /// This much of its TTL is left.
    Ttl(Duration),
}

/// The checks that run on this agent.
pub struct Runner {
    running: HashMap<Key, Running>,
    /// Generation that was assigned last. Each change of a check gets the next one.
    generation: u64,
    /// Start of the current burst of new probe checks, and their number so far.
    burst: (Instant, usize),
    tasks: JoinSet<()>,
    shared: Arc<Shared>,
}

struct Running {
    definition: Definition,
    task: AbortHandle,
    /// Cancelled when the check is removed, so that a running probe stops its program.
    cancel: CancellationToken,
    extra: Arc<ExtraProbes>,
    generation: u64,
    /// Reports of the program, for a TTL check.
    reports: Option<watch::Sender<Report>>,
}

/// The last report of the program of a TTL check.
struct Report {
    output: String,
    generation: u64,
    expires: Instant,
}

/// Requests for probes between the regular ones.
#[derive(Default)]
struct ExtraProbes {
    early: Notify,
    /// Starts a probe whose result changes nothing, and only goes to `trial_result`.
    trial: Notify,
    trial_result: Mutex<Option<oneshot::Sender<Status>>>,
}

/// State that all tasks of a runner share.
struct Shared {
    updates: mpsc::Sender<CheckUpdate>,
    context: ProbeContext,
    /// Name of this agent's node.
    node: Text,
    /// The catalog, in which alias checks find their targets.
    catalog: Arc<dyn Subscribe>,
    aliases: Mutex<Aliases>,
    /// Time from which the ticks are counted. Probes start only at a tick.
    start: Instant,
    /// Limits the probes that use a connection at the same time. Further ones wait.
    connections: Semaphore,
    /// Limits the programs that run at the same time.
    programs: Semaphore,
    settings: Settings,
    counters: Arc<Counters>,
    shortage: OnceLock<Shortage>,
}

/// Maximum number of programs that checks run at the same time. Further ones wait.
const PROGRAMS_MAX: usize = 128;
/// Longest time for which a check keeps its status while its agent lacks the resources to run it. It is then critical.
pub const HINDERED_MAX: Duration = Duration::from_secs(300);
/// Longest time until a probe is repeated that its agent could not run.
const HINDERED_RETRY: Duration = Duration::from_secs(10);
/// Probes start only at multiples of this. A thousand checks with an interval of 1 s then wake the process 20
/// times a second instead of a thousand times.
const TICK: Duration = Duration::from_millis(50);
/// Number of new checks within [`BURST_TIME`] whose first probe starts within [`FIRST_PROBE_WAIT`], so that a new
/// instance is soon in DNS. Further ones follow in groups of this size.
const PROMPT_CHECKS_MAX: usize = 16;
const BURST_TIME: Duration = Duration::from_secs(1);
const FIRST_PROBE_WAIT: Duration = Duration::from_millis(500);
/// Time between two probes of a sidecar that does not listen.
const SIDECAR_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time between two evaluations of an alias check, even if no change was reported.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How long a new alias check waits for a missing target. A target that was defined at the same time may
/// reach the catalog a little later.
const NEW_TARGET_LIMIT: Duration = Duration::from_secs(1);

impl Runner {
    /// Creates a runner without checks. Results go to `updates`.
    pub fn new(
        settings: Settings,
        updates: mpsc::Sender<CheckUpdate>,
        node: Text,
        catalog: Arc<dyn Subscribe>,
    ) -> Self {
        let shared = Arc::new(Shared {
            updates,
            context: ProbeContext::from_env(),
            node,
            catalog,
            aliases: Mutex::default(),
            start: Instant::now(),
            connections: Semaphore::new(connections_max()),
            programs: Semaphore::new(PROGRAMS_MAX),
            settings,
            counters: Arc::default(),
            shortage: OnceLock::new(),
        });
        Runner {
            running: HashMap::new(),
            generation: 0,
            burst: (shared.start, 0),
            tasks: JoinSet::new(),
            shared,
        }
    }

    /// Sets the certificates of this agent, for checks that must use them. Call this once.
    pub fn set_tls(&self, tls: Arc<Tls>) {
        self.shared.context.trust.set_agent(tls);
    }

    /// Sets where the agent records its lack of resources. Call this once, before the first check is started.
    pub fn set_shortage(&self, shortage: Shortage) {
        let _is_set = self.shared.shortage.set(shortage);
    }

    /// Starts a check. If the same definition already runs, it continues, and only the timeout of a TTL check
    /// restarts. A changed definition replaces the old one.
    pub fn put(&mut self, definition: &Definition) {
        let id: Key = fold(&definition.id).into();
        if self.running.get(&id).is_some_and(|running| running.definition == *definition) {
            self.renew_ttl(&id, None);
            return;
        }
        self.remove(&id);
        let running = self.start(definition.clone(), None);
        self.running.insert(id, running);
    }

    /// Starts a check that ran before a restart of the agent. `output` is that of its last report.
    pub fn resume(&mut self, definition: &Definition, resumption: Resumption, output: &str) {
        self.remove(&definition.id);
        let running = self.start(definition.clone(), Some(resumption));
        running
            .reports
            .iter()
            .for_each(|reports| reports.send_modify(|report| report.output = output.into()));
        self.running.insert(fold(&definition.id).into(), running);
    }

    /// Runs the probe of a check now, in addition to its regular runs.
    pub fn run_now(&self, id: &str) {
        if let Some(running) = self.running.get(&*fold(id)) {
            running.extra.early.notify_one();
        }
    }

    /// Runs the probe of a check without changing its status. A later call ends this one. `None` if there is no probe.
    pub fn try_probe(&self, id: &str) -> Option<oneshot::Receiver<Status>> {
        let running = self.running.get(&*fold(id))?;
        if matches!(running.definition.kind, Kind::Ttl(_) | Kind::Alias(_)) {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        *lock(&running.extra.trial_result) = Some(sender);
        running.extra.trial.notify_one();
        Some(receiver)
    }

    /// Returns the time until a TTL check expires.
    pub fn ttl_left(&self, id: &str) -> Option<Duration> {
        let expires = self.running.get(&*fold(id))?.reports.as_ref()?.borrow().expires;
        Some(expires.saturating_duration_since(Instant::now()))
    }

    /// Stops a check if it runs.
    pub fn remove(&mut self, id: &str) {
        if let Some(removed) = self.running.remove(&*fold(id)) {
            removed.cancel.cancel();
            // A task that has started a process is not aborted, because it must kill the process first.
            if !removed.definition.kind.starts_process() {
                removed.task.abort();
            }
            self.shared.aliases().remove(&*fold(id));
        }
        while self.tasks.try_join_next().is_some() {}
    }

    /// Restarts the timeout of a TTL check, because its program has reported a status. An expiry that is
    /// still in the channel becomes outdated.
    pub fn record_report(&mut self, id: &str, output: &str) {
        self.renew_ttl(id, Some(output));
    }

    /// Returns whether the check is unchanged since this result was sent.
    pub fn is_current(&self, update: &CheckUpdate) -> bool {
        self.running.get(&*fold(&update.id)).is_some_and(|running| running.generation == update.generation)
    }

    /// Applies the agent's output settings: returns nothing if output is discarded, else the result of `cut`,
    /// which gets the maximum size in bytes.
    pub fn limit_output(&self, cut: impl FnOnce(usize) -> String) -> String {
        let Settings { output_bytes_max, discard_output } = self.shared.settings;
        if discard_output { String::new() } else { cut(output_bytes_max) }
    }

    /// Returns the counters of all check runs since the start.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.shared.counters
    }

    /// Stops all checks. The returned future completes when all tasks have ended. Programs that still run are
    /// left alone.
    pub fn stop(&mut self) -> impl Future<Output = ()> + Send + use<> {
        self.running.drain().for_each(|(_, running)| running.task.abort());
        let mut tasks = std::mem::take(&mut self.tasks);
        // Tasks of removed checks still have to kill their programs.
        async move { while tasks.join_next().await.is_some() {} }
    }

    fn renew_ttl(&mut self, id: &str, output: Option<&str>) {
        let Some(running) = self.running.get_mut(&*fold(id)) else { return };
        let (Some(reports), Kind::Ttl(ttl)) = (&running.reports, &running.definition.kind) else { return };
        self.generation += 1;
        running.generation = self.generation;
        reports.send_modify(|report| {
            report.generation = running.generation;
            report.expires = Instant::now() + *ttl;
            report.output = output.map_or_else(|| std::mem::take(&mut report.output), str::to_string);
        });
    }

    fn start(&mut self, definition: Definition, resumption: Option<Resumption>) -> Running {
        self.generation += 1;
        let (shared, generation) = (self.shared.clone(), self.generation);
        let (mut reports, id, cancel) = (None, definition.id.clone(), CancellationToken::new());
        let extra = Arc::<ExtraProbes>::default();
        let task = match &definition.kind {
            Kind::Ttl(ttl) => {
                let left = if let Some(Resumption::Ttl(left)) = resumption { left.min(*ttl) } else { *ttl };
                let expires = Instant::now() + left;
                let (sender, receiver) =
                    watch::channel(Report { output: String::new(), generation, expires });
                reports = Some(sender);
                self.tasks.spawn_boxed(run_ttl(id, *ttl, receiver, shared))
            }
            Kind::Alias(alias) => {
                shared.aliases().insert(fold(&id).into(), alias.clone());
                self.tasks.spawn_boxed(run_alias(id, alias.clone(), generation, shared))
            }
            _ => {
                let first = self.first_probe(&definition, resumption.is_some(), Instant::now());
                let debouncer = match &resumption {
                    Some(Resumption::Probe(status)) => StatusDebouncer::resume(definition.thresholds, status),
                    _ => StatusDebouncer::new(definition.thresholds),
                };
                self.tasks.spawn_boxed(run_probe_loop(
                    definition.clone(),
                    first,
                    debouncer,
                    extra.clone(),
                    generation,
                    shared,
                    cancel.clone(),
                ))
            }
        };
        Running { definition, task, cancel, extra, generation, reports }
    }

    /// Returns a random time for the first probe of a new check. A check whose definition has a status keeps
    /// it for up to an interval.
    fn first_probe(&mut self, definition: &Definition, is_resumed: bool, now: Instant) -> Instant {
        if definition.probes_sidecar() {
            return now;
        }
        let ((start, count), interval) = (self.burst, definition.interval);
        self.burst = if now < start + BURST_TIME { (start, count + 1) } else { (now, 1) };
        if definition.status.is_some() && !is_resumed {
            return now + interval.mul_f64(fastrand::f64());
        }
        let group = (self.burst.1 - 1) / PROMPT_CHECKS_MAX;
        let wait = FIRST_PROBE_WAIT.mul_f64(group as f64 + fastrand::f64());
        now + Duration::from_nanos_u128(wait.as_nanos() % interval.as_nanos().max(1))
    }
}

impl Shared {
    /// Sends a result. Returns `false` if the receiver is gone.
    async fn send(&self, id: &Text, status: Status, output: String, generation: u64) -> bool {
        let output = if self.settings.discard_output { String::new() } else { output };
        self.updates.send(CheckUpdate { id: id.clone(), status, output, generation }).await.is_ok()
    }

    fn aliases(&self) -> MutexGuard<'_, Aliases> {
        lock(&self.aliases)
    }

    fn shortage(&self) -> &Shortage {
        self.shortage.get_or_init(Shortage::default)
    }

    fn semaphore_for(&self, kind: &Kind) -> &Semaphore {
        if kind.starts_process() { &self.programs } else { &self.connections }
    }
}

/// Returns half of the process' limit of file descriptors. The other half remains for clients if many targets
/// do not respond.
fn connections_max() -> usize {
    (lictor_io::net::descriptors_max() / 2).clamp(1, Semaphore::MAX_PERMITS)
}

async fn run_probe_loop(
    definition: Definition,
    mut next: Instant,
    mut debouncer: StatusDebouncer,
    extra: Arc<ExtraProbes>,
    generation: u64,
    shared: Arc<Shared>,
    cancel: CancellationToken,
) {
    let check_max = definition.output_bytes_max.unwrap_or(usize::MAX);
    let output_bytes_max = check_max.min(shared.settings.output_bytes_max);
    // Time until which the check keeps its status. `None` if the agent could run the last probe.
    let mut kept_until = None;
    loop {
        let wait = async {
            let trial = tokio::select! {
                () = sleep_until(next_tick(shared.start, next)) => None,
                () = extra.early.notified() => None,
                () = extra.trial.notified() => lock(&extra.trial_result).take(),
            };
            (shared.semaphore_for(&definition.kind).acquire().await, trial)
        };
        let (permit, trial) = tokio::select! {
            () = cancel.cancelled() => return,
            woken = wait => woken,
        };
        let start = Instant::now();
        let run = || probe::run_probe(&definition, &shared.context, output_bytes_max, &cancel);
        let (outcome, refusal) = probe::observe(run).await;
        drop(permit);
        let Some(result) = outcome.filter(|_| !cancel.is_cancelled()) else { return };
        if let Some(caller) = trial {
            let _caller_is_gone = caller.send(result.status);
            continue;
        }
        if let Some(refusal) = refusal.filter(|_| result.status == Status::Critical) {
            shared.shortage().record(&refusal);
            let now = Instant::now();
            let until = *kept_until.get_or_insert(start + HINDERED_MAX - TICK);
            if now < until {
                next = next_run(next, definition.interval.min(HINDERED_RETRY), now).min(until);
                continue;
            }
            // The first result of a new debouncer takes effect whatever the thresholds are.
            debouncer = StatusDebouncer::new(definition.thresholds);
        } else {
            kept_until = None;
        }
        shared.counters.record_run(&definition.kind, &result.status, start.elapsed());
        let is_urgent = result.status != Status::Passing && definition.probes_sidecar();
        let interval = if is_urgent { SIDECAR_INTERVAL } else { definition.interval };
        if let Some(status) = debouncer.record(result.status) {
            let is_open = tokio::select! {
                () = cancel.cancelled() => return,
                is_open = shared.send(&definition.id, status, result.output, generation) => is_open,
            };
            if !is_open {
                return;
            }
        }
        next = next_run(next, interval, Instant::now());
    }
}

/// Returns the next start after `now` that is a whole number of intervals after `due`. Missed runs are
/// skipped, so that checks that were delayed together do not run together from then on.
fn next_run(due: Instant, interval: Duration, now: Instant) -> Instant {
    // An early run does not replace a regular one.
    if now < due {
        return due;
    }
    let late = now.saturating_duration_since(due);
    let to_come = interval.as_nanos() - late.as_nanos() % interval.as_nanos().max(1);
    due + late + Duration::from_nanos_u128(to_come)
}

/// Returns the first tick at or after `due`.
fn next_tick(start: Instant, due: Instant) -> Instant {
    let ticks = due.saturating_duration_since(start).as_nanos().div_ceil(TICK.as_nanos());
    start + Duration::from_nanos_u128(ticks * TICK.as_nanos())
}

/// Evaluates an alias check whenever its targets change, and sends the result if it is new.
async fn run_alias(id: Text, alias: Alias, generation: u64, shared: Arc<Shared>) {
    let key = Key::from(fold(&id));
    let evaluate = || {
        let aliases = shared.aliases();
        alias::evaluate(&shared.catalog.catalog(), &shared.node, &aliases, &key, &alias)
    };
    let (mut topics, mut last) = (evaluate().topics, None);
    let mut is_new = true;
    loop {
        // Subscribe before reading, so that no change in between is missed.
        let changed = shared.catalog.subscribe(topics.clone());
        let AliasResult { result, is_missing, topics: needed } = evaluate();
        if needed != topics {
            topics = needed;
            continue;
        }
        // After a start without servers, the check keeps its status, because its target is unknown.
        let is_unknown = !shared.catalog.is_loaded();
        if (std::mem::replace(&mut is_new, is_unknown) || is_unknown) && is_missing {
            let _ignored = timeout(NEW_TARGET_LIMIT, changed).await;
            continue;
        }
        if last.as_ref() != Some(&result) {
            if !shared.send(&id, result.status.clone(), result.output.clone(), generation).await {
                return;
            }
            last = Some(result);
        }
        let _ignored = timeout(REFRESH_INTERVAL, changed).await;
    }
}

/// Makes a TTL check critical when its program has not reported for `ttl`, until it reports again. An agent without
/// file descriptors accepts no reports, so the time starts again after that.
async fn run_ttl(id: Text, ttl: Duration, mut reports: watch::Receiver<Report>, shared: Arc<Shared>) {
    let mut expires = reports.borrow().expires;
    let mut deadline = Some(expires);
    loop {
        let expiry = async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            change = reports.changed() => match change {
                Ok(()) => {
                    expires = reports.borrow().expires;
                    deadline = Some(expires);
                }
                Err(_) => return,
            },
            () = expiry => {
                shared.shortage().test_descriptors();
                deadline = extended_ttl(expires, ttl, shared.shortage().without_descriptors(), Instant::now());
                if deadline.is_some() {
                    continue;
                }
                let (output, generation) = {
                    let last = reports.borrow();
                    if last.has_changed() {
                        continue;
                    }
                    (expired(&last.output), last.generation)
                };
                shared.counters.record_status(&Kind::Ttl(ttl), &Status::Critical);
                if !shared.send(&id, Status::Critical, output, generation).await {
                    return;
                }
            }
        }
    }
}

/// Returns the later end of a TTL that has run out, if the agent could not accept reports at the time `hindered`.
fn extended_ttl(expired: Instant, ttl: Duration, hindered: Option<Instant>, now: Instant) -> Option<Instant> {
    let latest = expired + HINDERED_MAX;
    Some((hindered? + ttl).min(latest)).filter(|end| now < *end)
}

fn expired(last_output: &str) -> String {
    match last_output {
        "" => "TTL expired".into(),
        last => format!("TTL expired (last output before timeout follows): {last}"),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::CheckSpec;
    use lictor_catalog::{Catalog, Subscription, Topic, syntax::DurationText};

    /// An empty catalog that never changes.
    pub struct EmptyCatalog;

    impl Subscribe for EmptyCatalog {
        fn catalog(&self) -> Arc<Catalog> {
            Arc::default()
        }

        fn subscribe(&self, _: Vec<Topic>) -> Subscription {
            Box::pin(std::future::pending())
        }
    }

    const SETTINGS: Settings = Settings { output_bytes_max: 4096, discard_output: false };

    fn runner(settings: Settings, updates: mpsc::Sender<CheckUpdate>) -> Runner {
        Runner::new(settings, updates, "own".into(), Arc::new(EmptyCatalog))
    }

    fn secs(secs: i64) -> Option<DurationText> {
        Some(DurationText { nanos: secs * 1_000_000_000, text: format!("{secs}s") })
    }

    fn ttl(secs_: i64) -> Definition {
        CheckSpec { id: Some("c".into()), ttl: secs(secs_), ..CheckSpec::default() }.build().unwrap()
    }

    /// Returns a check that fails without opening a socket, because its address has no port.
    fn portless(id: usize) -> Definition {
        let id = Some(format!("c{id}"));
        CheckSpec { id, tcp: Some("nowhere".into()), interval: secs(10), ..CheckSpec::default() }
            .build()
            .unwrap()
    }

    /// Returns the output of the next result, and the seconds since `start`.
    async fn next(results: &mut mpsc::Receiver<CheckUpdate>, start: Instant) -> (u64, String) {
        let update = results.recv().await.unwrap();
        assert_eq!(update.status, Status::Critical);
        (start.elapsed().as_secs(), update.output)
    }

    #[tokio::test(start_paused = true)]
    async fn ttl_check_without_reports_becomes_critical() {
        let (updates, mut results) = mpsc::channel(8);
        let (mut runner, start) = (runner(SETTINGS, updates), Instant::now());
        runner.put(&ttl(30));
        assert_eq!(next(&mut results, start).await, (30, "TTL expired".into()));
        runner.record_report("C", "all well");
        sleep_until(start + Duration::from_secs(50)).await;
        runner.record_report("c", "still well");
        let output = "TTL expired (last output before timeout follows): still well";
        assert_eq!(next(&mut results, start).await, (80, output.into()));
        runner.put(&ttl(30));
        sleep_until(start + Duration::from_secs(100)).await;
        runner.put(&ttl(30));
        assert_eq!(
            next(&mut results, start).await,
            (130, output.into()),
            "registering the check again restarts its timeout"
        );
        runner.put(&ttl(40));
        assert_eq!(
            next(&mut results, start).await,
            (170, "TTL expired".into()),
            "a changed definition replaces the check"
        );
        runner.remove("c");
        runner.stop().await;
        drop(runner);
        assert_eq!(results.recv().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn outdated_results_are_not_current() {
        let (updates, mut results) = mpsc::channel(8);
        let mut runner = runner(SETTINGS, updates);
        runner.put(&ttl(30));
        let expired = results.recv().await.unwrap();
        assert!(runner.is_current(&expired));
        runner.record_report("c", "");
        assert!(!runner.is_current(&expired), "the program has reported");
        let expired = results.recv().await.unwrap();
        runner.put(&ttl(31));
        assert!(!runner.is_current(&expired), "the check was redefined");
        let expired = results.recv().await.unwrap();
        runner.remove("c");
        assert!(!runner.is_current(&expired), "the check was removed");
        runner.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn thousand_checks_spread_over_their_interval_and_leave_no_task() {
        fastrand::seed(7);
        let (updates, mut results) = mpsc::channel(8);
        let (mut runner, start) = (runner(SETTINGS, updates), Instant::now());
        (0..1000).for_each(|id| runner.put(&portless(id)));
        (0..1000).for_each(|id| runner.put(&portless(id)));
        let (mut runs, mut a_second) = (HashMap::new(), [0; 20]);
        // The last run of a check may fall on the last tick.
        while start.elapsed() <= Duration::from_secs(20) {
            let update = results.recv().await.unwrap();
            assert_eq!(update.output, "dial tcp: address nowhere: missing port in address");
            a_second[(start.elapsed().as_secs() as usize).min(19)] += 1;
            *runs.entry(update.id).or_insert(0) += 1;
        }
        assert!(runs.len() == 1000 && runs.values().all(|runs| (2..=3).contains(runs)), "every 10 s");
        assert!(a_second.iter().all(|runs| (60..140).contains(runs)), "{a_second:?}");
        (0..1000).for_each(|id| runner.remove(&format!("c{id}")));
        while runner.tasks.join_next().await.is_some() {}
        assert!(runner.running.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn new_checks_have_their_first_result_within_half_a_second() {
        let (updates, mut results) = mpsc::channel(8);
        let mut runner = runner(SETTINGS, updates);
        for id in 0..3 * PROMPT_CHECKS_MAX {
            let start = Instant::now();
            runner.put(&portless(id as _));
            results.recv().await.unwrap();
            assert!(start.elapsed() <= FIRST_PROBE_WAIT + TICK, "check {id}");
            runner.remove(&format!("c{id}"));
            tokio::time::sleep(BURST_TIME / 10).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sidecar_is_probed_at_once_and_every_second_while_it_fails() {
        let (updates, mut results) = mpsc::channel(8);
        let (mut runner, start) = (runner(SETTINGS, updates), Instant::now());
        runner.put(&Definition { name: "Connect Sidecar Listening".into(), ..portless(0) });
        for secs in 0..3 {
            assert_eq!(next(&mut results, start).await.0, secs);
        }
    }

    #[test]
    fn ttl_starts_again_after_a_lack_of_descriptors_but_not_forever() {
        let (start, secs) = (Instant::now(), Duration::from_secs);
        // The check was renewed at second 100, and has a TTL of 30 s.
        let table = [
            (None, 130, None),
            (Some(99), 130, None),
            (Some(120), 130, Some(150)),
            (Some(120), 150, None),
            (Some(420), 420, Some(430)),
            (Some(430), 430, None),
        ];
        for (hindered, now, expected) in table {
            let at = |second| start + secs(second);
            let end = extended_ttl(at(130), secs(30), hindered.map(at), at(now));
            assert_eq!(end, expected.map(at), "{hindered:?} at {now}");
        }
    }

    #[test]
    fn next_run_keeps_the_rhythm_and_skips_missed_runs() {
        let (due, ms) = (Instant::now(), Duration::from_millis);
        let table = [(0, 1000), (1, 1000), (999, 1000), (1000, 2000), (1001, 2000), (12_345, 13_000)];
        for (now, next) in table {
            assert_eq!(next_run(due, ms(1000), due + ms(now)), due + ms(next), "at {now} ms");
        }
        for (at, tick) in [(0, 0), (1, 50), (50, 50), (51, 100)] {
            assert_eq!(next_tick(due, due + ms(at)), due + ms(tick), "at {at} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn output_can_be_discarded() {
        let (updates, mut results) = mpsc::channel(8);
        let start = Instant::now();
        let mut runner = runner(Settings { discard_output: true, ..SETTINGS }, updates);
        runner.put(&ttl(30));
        assert_eq!(next(&mut results, start).await, (30, String::new()));
        assert_eq!(runner.limit_output(|max| "x".repeat(max)), "");
        runner.stop().await;
    }
}
