//! Decides whose tags a service with `enable_tag_override` has: those of its definition, or those that another client
//! has written to the catalog. The later change wins, and a definition counts as the later one until it is written.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{FailedTags, Local, LocalService, TagsWritten};
use lictor_catalog::{Key, Service};

/// Time for which the tags of a failed write are not adopted from the catalog.
const LATE_WRITE_MAX: Duration = Duration::from_secs(600);
/// Maximum number of failed writes that are remembered for a service. The oldest one is forgotten.
const FAILED_MAX: usize = 8;

impl Local {
    /// Adopts the tags that another client has given a service in the catalog. `modified` is the index at which the
    /// servers last changed `stored`. `id` is in lower case.
    pub(crate) fn adopt_tags(&mut self, id: &Key, stored: &Service, modified: u64, now: Instant) {
        let Some(own) = self.services.get_mut(id).filter(|own| own.service.enable_tag_override) else {
            return;
        };
        if own.tags_written == TagsWritten::Unknown {
            own.tags_written = if stored.enable_tag_override { TagsWritten::At(0) } else { TagsWritten::No };
        }
        // An earlier index means that the server lags, or that an older catalog was restored.
        let is_later = matches!(own.tags_written, TagsWritten::At(index) if modified >= index);
        own.failed_tags.retain(|failed| now.saturating_duration_since(failed.at) < LATE_WRITE_MAX);
        let is_own_former = stored.tags != own.defined.tags
            && own.failed_tags.iter().any(|failed| failed.tags == stored.tags);
        if is_later && !is_own_former && own.service.tags != stored.tags {
            let service = Arc::new(Service { tags: stored.tags.clone(), ..Service::clone(&own.service) });
            let own = LocalService { service, ..own.clone() };
            self.put_service(id.clone(), own);
        }
    }

    /// Returns whether a service must be written even if the catalog seems to have it, because only a confirmed write
    /// permits other clients to change its tags. `id` is in lower case.
    pub(crate) fn has_unwritten_tags(&self, id: &str) -> bool {
        let own = self.services.get(id);
        own.is_some_and(|own| own.service.enable_tag_override && own.tags_written == TagsWritten::No)
    }

    /// Records that the catalog has a service since `index`. Returns whether the service must be saved again. `id` is
    /// in lower case.
    pub(crate) fn tags_written(&mut self, id: &Key, written: &Service, index: u64) -> bool {
        let Some(own) = self.services.get_mut(id).filter(|own| own.service.enable_tag_override) else {
            return false;
        };
        // The index falls if the servers have lost data.
        let is_recorded = matches!(own.tags_written, TagsWritten::At(former) if former <= index);
        if is_recorded || own.service.tags != written.tags {
            return false;
        }
        own.tags_written = TagsWritten::At(index);
        true
    }

    /// Records that a write of a service has failed. `id` is in lower case.
    pub(crate) fn tags_failed(&mut self, id: &Key, sent: &Service, now: Instant) {
        let Some(own) = self.services.get_mut(id).filter(|own| own.service.enable_tag_override) else {
            return;
        };
        own.failed_tags.retain(|failed| failed.tags != sent.tags);
        own.failed_tags.insert(0, FailedTags { tags: sent.tags.clone(), at: now });
        own.failed_tags.truncate(FAILED_MAX);
    }
}
