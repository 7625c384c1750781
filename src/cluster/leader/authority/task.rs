//! Creates and maintains the certificate authority while this server leads. It writes only when something changes.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::{oneshot, watch},
    time::{sleep, timeout},
};

use super::{
    change::Authority,
    primary::{IntermediateBody, Primary},
};
use crate::{
    datacenters::known::Datacenters,
    leader::{from_primary::CopyState, term::Term},
    pki::{IntermediateRequest, create_key},
    problems::Code,
    tokens::resolver::TokenResolver,
};
use lictor_catalog::{
    Answer, CaRoots, CaSettings, KeyKind, Secret, Subscribe, Table, Text, Topic, Watcher, changes_of,
};
use lictor_io::{
    clock,
    driver::Run,
    mutex::lock,
    pace::{PATIENT_RETRIES, QUICK},
    task::spawn_blocking,
};
use lictor_raft::Raft;

/// The duty of the leader for the authority. Clones share the last error.
#[derive(Clone)]
pub(crate) struct AuthorityTask {
    datacenter: Text,
    datacenters: Arc<Datacenters>,
    tokens: Arc<TokenResolver>,
    /// The settings with which a new authority starts.
    first_settings: CaSettings,
    error: Arc<Mutex<Option<AuthorityError>>>,
}

/// Why the last attempt to maintain the authority has failed.
#[derive(Clone)]
pub(crate) struct AuthorityError {
    pub text: String,
    /// Whether the primary datacenter should have renewed its root, which is a problem at once. Always `false` in a secondary
    /// datacenter, where a failed renewal becomes a problem only after the grace period of its job.
    pub is_overdue: bool,
}

/// Version of commands that all servers must understand.
const VERSION: u32 = 5;
/// Interval at which the clock is read. Nothing is sent or written then, unless something is due.
const CLOCK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a datacenter that joins a mesh waits for its intentions. It then reports an error, and tries again.
const COPY_WAIT: Duration = Duration::from_secs(2);

/// Returns the current time in seconds since 1970.
pub(crate) fn unix_secs() -> i64 {
    clock::utc().timestamp()
}

impl AuthorityTask {
    pub fn new(
        datacenter: Text,
        first_settings: CaSettings,
        datacenters: Arc<Datacenters>,
        tokens: Arc<TokenResolver>,
    ) -> AuthorityTask {
        AuthorityTask { datacenter, datacenters, tokens, first_settings, error: Arc::default() }
    }

    /// Returns the name of the primary datacenter, unless this is the primary one.
    pub fn primary(&self) -> Option<Text> {
        Some(self.tokens.primary_datacenter()).filter(|name| *name != self.datacenter)
    }

    /// Returns why the authority could not be created or renewed at the last attempt of this server.
    pub fn error(&self) -> Option<AuthorityError> {
        lock(&self.error).clone()
    }

    /// Runs until it is dropped. Drops `started` once it has created the authority, or cannot do that by itself.
    /// `copy` is `None` in the primary datacenter.
    pub async fn run(
        self,
        raft: Raft,
        term: Term,
        started: oneshot::Sender<()>,
        copy: Option<watch::Receiver<CopyState>>,
    ) {
        let mut started = copy.is_none().then_some(started);
        *lock(&self.error) = None;
        if raft.command_version() < VERSION {
            drop(started.take());
            raft.wait_for_command_version(VERSION).await;
        }
        if let Some(copy) = copy {
            let primary = Primary {
                name: self.tokens.primary_datacenter(),
                datacenters: self.datacenters.clone(),
                tokens: self.tokens.agent_tokens().clone(),
            };
            return self.follow(&term, &primary, copy).await;
        }
        let mut failures = 0;
        let create = term.job(Code::MeshCaNotCreated);
        let driver = term.driver("maintaining the authority of the mesh").on(changes_of(&term, topics()));
        let maintain = async move || {
            let result = self.maintain(&term).await;
            drop(started.take());
            let is_overdue = term.catalog().ca_state().is_some();
            create.report(if is_overdue { &Ok(()) } else { &result });
            Run::Again(self.report(result, is_overdue, &mut failures).unwrap_or(CLOCK_INTERVAL))
        };
        driver.run(maintain).await
    }

