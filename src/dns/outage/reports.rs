//! Gives instances the health that their agents report by gossip, while the catalog may lack it.
//!
//! Unlike the failure of a host, a report is no guess of this agent. So it also removes the last instance of a name.

use std::ops::Deref;

use crate::{fast, respond::AnswerContext};
use lictor_catalog::{Query, ServiceEntry};

/// A service of the catalog, with the reported health. Each selection of instances starts from this.
pub struct Reported<'s> {
    original: &'s ServiceEntry,
    copy: Option<fast::Marked>,
}

impl AnswerContext<'_> {
    /// Returns a service with the reported health. It is the original if no report applies.
    #[inline]
    pub(crate) fn reported<'s>(&self, original: &'s ServiceEntry) -> Reported<'s> {
        let hosts = self.failed_hosts.filter(|hosts| hosts.has_reports());
        Reported { original, copy: hosts.map(|hosts| fast::apply_reports(original, hosts)) }
    }

    /// Does the same as [`AnswerContext::reported`] for the service of a prepared query.
    #[inline]
    pub(crate) fn reported_for<'s>(&self, query: &Query, original: &'s ServiceEntry) -> Reported<'s> {
        match query.service.uses_reports() {
            true => self.reported(original),
            false => Reported { original, copy: None },
        }
    }
}

impl Deref for Reported<'_> {
    type Target = ServiceEntry;

    #[inline]
    fn deref(&self) -> &ServiceEntry {
        self.copy.as_ref().and_then(fast::Marked::service).unwrap_or(self.original)
    }
}
