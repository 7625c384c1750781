//! Leaves out the instances on hosts that have failed according to gossip, while the catalog may lack these failures.
//!
//! If no instance would remain, none is left out, because this agent may be the one that is cut off. A former replica
//! never answers with a failed host.

use std::{ops::Deref, ptr};

use crate::{fast, respond::AnswerContext};
use lictor_catalog::{Instance, ServiceEntry};

impl AnswerContext<'_> {
    /// Returns whether an instance is on a failed host that responses should leave out.
    pub(crate) fn is_on_failed_host(&self, instance: &Instance) -> bool {
        self.failed_hosts.is_some_and(|hosts| hosts.contains(&instance.node))
    }

    /// Removes the instances on failed hosts from those that a response may contain. Returns whether any was removed.
    pub(crate) fn leave_out_failed(&self, instances: &mut Vec<impl Deref<Target = Instance>>) -> bool {
        let count = instances.len();
        let is_alive = |instance: &Instance| !self.is_on_failed_host(instance);
        if self.failed_hosts.is_some() && (self.is_former || instances.iter().any(|it| is_alive(it))) {
            instances.retain(|it| is_alive(it));
        }
        instances.len() < count
    }

    /// Returns a service in which the instances on failed hosts are critical, for [`AnswerContext::draw_living`].
    #[inline]
    pub(crate) fn mark_failed(&self, service: Option<&ServiceEntry>) -> Option<fast::Marked> {
        Some(fast::mark_failed(service?, self.failed_hosts?))
    }

    /// Calls `draw` with a service without the instances on failed hosts, and again with all if none remains.
    #[inline]
    pub(crate) fn draw_living<'s>(
        &self,
        service: &'s ServiceEntry,
        marked: Option<&'s fast::Marked>,
        mut draw: impl FnMut(&'s ServiceEntry) -> fast::Outcome<'s>,
    ) -> fast::Outcome<'s> {
        let mut source = marked.and_then(fast::Marked::service).unwrap_or(service);
        loop {
            match draw(source) {
                fast::Outcome::NoneHealthy { .. } if !ptr::eq(source, service) && !self.is_former => {
                    source = service
                }
                outcome => return outcome,
            }
        }
    }
}