    /// Creates or renews the root of the primary datacenter.
    async fn maintain(&self, term: &Term) -> Result<(), String> {
        let (stored, now) = (Authority::of(&term.catalog(), &self.datacenter), unix_secs());
        let (mut next, first_settings) = (stored.clone(), self.first_settings.clone());
        let rotation = term.catalog().rotation();
        let believed = believed_time(term, &stored, now);
        let change = move || {
            next.obey(&rotation, now)?;
            let start = next.roots.active().map_or(now, |root| root.not_before);
            match (next.has_root_key(), next.exists()) {
                // At its start, a root is neither early nor near its end.
                (true, _) => next.maintain(believed.unwrap_or(start))?,
                // This datacenter was a secondary one.
                (false, true) => next.configure(next.state.settings.clone(), now)?,
                (false, false) => next.configure(first_settings, now)?,
            }
            Ok::<_, String>(next)
        };
        let next = spawn_blocking(change).await.map_err(|error| error.to_string())??;
        let is_near_end = believed.is_some_and(|now| next.is_root_near_end(now));
        write(term, &stored, next).await?;
        match is_near_end {
            true => {
                Err("the configured root is near its end; set a new one with `lictor connect ca set-config`"
                    .into())
            }
            false => Ok(()),
        }
    }

    /// Follows the roots of the primary datacenter.
    async fn follow(&self, term: &Term, primary: &Primary, mut copy: watch::Receiver<CopyState>) {
        let (mut index, mut failures, mut unsigned) = (0, 0, None);
        let (mut tokens, mut datacenters) = (primary.tokens.subscribe(), primary.datacenters.changes());
        let start = term.job(Code::MeshNotJoined);
        let follow = term.job(Code::MeshRootsNotCopied);
        let renew = term.job(Code::MeshCaNotRenewed);
        let mut watcher = Watcher::new(term, topics());
        loop {
            let roots = tokio::select! {
                roots = primary.roots(index) => Some(roots),
                _ = watcher.changed() => None,
            };
            let stored = Authority::of(&term.catalog(), &self.datacenter);
            let is_overdue =
                stored.exists() && (matches!(roots, Some(Ok(_))) || stored.is_half_over(unix_secs()));
            let result = match roots {
                // The services of that mesh could connect to all services here, whatever their intentions say.
                Some(Ok((roots, _))) if !stored.has_joined(&roots) && !is_copied(&mut copy).await => {
                    Err("its intentions have not been copied yet".into())
                }
                Some(Ok((roots, current))) => {
                    self.update(term, primary, &roots, &mut unsigned).await.map(|()| current)
                }
                Some(Err(error)) => Err(error),
                None => {
                    index = 0;
                    continue;
                }
            };
            index = *result.as_ref().unwrap_or(&0);
            let end = stored.signer_end().filter(|_| is_overdue);
            let deadline = end.map(|end| format!("; its intermediate ends at {end}")).unwrap_or_default();
            let result = result
                .map(drop)
                .map_err(|error| format!("primary datacenter {}: {error}{deadline}", primary.name));
            let is_following = stored.exists() && !is_overdue;
            for (job, applies) in [(&start, !stored.exists()), (&follow, is_following), (&renew, is_overdue)]
            {
                job.report(if applies { &result } else { &Ok(()) });
            }
            if let Some(pause) = self.report(result, false, &mut failures) {
                // The duties of the leader own the senders, so these cannot fail.
                tokio::select! {
                    () = sleep(pause) => {}
                    _ = tokens.changed() => {}
                    _ = datacenters.changed() => {}
                    _ = copy.changed() => {}
                }
            }
            sleep(QUICK).await;
        }
    }

