//! Puts the failover of a name before its last resort, on an agent that sees more than half of the members.
//!
//! Such an agent first answers without the last resort. If no source has an instance, it answers again with the last resort.

use std::mem;

use crate::{
    protocol::{Rcode, ResponseWriter},
    respond::{CatalogLookup, Progress, Responder, ResponseLimits, WaitsFor},
    select::elsewhere::has_code,
};

impl Responder {
    /// Writes the response for a name of this datacenter, or returns what it has to wait for.
    #[cold]
    pub(crate) fn answer_with_failover_first(
        &mut self,
        request: &CatalogLookup,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        // An explanation follows the given response, because a server may have answered for the failover.
        if self.trace.is_some() {
            let progress = self.answer_once(request, limits, out);
            let Some(trace) = self.trace.as_mut().filter(|trace| trace.has_skipped_last_resort()) else {
                return progress;
            };
            trace.clear();
            return self.answer_without_last_resort(request, limits, out);
        }

        let mut progress = self.answer_without_last_resort(request, limits, out);
        // A client that follows a name asks for each split, and for the whole name if all of them are empty.
        if self
            .recording
            .as_ref()
            .is_some_and(|recording| recording.split.is_some() && recording.splits.is_some())
        {
            return progress;
        }
        let has_found_nothing = match &mut progress {
            Progress::Deferred(WaitsFor::Failover { failover, .. }) => {
                let last_resort = self.answer_without_waiting(request, *limits);
                if !has_code(&failover.otherwise, Rcode::NoError) && has_code(&last_resort, Rcode::NoError) {
                    failover.otherwise = last_resort;
                    failover.unreachable.clear();
                }
                false
            }
            Progress::Deferred(WaitsFor::CompleteCatalog { .. }) => true,
            Progress::Deferred(_) | Progress::NameIsMissing => false,
            Progress::Written => !has_code(out, Rcode::NoError),
        };
        if has_found_nothing { self.answer_once(request, limits, out) } else { progress }
    }

    fn answer_without_last_resort(
        &mut self,
        request: &CatalogLookup,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        self.has_last_resort = false;
        let progress = self.answer_once(request, limits, out);
        self.has_last_resort = true;
        progress
    }

    /// Returns the response for the case that no other datacenter answers. It is empty if this agent has none.
    fn answer_without_waiting(&mut self, request: &CatalogLookup, mut limits: ResponseLimits) -> Vec<u8> {
        let mut response = Vec::new();
        match &mut self.answer_once(request, &mut limits, &mut response) {
            Progress::Deferred(WaitsFor::Failover { failover, .. }) => {
                return mem::take(&mut failover.otherwise);
            }
            Progress::Deferred(WaitsFor::Hosts { answer, zone_at, .. }) => {
                answer.resolve(vec![]);
                let query = request.catalog_query.query;
                ResponseWriter {
                    query,
                    settings: request.view.settings,
                    limits: &limits,
                    zone_at: *zone_at,
                    answer,
                }
                .write(&mut response);
            }
            _ => {}
        }
        response
    }

    fn answer_once(
        &mut self,
        request: &CatalogLookup,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        out.clear();
        self.answer_from_catalog(request.view, None, request.catalog_query, request.lookup, limits, out)
    }
}
