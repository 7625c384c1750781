//! Remembers the instances that `deregister_critical_service_after` has removed, so that their outage stays visible.

use std::time::{Duration, Instant};

use super::{Local, Source, Unknown};
use lictor_catalog::{Catalog, Key, Text, fold, fold_key};

/// An instance that was critical for too long.
#[derive(Clone, Debug)]
pub struct Expired {
    /// Name of its service in lower case.
    pub service: Key,
    /// When it is forgotten. `None` for an instance from a file, which is remembered until the next reload.
    pub until: Option<Instant>,
}

/// Time for which a service is down after `deregister_critical_service_after` has removed its last instance.
pub const EXPIRED_TIME: Duration = Duration::from_secs(3600);
/// Maximum number of removed instances that an agent remembers. Further ones are only in its log.
const EXPIRED_MAX: usize = 1000;
/// An instance is listed this long before its removal, so that the servers know the reason when it disappears.
const NOTICE: Duration = Duration::from_secs(20);

impl Local {
    /// Returns the IDs of the overdue instances, except those that `lictor-below-min` may still need.
    pub(crate) fn removable(&self, catalog: Option<&Catalog>, now: Instant) -> Vec<Text> {
        let policy = |id: &Text| catalog?.dns_policy(fold(&self.service(id)?.name).as_bytes());
        let overdue = self.overdue(now).into_iter();
        overdue.filter(|id| policy(id).is_none_or(|policy| !policy.allows_failing)).collect()
    }

    pub(super) fn expire_service(&mut self, id: &str, now: Instant) -> Result<(), Unknown> {
        if let Some(expired) = self.as_expired(id, now).filter(|_| self.expired.len() < EXPIRED_MAX) {
            self.expired.insert(fold(id).into(), expired);
        }
        self.deregister_service(id)
    }

    /// Returns the instances that were removed or soon will be. A working instance elsewhere replaces any that is not from a file.
    pub(crate) fn expired(&mut self, catalog: Option<&Catalog>, now: Instant) -> Vec<Expired> {
        let is_missed = |expired: &Expired| {
            let service = catalog.and_then(|catalog| catalog.service(&expired.service));
            let works =
                service.is_some_and(|entry| entry.health_counts().critical < entry.health_counts().total());
            expired.until.is_none_or(|until| now < until && !works)
        };
        self.expired.retain(|_, expired| is_missed(expired));
        let soon = self.removable(catalog, now + NOTICE);
        let soon = soon.iter().filter_map(|id| self.as_expired(id, now)).filter(is_missed);
        self.expired.values().cloned().chain(soon).take(EXPIRED_MAX).collect()
    }

    fn as_expired(&self, id: &str, now: Instant) -> Option<Expired> {
        let own = self.services.get(&*fold(id))?;
        let until = (own.source != Source::File).then(|| now + EXPIRED_TIME);
        Some(Expired { service: fold_key(&own.service.name), until })
    }
}
