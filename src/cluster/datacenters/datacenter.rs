//! One other datacenter: its servers, its replica, and the requests to it.

use std::{
    fmt::Display,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use chrono::{DateTime, Utc};
use tokio::{
    sync::{Notify, Semaphore, SemaphorePermit},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::outages::{Outage, ProbeError};
use crate::{
    problems::Code,
    replica::{Feed, Replica},
};
use lictor_catalog::Text;
use lictor_io::{
    clock,
    mutex::lock,
    supervisor::{self, Cause, Job, Supervisor},
    task::spawn,
    telemetry::{Counter, Metric},
};
use lictor_rpc as rpc;
use lictor_rpc::{Address, CallError, DnsRequest, DnsResponse, Pending};

/// Another datacenter.
pub struct Datacenter {
    name: Text,
    /// Client for requests to its servers.
    rpc: rpc::Client,
    /// Whether gossip considers one of its servers alive.
    is_alive: AtomicBool,
    /// Whether requests are sent even if gossip considers all its servers failed. Only a failed probe ends that.
    responds: AtomicBool,
    /// Estimated round trip to the nearer half of its servers. `None` if it was not measured yet.
    round_trip: Mutex<Option<Duration>>,
    reads: Semaphore,
    writes: Semaphore,
    blocking_queries: Semaphore,
    /// Replica of its catalog on this server, if there is one.
    replica: ArcSwapOption<Replica>,
    /// Number of DNS queries for its names.
    queries: Arc<Counter>,
    /// Number of requests of other agents for its replica.
    requests: Counter,
    forwarded: Arc<Notify>,
    /// Sends the changes of the replica to client agents.
    feed: Mutex<Option<(Feed, DropGuard)>>,
    names: Arc<ArcSwap<Vec<Text>>>,
    /// Time at which it was read from disk. `None` if gossip has reported one of its servers since the start.
    restored: Mutex<Option<Instant>>,
    /// Supervisor of `contact`.
    supervisor: Supervisor,
    /// Receives the results of the attempts to reach its servers.
    contact: Job,
    /// Time since which it responds although gossip considers all its servers failed.
    only_gossip_fails: Mutex<Option<(Instant, DateTime<Utc>)>>,
}

/// A server of another datacenter.
#[derive(Clone, Debug, PartialEq)]
pub struct RemoteServer {
    pub datacenter: Text,
    pub address: Address,
    /// Whether gossip considers it alive.
    pub is_alive: bool,
    /// Estimated round trip. `None` if it was not measured yet.
    pub round_trip: Option<Duration>,
}

/// Maximum number of reads in progress for one datacenter. Further ones fail at once.
const READS_MAX: usize = 512;
/// Maximum number of writes in progress for one datacenter. Further ones fail at once. This is a fraction of the
/// request bodies that an agent handles at the same time, so that a dead datacenter does not delay writes to others.
const WRITES_MAX: usize = 128;
/// Maximum number of blocking queries that wait in one datacenter. Further ones fail at once. It is less than the
/// number of requests that a connection allows, so that other requests still fit.
const BLOCKING_QUERIES_MAX: usize = 4096;
/// A server is near if its round trip is at most twice the shortest one plus this time. The others are used only if
/// fewer than two near servers are alive.
const NEAR_TOLERANCE: Duration = Duration::from_millis(5);
/// Time for which the failover of prepared queries skips a datacenter after a failed read.
const FAILED_PAUSE: Duration = Duration::from_secs(5);
/// A read is sent to a second server after the usual duration, but not before this time.
const SECOND_SERVER_AFTER: Duration = Duration::from_millis(100);
/// Time limit for the response to a DNS query. The client may send it again after that.
const DNS_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a datacenter is forgotten if gossip does not report it after a start.
const RESTORED_MAX: Duration = Duration::from_secs(72 * 3600);
/// Time in which gossip corrects a false report of a failure. A longer disagreement with the probes is a problem.
const RUMOUR_TIME: Duration = Duration::from_secs(60);

impl Datacenter {
    /// All datacenters share `names` and `forwarded` with their list.
    pub(super) fn new(
        name: Text,
        rpc: rpc::Client,
        names: Arc<ArcSwap<Vec<Text>>>,
        forwarded: Arc<Notify>,
    ) -> Datacenter {
        let supervisor = Supervisor::default();
        Datacenter {
            name,
            rpc,
            is_alive: AtomicBool::new(false),
            responds: AtomicBool::new(false),
            only_gossip_fails: Mutex::default(),
            round_trip: Mutex::default(),
            reads: Semaphore::new(READS_MAX),
            writes: Semaphore::new(WRITES_MAX),
            blocking_queries: Semaphore::new(BLOCKING_QUERIES_MAX),
            replica: ArcSwapOption::empty(),
            queries: Arc::default(),
            requests: Counter::default(),
            forwarded,
            feed: Mutex::default(),
            names,
            restored: Mutex::default(),
            contact: supervisor.job(Code::DatacenterUnreachable),
            supervisor,
        }
    }

    /// Sets whether it is known only from the time before the start.
    pub(super) fn set_restored(&self, is_restored: bool) {
        *lock(&self.restored) = is_restored.then(Instant::now);
    }

    /// Records the result of a probe, and returns whether that ends an outage.
    pub(super) fn set_responding(&self, responds: bool) -> bool {
        let has_responded = self.responds.swap(responds, Ordering::AcqRel);
        let is_rumour = responds && !self.is_alive();
        let mut since = lock(&self.only_gossip_fails);
        *since = is_rumour.then(|| since.unwrap_or_else(|| (Instant::now(), clock::utc())));
        let is_back = responds && !has_responded;
        if is_back {
            self.contact.succeeded();
        }
        is_back
    }

    pub(super) fn set_replica(&self, replica: Option<Replica>) {
        self.replica.store(replica.map(Arc::new));
        *lock(&self.feed) = None;
    }

    pub(super) fn update(&self, servers: &[&RemoteServer]) {
        *lock(&self.restored) = None;
        let alive: Vec<&RemoteServer> = servers.iter().copied().filter(|server| server.is_alive).collect();
        let was_alive = self.is_alive.swap(!alive.is_empty(), Ordering::AcqRel);
        if !was_alive && !alive.is_empty() {
            self.contact.succeeded();
        }
        let nearest = alive.iter().filter_map(|server| server.round_trip).min().unwrap_or_default();
        let is_near = |server: &&RemoteServer| {
            server.round_trip.is_none_or(|round_trip| round_trip <= nearest * 2 + NEAR_TOLERANCE)
        };
        let near: Vec<&RemoteServer> = alive.iter().copied().filter(is_near).collect();
        let used = match (near.len(), alive.len()) {
            // Gossip notices only after a while that the servers are back. Until then, the replica tries all of them.
            (_, 0) => servers,
            (2.., _) => &near,
            _ => &alive,
        };
        let addresses: Vec<Address> = used.iter().map(|server| server.address.clone()).collect();
        self.rpc.update(&addresses, addresses.len());
        let mut round_trips: Vec<_> =
            servers.iter().map(|server| server.round_trip.unwrap_or(Duration::MAX)).collect();
        round_trips.sort();
        let median = round_trips.get(round_trips.len() / 2).copied();
        *lock(&self.round_trip) = median.filter(|median| *median < Duration::MAX);
    }

    /// Returns whether gossip considers one of its servers alive.
    pub(super) fn is_alive(&self) -> bool {
        self.is_alive.load(Ordering::Acquire)
    }

    /// Returns whether gossip knows a server of it that has not left.
    pub(super) fn has_servers(&self) -> bool {
        self.rpc.servers() > 0
    }

    pub(crate) fn is_reachable(&self) -> bool {
        self.is_alive() || self.responds.load(Ordering::Acquire) && self.has_servers()
    }

    /// Returns why this server cannot use it. A usable replica shows that by its age instead.
    pub(super) fn failure(&self, outage: Option<Outage>) -> Option<supervisor::Failure> {
        let name = &self.name;
        if let Some((start, since)) = *lock(&self.only_gossip_fails)
            && start.elapsed() >= RUMOUR_TIME
        {
            let cause = Cause::new(format!("datacenter {name}"));
            return Some(supervisor::Failure { code: Code::DatacenterNotInGossip.into(), since, cause });
        }
        if self.has_usable_replica() {
            return None;
        }
        match outage {
            // An operator cannot remove a datacenter that is known only from the time before the start. Only failed
            // requests make it a problem.
            _ if self.is_restored() => self.supervisor.failures().pop(),
            // The leader reports an invited datacenter that gossip does not know.
            _ if !self.has_servers() => None,
            Some(Outage { since, cause }) if cause != ProbeError::NoLeader => {
                let cause = Cause::new(format!("datacenter {name}: {cause}"));
                Some(supervisor::Failure { code: Code::DatacenterUnreachable.into(), since, cause })
            }
            _ => self.supervisor.failures().pop(),
        }
    }

    pub fn name(&self) -> &Text {
        &self.name
    }

    /// Returns the estimated round trip to its servers. `None` if it was not measured yet.
    pub fn round_trip(&self) -> Option<Duration> {
        *lock(&self.round_trip)
    }

    /// Returns the client for requests to its servers.
    pub fn rpc(&self) -> &rpc::Client {
        &self.rpc
    }

    /// Returns the replica of its catalog on this server, if there is one.
    pub fn replica(&self) -> Option<Arc<Replica>> {
        self.replica.load_full()
    }

    /// Returns the object that sends the changes of its replica to client agents.
    pub(super) fn feed(&self, replica: Arc<Replica>) -> Feed {
        let mut feed = lock(&self.feed);
        if let Some((feed, _)) = feed.as_ref().filter(|(feed, _)| !feed.has_ended()) {
            return feed.clone();
        }
        let (new, stop) = (Feed::new(replica, self.names.clone()), CancellationToken::new());
        spawn(new.clone().run(stop.clone()));
        feed.insert((new, stop.drop_guard())).0.clone()
    }

    /// Returns the number of client agents that follow it through this server.
    pub(super) fn followers(&self) -> u32 {
        lock(&self.feed).as_ref().map_or(0, |(feed, _)| feed.followers())
    }

    /// Returns the number of DNS queries for its names. The DNS server counts them.
    pub fn queries(&self) -> &Arc<Counter> {
        &self.queries
    }

    /// Returns the number of requests of other agents for its replica.
    pub(super) fn requests(&self) -> &Counter {
        &self.requests
    }

    fn has_usable_replica(&self) -> bool {
        self.replica().is_some_and(|replica| !replica.state().borrow().is_unusable)
    }

    /// Reports what the replica knows about its servers, so that a fault also shows without further queries.
    /// A server calls this regularly. It sends nothing.
    pub(super) fn report_contact(&self) {
        if let Some(error) = self.replica().and_then(|replica| replica.interruption())
            && is_without_contact(&error)
        {
            self.report_failure(error);
        }
    }

    /// Returns whether a failed request is reported, and no replica repeats the attempt.
    pub(super) fn has_failed_request(&self) -> bool {
        !self.supervisor.failures().is_empty() && self.replica().is_none()
    }

    pub(super) fn report_failure(&self, cause: impl Display) {
        self.contact.attempted(String::new, Some(format!("datacenter {}: {cause}", self.name)));
    }

    /// Reports the result of a request. Each response shows that its servers can be reached.
    pub(super) fn report<T>(&self, result: &Result<T, CallError>) {
        match result {
            Err(error) if is_without_contact(error) => self.report_failure(error),
            _ => self.contact.succeeded(),
        }
    }

    /// Returns whether it is known only from the time before the start.
    pub(super) fn is_restored(&self) -> bool {
        lock(&self.restored).is_some_and(|restored| restored.elapsed() < RESTORED_MAX)
    }

    /// Forwards a DNS query to one of its servers.
    pub async fn dns(&self, request: &DnsRequest) -> Result<DnsResponse, CallError> {
        let attempt = |rpc: rpc::Client| -> Pending<_> {
            let request = request.clone();
            Box::pin(async move { rpc.dns(&request, DNS_TIMEOUT).await })
        };
        match self.replica().map(|replica| replica.interruption()) {
            None => self.forwarded.notify_one(),
            // The replica keeps trying, so it notices the return of the servers. No query needs to wait for that.
            Some(Some(error)) if is_without_contact(&error) && self.rpc.failed_read().is_some() => {
                return Err(error);
            }
            Some(_) => {}
        }
        timeout(DNS_TIMEOUT, self.read(attempt)).await.unwrap_or_else(|_| {
            self.rpc.read_ended(None);
            self.report_failure(CallError::TimedOut);
            Err(CallError::TimedOut)
        })
    }

    /// Sends a read that does not wait for a change. If the response takes longer than usual, the read is also sent to
    /// a second server, and the first response counts.
    pub async fn read<T>(
        &self,
        attempt: impl Fn(rpc::Client) -> Pending<Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let _permit = self.permit(&self.reads)?;
        let (start, server) = (Instant::now(), self.rpc.next_server());
        let mut first = attempt(self.rpc.clone());
        let result = tokio::select! {
            biased;
            result = &mut first => result,
            () = sleep(self.rpc.usual_read_time().max(SECOND_SERVER_AFTER)), if self.rpc.servers() > 1 => {
                // Later requests then go to another server at once.
                server.inspect(|address| self.rpc.server_failed(*address));
                first_success(first, attempt(self.rpc.clone())).await
            }
        };
        self.rpc.read_ended(result.is_ok().then(|| start.elapsed()));
        self.report(&result);
        result
    }

    /// Returns the state of the connection to this datacenter.
    pub(super) fn metrics(&self) -> Vec<Metric> {
        let is_reachable = self.is_reachable();
        let calls = self.rpc.counters();
        let reachable = "Whether another datacenter has a server that is alive.";
        let mut metrics = vec![
            Metric::gauge("lictor.datacenter.reachable", reachable, f64::from(u8::from(is_reachable))),
            Metric::count("lictor.datacenter.calls", "Requests to another datacenter.", calls.calls.get()),
            Metric::count(
                "lictor.datacenter.calls_failed",
                "Requests to another datacenter that failed.",
                calls.failed.get(),
            ),
        ];
        metrics.extend(self.round_trip().map(|round_trip| {
            let help = "Estimated round trip to another datacenter, in seconds.";
            Metric::gauge("lictor.datacenter.round_trip", help, round_trip.as_secs_f64())
        }));
        metrics
    }

    /// Returns whether the last read failed a few seconds ago. Gossip needs up to a minute to notice this.
    pub fn has_failed_recently(&self) -> bool {
        self.rpc.failed_read().is_some_and(|failed| failed.elapsed() < FAILED_PAUSE)
    }

    /// Sends a write with `attempt`, which must use [`Datacenter::rpc`]. The write is sent only once, unless it was
    /// certainly not received.
    pub async fn write<T>(
        &self,
        attempt: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let _permit = self.permit(&self.writes)?;
        let result = attempt.await;
        self.report(&result);
        result
    }

    /// Sends a read that waits for a change with `attempt`, which must use [`Datacenter::rpc`].
    pub async fn blocking_query<T>(
        &self,
        attempt: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let _permit = self.permit(&self.blocking_queries)?;
        attempt.await
    }

    fn permit<'a>(&self, requests: &'a Semaphore) -> Result<SemaphorePermit<'a>, CallError> {
        let too_many = |_| CallError::Refused(format!("too many requests to datacenter {}", self.name));
        requests.try_acquire().map_err(too_many)
    }
}

/// Returns whether an error means that no server has accepted a request, or that none has responded.
fn is_without_contact(error: &CallError) -> bool {
    !matches!(
        error,
        CallError::NoLeader | CallError::Forbidden(_) | CallError::Refused(_) | CallError::WithKind(..)
    )
}

/// Returns the result of the first future that succeeds. If both fail, returns the error of the one that fails last.
async fn first_success<T, E>(
    mut first: Pending<Result<T, E>>,
    mut second: Pending<Result<T, E>>,
) -> Result<T, E> {
    tokio::select! {
        result = &mut first => if result.is_ok() { result } else { second.await },
        result = &mut second => if result.is_ok() { result } else { first.await },
    }
}

#[cfg(test)]
mod tests;
