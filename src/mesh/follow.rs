//! The tasks that keep the feeds current, and that remove unused ones.

use std::{mem::take, pin::pin, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, interval, sleep, timeout},
};

use super::{
    Kind, Mesh, MeshError, Source, Subject, Update,
    feed::{FETCH_LIMIT, Feed, Now, Step},
    former::FormerData,
    report::Refusal,
    table::{FeedKey, REPLACEABLE_AFTER, SharedFeed, chain_bytes},
};
use lictor_catalog::Secret;
use lictor_cluster::problems::Code;
use lictor_io::{
    clock::next_round,
    mutex::lock,
    supervisor::{Cause, Job},
    task::SpawnBoxed,
};

/// The task of one feed.
struct Follower {
    mesh: Arc<Mesh>,
    source: Arc<dyn Source>,
    key: FeedKey,
    feed: SharedFeed,
    token: Secret,
    job: Job,
    /// Reports each jump of the wall clock.
    clock_steps: watch::Receiver<()>,
}

/// Interval at which unused feeds are removed.
const CLEANUP_INTERVAL: Duration = REPLACEABLE_AFTER;
/// Interval at which the wall clock is compared with the monotonic one.
const CLOCK_INTERVAL: Duration = Duration::from_secs(2);
/// Least change of their difference that counts as a jump, in seconds.
const CLOCK_STEP_SECS: u64 = 5;

impl Mesh {
    /// Keeps the feeds current and saves them, until the agent stops.
    pub fn run(self: Arc<Self>, source: Arc<dyn Source>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(self.stop.run_until_cancelled(self.run_followers(source)), self.save_changes());
        })
    }

    async fn run_followers(self: &Arc<Self>, source: Arc<dyn Source>) {
        let (mut tasks, mut cleanup) = (JoinSet::new(), interval(CLEANUP_INTERVAL));
        let (steps, clock_steps) = watch::channel(());
        let mut report_steps = pin!(self.report_clock_steps(steps));
        loop {
            tokio::select! {
                () = &mut report_steps => {}
                () = self.has_starts.notified() => {
                    for (key, feed, token) in take(&mut *lock(&self.starts)) {
                        let (mesh, source, clock_steps) = (self.clone(), source.clone(), clock_steps.clone());
                        let job = self.supervisor.job(Code::MeshDataOutdated);
                        tasks.spawn_boxed(Follower { mesh, source, key, feed, token, job, clock_steps }.run());
                    }
                }
                Some(ended) = tasks.join_next() => {
                    // A feed without its task would confirm outdated intentions.
                    assert!(!ended.is_err_and(|error| error.is_panic()), "the task of a feed has panicked");
                }
                _ = cleanup.tick() => {
                    let unused = lock(&self.table).remove_unused(Instant::now());
                    self.end_removed(unused);
                }
            }
        }
    }

    /// Reports jumps of the wall clock, because the timers of renewals do not notice them. It never returns.
    async fn report_clock_steps(&self, steps: watch::Sender<()>) {
        let start = Instant::now();
        let offset_secs = || (self.settings.clock)().saturating_sub_unsigned(start.elapsed().as_secs());
        let mut known_secs = offset_secs();
        loop {
            next_round(CLOCK_INTERVAL).await;
            let current_secs = offset_secs();
            if current_secs.abs_diff(known_secs) >= CLOCK_STEP_SECS {
                known_secs = current_secs;
                steps.send_replace(());
            }
        }
    }

    /// Ends the feeds that the table has removed.
    fn end_removed(&self, removed: Vec<(FeedKey, SharedFeed)>) {
        let error =
            || MeshError::Unavailable("the agent has removed this data to make space for other data".into());
        for (key, feed) in removed {
            feed.send_modify(|feed| feed.end(error()));
            self.save_later(key);
        }
    }
}

impl Follower {
    async fn run(self) {
        let Follower { source, key: FeedKey { subject, .. }, token, .. } = &self;
        let too_late = || MeshError::Unavailable("no server has responded in time".into());
        let mut former = FormerData::new(&self.mesh, &**source, subject, &self.feed);
        let (mut changes, mut clock_steps) = (self.feed.subscribe(), self.clock_steps.clone());
        clock_steps.mark_unchanged();
        loop {
            let interrupted = async { drop(changes.wait_for(Feed::is_interrupted).await) };
            match self.apply(Feed::next) {
                Step::End => return,
                Step::Pause(pause) => tokio::select! {
                    () = sleep(pause) => {}
                    () = interrupted => {}
                },
                Step::Fetch => {
                    let result = timeout(FETCH_LIMIT, source.fetch(subject, token, None)).await;
                    self.fetched(former.protect(result.unwrap_or_else(|_| Err(too_late()))).await);
                }
                Step::Follow { known, limit } => tokio::select! {
                    result = timeout(limit, source.fetch(subject, token, Some(known))) => match result {
                        Ok(result) => self.fetched(former.protect(result).await),
                        Err(_) => self.apply(|feed, _| feed.timed_out()),
                    },
                    Ok(()) = clock_steps.changed(), if subject.kind == Kind::Leaf => {
                        self.apply(|feed, _| feed.clock_stepped());
                    }
                    () = interrupted => {}
                },
                Step::Sign(trust_domain) => {
                    let result = timeout(FETCH_LIMIT, source.sign(subject, token, trust_domain)).await;
                    let result = result.unwrap_or_else(|_| Err(too_late()));
                    if let Err(error) = &result {
                        self.mesh.sign_failures.add(1);
                        tracing::warn!(service = &*subject.name, %error, "failed to get a certificate for a service");
                        self.record_refusal(error);
                    }
                    self.apply(|feed, now| feed.signed(result, now));
                }
            }
        }
    }

