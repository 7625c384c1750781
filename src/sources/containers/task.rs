//! Follows a container engine, and keeps the registrations of this agent equal to its containers.

use std::{io::ErrorKind, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, join_all},
    stream::{self, FuturesUnordered},
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{engine::Engine, report::Reports, settings::Settings, tracker::Tracker};
use crate::{
    faults::Faults,
    instance::Fault,
    plan::{Step, plan},
};
use lictor_catalog::container_in;
use lictor_cluster::{Cluster, now, problems::Code};
use lictor_io::{backoff::Backoff, net::Stream, supervisor::Job};
use lictor_local::Registrations;

const RETRIES: Backoff = Backoff::doubling(Duration::from_millis(100), Duration::from_secs(2));
/// Interval at which all containers are listed and inspected, in case an event was missed.
const INSPECT_ALL_INTERVAL: Duration = Duration::from_secs(30);
/// Shortest pause between two lists. podman sends no event when a container begins to stop, so it is asked that often.
const LIST_PAUSE: Duration = Duration::from_millis(400);
/// The pause after a list, and after a comparison of all instances, is at least this many times as long as they took. That
/// limits the load with many containers.
const PAUSE_FACTOR: u32 = 4;
/// Maximum number of containers that are inspected at the same time.
const INSPECTIONS_MAX: usize = 8;
/// How long the catalog keeps the containers of a restarted agent whose engine does not respond.
const FIRST_LIST_WAIT: Duration = Duration::from_secs(60);
/// Time limit for the connection that shows whether a container still runs without its engine.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum time between two such connections to a container.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

struct Follower {
    tracker: Tracker,
    registrations: Arc<Registrations>,
    job: Job,
    faults: Faults,
    reports: Reports,
    /// Time until which the catalog keeps unknown containers. `None` once it does not.
    first_list_due: Option<Instant>,
    /// Number of failed attempts since the engine has last responded.
    failures: u32,
}

/// Registers the containers of this host, and keeps `reports` current. Never returns.
pub fn follow(
    settings: Settings,
    cluster: Arc<Cluster>,
    registrations: Arc<Registrations>,
    reports: Reports,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut follower = Follower {
            tracker: Tracker::new(settings.clone(), cluster.identity().advertise),
            registrations,
            job: cluster.supervisor().job(Code::ContainerEngineUnreachable),
            faults: Faults::new(cluster.supervisor().job(Code::ContainerLabelsInvalid)),
            reports,
            first_list_due: Some(Instant::now() + FIRST_LIST_WAIT),
            failures: 0,
        };
        let mut probe_due = Instant::now();
        loop {
            let error = match Engine::new(settings.socket.as_ref()) {
                Ok(engine) => format!("{}: {}", engine.socket, follower.follow(&engine).await),
                Err(error) => error,
            };
            follower.tracker.disconnected();
            follower.job.failed(&error);
            if follower.failures == 0 {
                tracing::warn!(error, "failed to follow the container engine, will retry");
            } else if probe_due <= Instant::now() {
                follower.remove_closed().await;
                probe_due = Instant::now() + PROBE_INTERVAL;
            }
            follower.register();
            sleep(RETRIES.pause(follower.failures)).await;
            follower.failures = follower.failures.saturating_add(1);
        }
    })
}