    /// Stores the roots of the primary datacenter, and then requests an intermediate if one is needed. So a new root is
    /// trusted before it is used, and also if the request fails. `unsigned` keeps the key of a failed request, because
    /// generating one can take seconds.
    async fn update(
        &self,
        term: &Term,
        primary: &Primary,
        roots: &CaRoots,
        unsigned: &mut Option<(KeyKind, String)>,
    ) -> Result<(), String> {
        let stored = Authority::of(&term.catalog(), &self.datacenter);
        let mut next = stored.clone();
        if !next.has_root_key() {
            next.obey(&term.catalog().rotation(), unix_secs())?;
        }
        next.follow(roots, unix_secs());
        write(term, &stored, next).await?;

        let stored = Authority::of(&term.catalog(), &self.datacenter);
        if !stored.needs_intermediate(roots, unix_secs()) {
            return Ok(());
        }
        let mut next = stored.clone();
        if !next.exists() {
            next.configure_secondary(self.first_settings.clone(), unix_secs());
        }
        let kind = next.state.settings.key_kind;
        let key = match unsigned.take().filter(|(former, _)| *former == kind) {
            Some((_, key)) => key,
            None => spawn_blocking(move || create_key(kind)).await.map_err(|error| error.to_string())??,
        };
        let body = IntermediateBody {
            datacenter: self.datacenter.clone(),
            request: IntermediateRequest::create(&key)?,
            leaf_secs: next.state.settings.leaf_secs(),
        };
        let signed = primary.sign(&body).await.inspect_err(|_| *unsigned = Some((kind, key.clone())))?;
        next.adopt(&signed.roots, &signed.certificate, Secret(key.into()), unix_secs())?;
        write(term, &stored, next).await
    }

    /// Stores the result of an attempt, and logs a new error. Returns the pause before the next attempt after an error.
    fn report(&self, result: Result<(), String>, is_overdue: bool, failures: &mut u32) -> Option<Duration> {
        let mut last = lock(&self.error);
        let Err(error) = result else {
            (*last, *failures) = (None, 0);
            return None;
        };
        // The first join of another datacenter reports its own failures.
        let is_joining = self.primary().is_some() && self.datacenters.is_joining();
        if last.as_ref().is_none_or(|last| last.text != error) && !is_joining {
            tracing::warn!(
                error,
                "failed to maintain the certificate authority of the service mesh, will retry"
            );
        }
        (*last, *failures) = (Some(AuthorityError { text: error, is_overdue }), failures.saturating_add(1));
        Some(PATIENT_RETRIES.pause(*failures - 1))
    }
}

/// Returns `now` if a root may be replaced because of it. A single server whose clock is long before its root has rather
/// lost its date.
fn believed_time(term: &Term, stored: &Authority, now: i64) -> Option<i64> {
    const DAY_SECS: i64 = 24 * 60 * 60;
    let is_before_root = stored.roots.active().is_some_and(|root| root.not_before > now + DAY_SECS);
    (term.confirms(now) && !(is_before_root && term.other_voters().is_empty())).then_some(now)
}

/// Returns what can make a change of the authority necessary.
fn topics() -> Vec<Topic> {
    vec![Table::CaState.topic(), Table::AgentsAuthority.topic(), Topic::Everything]
}

/// Waits a moment until the intentions of the primary datacenter are here, and returns whether they are.
async fn is_copied(copy: &mut watch::Receiver<CopyState>) -> bool {
    let copied = async { copy.wait_for(|state| *state == CopyState::Current).await.is_ok() };
    timeout(COPY_WAIT, copied).await == Ok(true)
}

/// Writes the next version if it differs. If another one was written first, that write wakes the task again.
async fn write(term: &Term, stored: &Authority, next: Authority) -> Result<(), String> {
    if next == *stored {
        return Ok(());
    }
    let (root, is_new_key) = (next.roots.active_root_id.clone(), next.state.key != stored.state.key);
    let applied = term.propose(next.command()).await.map_err(|error| error.to_string())?;
    if applied.map_err(|refusal| refusal.to_string())?.answer == Answer::Done && is_new_key {
        tracing::info!(%root, "the certificate authority of the service mesh signs with a new key");
    }
    Ok(())
}
