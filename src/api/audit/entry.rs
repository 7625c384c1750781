//! A request in progress, as the audit log sees it. Dropping it adds its line, so a write is also recorded if its client
//! disconnects.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use super::{
    line::{AuditResult, Line, Object, Outcome, Source, encode, shown, timestamp},
    log::AuditLog,
    queue::Priority,
};
use lictor_catalog::{ANONYMOUS, Authorization, Secret, Text, TokenError};
use lictor_cluster::{Cluster, Resolution, TokenScope};
use lictor_io::clock;
use lictor_rpc::{Accessor, ErrorKind, RequestId};

pub struct Entry {
    pub operation: String,
    /// Other requests get a line only if they are denied, or if they return secrets.
    pub is_write: bool,
    /// Whether the response contains secrets of tokens.
    pub has_secrets: bool,
    /// Whether any token may make this request. Its line then cannot use the part of the queue that writes have.
    pub needs_no_right: bool,
    pub objects: Vec<Object>,
    pub outcome: Outcome,
    log: Arc<AuditLog>,
    cluster: Arc<Cluster>,
    id: RequestId,
    source: Source,
    token: Secret,
    accessor: Option<Accessor>,
    stated: Vec<Accessor>,
}

/// Maximum number of objects in a line of the audit log. Further ones are only counted.
const OBJECTS_MAX: usize = 128;
/// Maximum number of objects in the line for a denied request. Further ones are only counted.
const DENIED_OBJECTS_MAX: usize = 16;
/// Maximum number of accessors that an agent may state for one write. Earlier ones are left out.
const STATED_MAX: usize = 16;
/// Longest time that a request waits until a server names the accessor of its token for the audit log.
const LOOKUP_WAIT: Duration = Duration::from_secs(1);

impl Entry {
    /// Starts the entry for a read without a token. Its outcome is unknown.
    pub fn new(
        log: &Arc<AuditLog>,
        cluster: &Arc<Cluster>,
        id: RequestId,
        source: Source,
        operation: String,
    ) -> Entry {
        Entry {
            operation,
            is_write: false,
            has_secrets: false,
            needs_no_right: false,
            objects: Vec::new(),
            outcome: Outcome::new(AuditResult::Unknown),
            log: log.clone(),
            cluster: cluster.clone(),
            id,
            source,
            token: Secret::default(),
            accessor: None,
            stated: Vec::new(),
        }
    }

    pub fn id(&self) -> RequestId {
        self.id
    }

    /// Records the tokens of the clients for which the agent of this node says that it writes.
    pub fn set_stated(&mut self, node: &Text, accessors: &[Accessor]) {
        self.source.via = node.clone();
        self.stated = accessors.iter().take(STATED_MAX).copied().collect();
    }

    /// Sets the token. For a write, it is resolved at once, because the write may delete it.
    pub fn set_token(&mut self, token: Secret) {
        (self.token, self.accessor) = (token, self.cluster.acls().map(|_| Accessor::Unchecked));
        if self.is_write {
            self.resolve();
        }
    }

    /// Asks a server for the accessor of the token, if this agent does not know it and the request will get a line.
    pub async fn look_up_token(&mut self) {
        if !(self.is_write || self.has_secrets || self.is_denied() && self.log.allows_denied()) {
            return;
        }
        if let Some(Resolution::Remote(lookup)) = self.resolve()
            && let Ok(result) = timeout(LOOKUP_WAIT, lookup).await
        {
            self.accessor = Some(accessor_of(&result));
        }
    }

    /// Ends the request with this outcome.
    pub fn finish(mut self, outcome: Outcome) {
        self.outcome = outcome;
        drop(self);
    }

    /// Returns whether the request gets a line.
    pub fn is_recorded(&self) -> bool {
        self.is_write || self.has_secrets || self.is_denied()
    }

    fn is_denied(&self) -> bool {
        self.outcome.verdict == AuditResult::Denied
    }

    /// Sets the accessor if it is missing and this agent knows it now. Returns the lookup if a server must be asked.
    fn resolve(&mut self) -> Option<Resolution> {
        self.accessor.filter(|known| matches!(known, Accessor::Unknown | Accessor::Unchecked))?;
        if self.token.0.is_empty() {
            self.accessor = Some(Accessor::Id(ANONYMOUS));
            return None;
        }
        match self.cluster.token_resolver().resolve(&self.token, TokenScope::Agent)? {
            Resolution::Known(result) => {
                self.accessor = Some(accessor_of(&result));
                None
            }
            remote @ Resolution::Remote(_) => Some(remote),
        }
    }

    fn priority(&self) -> Priority {
        let has_token = self.accessor.is_none_or(|accessor| match accessor {
            Accessor::Id(id) => id != ANONYMOUS,
            other => other == Accessor::Recovery,
        });
        match self.outcome {
            Outcome { verdict: AuditResult::Denied, .. }
            | Outcome { error: Some(ErrorKind::RateLimited), .. } => Priority::Denied,
            Outcome { verdict: AuditResult::Ok, .. } if has_token && !self.needs_no_right => Priority::Write,
            _ => Priority::Attempt,
        }
    }

    fn line(&mut self) -> String {
        let objects_max = if self.is_denied() { DENIED_OBJECTS_MAX } else { OBJECTS_MAX };
        self.objects.retain(|object| !object.is_empty());
        let more_objects = self.objects.len().checked_sub(objects_max).filter(|more| *more > 0);
        self.objects.truncate(objects_max);
        let (catalog, token) = (self.cluster.read_source().catalog(), &self.token.0);
        let is_secret = |id: &str| {
            let is_session = id.parse().is_ok_and(|id| catalog.session(id).is_some());
            is_session || id == &**token || catalog.token_by_secret(id).is_some()
        };
        self.objects.iter_mut().for_each(|object| object.conceal(&is_secret));
        let Source { address, client, via } = &self.source;
        encode(&Line {
            time: timestamp(clock::utc()),
            request: self.id.to_string(),
            accessor: self.accessor,
            address: *address,
            client: *client,
            via: &shown(via, &is_secret),
            stated_accessors: self
                .stated
                .iter()
                .map(|accessor| shown(&accessor.to_string(), &is_secret))
                .collect(),
            operation: &shown(&self.operation, &is_secret),
            objects: &self.objects,
            more_objects,
            secrets: self.has_secrets,
            result: self.outcome.verdict,
            status: self.outcome.status,
            error: self.outcome.error.map(ErrorKind::as_str),
        })
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if self.is_recorded() {
            // A server may have received a new token in the meantime.
            self.resolve();
            self.log.clone().add(self.priority(), || self.line());
        }
    }
}

fn accessor_of(result: &Result<Authorization, TokenError>) -> Accessor {
    match result {
        Ok(authorization) => Accessor::of(authorization),
        Err(error) if error.is_unknown_token() => Accessor::Unknown,
        Err(_) => Accessor::Unchecked,
    }
}