impl Follower {
    /// Follows the engine until a request fails. Returns the error.
    async fn follow(&mut self, engine: &Engine) -> String {
        let list_at = |time: Instant| {
            async move {
                sleep_until(time).await;
                let start = Instant::now();
                (engine.list().await, start.elapsed())
            }
            .boxed()
        };
        let (mut events, mut list, mut inspections) =
            (engine.events(), list_at(Instant::now()), FuturesUnordered::new());
        let (mut changes, mut all_due, mut lists) = (self.registrations.changes(), Instant::now(), 0u32);
        let (mut polls, mut register_due) = (false, Instant::now());
        loop {
            tokio::select! {
                event = events.next() => match event {
                    Some(Ok(events)) => events.into_iter().for_each(|event| self.tracker.event(event, now())),
                    Some(Err(error)) => return error.to_string(),
                    None => return "the engine has closed the stream of events".into(),
                },
                (ids, time) = &mut list => {
                    let ids = match ids {
                        Ok(ids) => ids,
                        Err(error) => return error.to_string(),
                    };
                    let inspects_all = all_due <= Instant::now();
                    if inspects_all {
                        all_due = Instant::now() + INSPECT_ALL_INTERVAL;
                    }
                    self.tracker.listed(ids, inspects_all);
                    lists = lists.saturating_add(1);
                    // The second list finds what has started before the stream of events was open.
                    polls = lists == 1 || self.needs_lists(engine);
                    let soon = Instant::now() + LIST_PAUSE.max(time * PAUSE_FACTOR);
                    list = list_at(if polls { soon } else { all_due });
                    if lists == 2 {
                        tracing::info!(socket = %engine.socket, "following the container engine");
                    }
                }
                Some((id, result)) = inspections.next() => self.tracker.inspected(id, result),
                // A client may have removed an instance of a container, or released its ID.
                _ = changes.changed() => self.tracker.has_changed = true,
                () = sleep_until(register_due), if self.tracker.has_changed => {}
            }
            while inspections.len() < INSPECTIONS_MAX
                && let Some(id) = self.tracker.next_inspection()
            {
                inspections.push(
                    async move { engine.inspect(&id).map(|result| (id.clone(), result)).await }.boxed(),
                );
            }
            if !polls && lists > 0 && self.needs_lists(engine) {
                (polls, list) = (true, list_at(Instant::now()));
            }
            // An engine that refuses the stream of events still answers the first list.
            if lists > 1 && inspections.is_empty() {
                self.failures = 0;
                match self.tracker.errors().next() {
                    Some((name, _, error)) => self.job.failed(format!("the container {name}: {error}")),
                    None => self.job.succeeded(),
                }
            }
            let start = Instant::now();
            if register_due <= start || !self.tracker.has_changed {
                self.register();
                register_due = register_due.max(Instant::now() + start.elapsed() * PAUSE_FACTOR);
            }
        }
    }

    /// Returns whether events are not enough: podman lacks some, and a failed inspection must be repeated.
    fn needs_lists(&self, engine: &Engine) -> bool {
        engine.is_podman() && self.tracker.has_instances() || self.tracker.errors().next().is_some()
    }

    /// Applies the changes of the containers to the registrations.
    fn register(&mut self) {
        let is_listed =
            self.first_list_due.take_if(|due| self.tracker.is_complete() || *due <= Instant::now()).is_some();
        if !std::mem::take(&mut self.tracker.has_changed) && !is_listed {
            return;
        }
        let (wanted, mut reports) = self.tracker.wanted(now());
        self.registrations.change_containers(|local| {
            let own = local.containers();
            let steps = plan(&wanted, &own, &|instance| local.is_taken(instance));
            let has_changes = is_listed || steps.iter().any(|step| !matches!(step, Step::Refuse(_)));
            for step in steps {
                match step {
                    Step::Register(instance) | Step::SetHealth(instance) => {
                        local.put_container(instance.clone(), now())
                    }
                    Step::Remove(instance) => drop(local.deregister_service(&instance.service.id)),
                    Step::Refuse(instance) => {
                        let (source, id) =
                            (instance.service.source().unwrap_or_default(), &instance.service.id);
                        let service = instance.service.name.to_string();
                        let why = format!("a file or a client has registered its ID {id:?}");
                        let text = format!("the {source} is not registered as {service}: {why}");
                        let name = container_in(source);
                        if let Some(report) = reports.iter_mut().find(|report| name == Some(&*report.name)) {
                            report.faults.push(Fault { service, text });
                        }
                    }
                }
            }
            if is_listed {
                local.containers_listed();
            }
            has_changes
        });
        self.faults.set(&mut reports.iter().flat_map(|report| &report.faults));
        self.reports.set(reports);
    }

    /// Forgets the containers whose ports are closed. Others can outlive their engine, so they stay.
    async fn remove_closed(&mut self) {
        let is_closed = async |address: SocketAddr| {
            let closed =
                [ErrorKind::ConnectionRefused, ErrorKind::HostUnreachable, ErrorKind::NetworkUnreachable];
            let connection = timeout(PROBE_TIMEOUT, Stream::connect(address)).await;
            matches!(connection, Ok(Err(error)) if closed.contains(&error.kind()))
        };
        let probes = self.tracker.tcp_addresses().into_iter().map(|(id, addresses)| {
            let results = join_all(addresses.into_iter().map(is_closed));
            results.map(|are_closed| are_closed.iter().all(|it| *it).then_some(id)).boxed()
        });
        let closed: Vec<Option<String>> =
            stream::iter(Vec::from_iter(probes)).buffered(INSPECTIONS_MAX).collect().await;
        closed.iter().flatten().for_each(|id| self.tracker.remove(id));
    }
}
