//! Keeps the content of a feed after the servers have lost their data, for as long as DNS keeps the former replica.
//!
//! New servers know no token, and have another authority and no intentions. So the feed treats them as unavailable,
//! until a snapshot is restored or the time is over.

use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::{
    Kind, MeshError, Origin, Source, Subject, Update, Value, feed::FETCH_LIMIT, state::Mesh,
    table::SharedFeed,
};
use lictor_catalog::Secret;
use lictor_cluster::RETENTION_TIME;
use lictor_io::mutex::lock;

/// Decides for one feed whether a response may replace its content.
pub(super) struct FormerData<'a> {
    mesh: &'a Mesh,
    source: &'a dyn Source,
    subject: &'a Subject,
    feed: &'a SharedFeed,
    /// When the content is given up. `None` unless it is from before a loss of data.
    expiry: Option<Instant>,
}

const REASON: &str = "the servers have lost their data; restore a snapshot";

impl<'a> FormerData<'a> {
    pub fn new(mesh: &'a Mesh, source: &'a dyn Source, subject: &'a Subject, feed: &'a SharedFeed) -> Self {
        FormerData { mesh, source, subject, feed, expiry: None }
    }

    /// Returns the result of a request, or [`MeshError::Unavailable`] if the feed must keep its content.
    pub async fn protect(&mut self, result: Result<Update, MeshError>) -> Result<Update, MeshError> {
        let Some(own) = self.feed.borrow().content().map(|content| content.datacenter_id) else {
            return result;
        };
        let is_lost = match &result {
            Err(MeshError::Unavailable(_) | MeshError::RateLimited) => return result,
            // As in DNS, the instances that have registered again replace the former ones.
            Ok(Update { value: Some(Value::Endpoints(new)), .. }) if !new.is_empty() => false,
            Ok(Update { is_missing: false, origin, .. }) => {
                own.zip(*origin).is_some_and(|(own, new)| own != new.datacenter_id && !new.is_restored)
            }
            _ => self.is_refused_after_loss(own).await?,
        };
        if !is_lost {
            self.expiry = None;
            return result;
        }
        let expiry = self.expiry.get_or_insert_with(|| {
            let (kind, name) = (self.subject.kind.as_str(), &*self.subject.name);
            tracing::info!(
                kind,
                name,
                "until a snapshot is restored to the new servers, the mesh keeps its data"
            );
            Instant::now() + RETENTION_TIME
        });
        if Instant::now() < *expiry { Err(MeshError::Unavailable(REASON.into())) } else { result }
    }

    /// Returns whether a refusal comes from servers that have lost their data. `own` is the ID in the content.
    ///
    /// # Errors
    /// If this is not known, and the request must be repeated.
    async fn is_refused_after_loss(&mut self, own: Option<Uuid>) -> Result<bool, MeshError> {
        // A refusal has no origin. The roots have one, and need no token.
        let roots = self.source.fetch(&Subject::default(), &Secret::default(), None);
        let origin = match timeout(FETCH_LIMIT, roots).await {
            Ok(Ok(update)) => update.origin,
            Ok(Err(MeshError::Forbidden(..))) => None,
            Ok(Err(error)) => return Err(error),
            Err(_) => return Err(MeshError::Unavailable("no server has responded in time".into())),
        };
        match origin {
            Some(Origin { datacenter_id: new, is_restored: false }) => Ok(self.is_from_before(own, new)),
            // The refusal may be older than the restore.
            Some(_) if self.expiry.take().is_some() => Err(MeshError::Unavailable(REASON.into())),
            _ => Ok(false),
        }
    }

    /// Returns whether the content was received before this agent's datacenter had the ID `new`.
    fn is_from_before(&self, own: Option<Uuid>, new: Uuid) -> bool {
        let datacenter = &self.subject.datacenter;
        let is_local = datacenter.is_empty() || *datacenter == self.mesh.settings.datacenter;
        if let Some(own) = own.filter(|_| is_local) {
            return own != new;
        }
        // Upstreams in other datacenters and prepared queries lack the ID, but their proxy also follows the roots.
        let table = lock(&self.mesh.table);
        let mut ids = table.followed(Kind::Roots).filter_map(|(_, it)| it.borrow().content()?.datacenter_id);
        ids.any(|id| id != new)
    }
}
