//! Follows what the services of this agent need, with their tokens, before a proxy asks for it.

use std::{sync::Arc, time::Duration};

use ahash::{AHashMap, AHashSet};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep},
};

use super::{
    state::{Mesh, Wait},
    subject::{Kind, Subject},
};
use lictor_catalog::{Secret, Service};
use lictor_cluster::AgentTokens;
use lictor_io::{backoff::Backoff, task::SpawnBoxed};
use lictor_local::Registrations;

/// Pauses after a subject could not be read.
const RETRY: Backoff =
    Backoff::doubling(Duration::from_millis(250), Duration::from_secs(30)).with_jitter(0.5, 1.5);
/// Interval at which a subject is read without a change, so that it counts as used.
const USE_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Pause after a change of the registrations, so that frequent ones cause little work.
const CHANGE_PAUSE: Duration = Duration::from_secs(1);

impl Mesh {
    /// Keeps the feeds that the proxies and native services in `registrations` need. It never returns.
    pub async fn prefetch(self: Arc<Self>, registrations: Arc<Registrations>, tokens: AgentTokens) {
        let (mut changes, mut token_changes) = (registrations.changes(), tokens.subscribe());
        let (mut tasks, mut running) = (JoinSet::new(), AHashMap::<_, AbortHandle>::new());
        loop {
            let services = registrations.mesh_services();
            let with_token = |(service, token): &(Arc<Service>, Secret)| {
                let token = token.clone();
                subjects_of(service).into_iter().map(move |subject| (subject, token.clone()))
            };
            let needed: AHashSet<_> = services.iter().flat_map(with_token).collect();
            for (_, task) in running.extract_if(|need, _| !needed.contains(need)) {
                task.abort();
            }
            for (subject, token) in needed {
                let start = || tasks.spawn_boxed(self.clone().keep(subject.clone(), token.clone()));
                running.entry((subject.clone(), token.clone())).or_insert_with(start);
            }
            while tasks.try_join_next().is_some() {}
            sleep(CHANGE_PAUSE).await;
            // The arguments own both senders, so neither wait fails.
            tokio::select! {
                _ = changes.changed() => {}
                _ = token_changes.changed() => {}
            }
        }
    }

    /// Waits for changes of a subject, as a proxy does.
    async fn keep(self: Arc<Self>, subject: Subject, token: Secret) {
        let (mut index, mut failures) = (0, 0);
        while !self.stop.is_cancelled() {
            let wait = Wait::Change { index, deadline: Instant::now() + USE_INTERVAL };
            let result = match subject.kind {
                Kind::Chain | Kind::Query => {
                    self.upstream(subject.clone(), &token, wait).await.map(|it| it.1)
                }
                _ => self.read(subject.clone(), &token, wait).await.map(|snapshot| snapshot.index),
            };
            if let Ok(new_index) = result {
                (index, failures) = (new_index, 0);
            } else {
                sleep(RETRY.random_pause(failures, fastrand::f64())).await;
                failures = failures.saturating_add(1);
            }
        }
    }
}

/// Returns what a proxy or a native service needs, except for its leaf. A key is only created on request.
fn subjects_of(service: &Service) -> Vec<Subject> {
    let Some(name) = service.mesh_name() else { return Vec::new() };
    let settings = service.proxy.as_ref().and_then(|proxy| proxy.settings().ok()).unwrap_or_default();
    let upstreams = settings.upstreams.into_iter().filter(|upstream| upstream.destination_peer.is_empty());
    let upstreams = upstreams.map(|upstream| {
        let kind = if upstream.destination_type == "prepared_query" { Kind::Query } else { Kind::Chain };
        Subject { datacenter: upstream.datacenter.into(), ..Subject::new(kind, &upstream.destination_name) }
    });
    [Subject::default(), Subject::new(Kind::Intentions, name)].into_iter().chain(upstreams).collect()
}