    fn fetched(&self, result: Result<Update, MeshError>) {
        let result = result.and_then(|mut update| {
            if update.is_missing {
                let Subject { name, node, .. } = &self.key.subject;
                return Err(MeshError::Missing(format!(
                    "the catalog has no proxy {name:?} on the node {node:?}, or the token may not read it"
                )));
            }
            if let Some(bytes) = update.value.as_ref().map(chain_bytes) {
                let kind_max = self.mesh.settings.kind_max;
                let replaced = lock(&self.mesh.table).admit(&self.key, bytes, kind_max, Instant::now())?;
                self.mesh.end_removed(replaced);
            }
            update.value.iter_mut().for_each(|value| self.mesh.apply_default_policy(value));
            Ok(update)
        });
        if let Err(error) = &result {
            let (kind, name) = (self.key.subject.kind.as_str(), &*self.key.subject.name);
            tracing::debug!(kind, name, %error, "failed to read data of the mesh from a server");
            self.record_refusal(error);
        }
        // Endpoints stay for days after their last use, and their datacenter may be gone.
        let Subject { kind, name, .. } = &self.key.subject;
        let is_in_use =
            matches!(kind, Kind::Roots | Kind::Intentions) && self.feed.borrow().content().is_some();
        let error = result.as_ref().err().filter(|_| is_in_use);
        let cause = error.map(|error| Cause { service: name.to_string(), ..Cause::new(error) });
        self.job.set(cause.into_iter().map(|cause| (String::new(), cause)).collect());
        self.apply(|feed, now| feed.fetched(result, now));
    }

    /// Remembers a leaf that will not be renewed, because its token is rejected now. It warns only once it is known
    /// that the token is still used: schedulers delete the token of each proxy that they stop.
    fn record_refusal(&self, error: &MeshError) {
        let (MeshError::Forbidden(_, reason), Some(token)) = (error, self.key.token) else { return };
        // The task has one receiver itself.
        let (has_readers, unix_secs) = (self.feed.receiver_count() > 1, (self.mesh.settings.clock)());
        let feed = self.feed.borrow();
        let (end_secs, due_secs) =
            (feed.content().map(|it| it.leaf.as_ref().map(|it| it.not_after_secs)), feed.due_secs(unix_secs));
        drop(feed);
        let mut refusals = lock(&self.mesh.refusals);
        match end_secs {
            Some(None) => return,
            Some(Some(end_secs)) => {
                let refusal = Refusal { token, end_secs, due_secs, is_used: false };
                refusals.add(&self.key.subject.name, refusal, unix_secs);
                if !has_readers {
                    return;
                }
            }
            // The feed is new, so a client has just sent this token.
            None => {}
        }
        for service in refusals.mark_used(token) {
            tracing::warn!(
                service = &**service,
                reason,
                "a certificate is not renewed, because its token is rejected"
            );
        }
    }

    /// Passes an event to the feed, and carries out what follows for the table and the files.
    fn apply<T>(&self, event: impl FnOnce(&mut Feed, Now) -> T) -> T {
        // The table stays locked, so that no request finds a feed that has ended.
        let (mut table, mut outcome) = (lock(&self.mesh.table), None);
        self.feed.send_if_modified(|feed| {
            let (version, was_ended, progress) = (feed.version(), feed.is_ended(), feed.progress());
            let result = event(feed, self.mesh.now());
            outcome = Some((result, feed.version() != version, feed.is_ended() && !was_ended));
            // Thousands of streams may read one feed, so only a change that they can see wakes them.
            feed.version() != version || feed.progress() != progress
        });
        let (result, is_changed, has_ended) = outcome.expect("`send_if_modified` calls its argument");
        if has_ended && table.get(&self.key).is_some_and(|feed| Arc::ptr_eq(feed, &self.feed)) {
            table.remove(&self.key);
        }
        drop(table);
        if is_changed {
            self.mesh.save_later(self.key.clone());
        }
        result
    }
}
