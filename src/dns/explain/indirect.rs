//! Finds out whether a response has records of other names in the catalog that the reader of its explanation may not read.
//!
//! A CNAME leads to such a name, and so does a host name that an instance or a node has as its address.

use std::net::IpAddr;

use ahash::AHashSet;

use super::query::ExplainedQuery;
use crate::{
    explain::trace::{Finding, Trace},
    protocol::{
        message::kind,
        raw_record::{name_at, records},
    },
    respond::{CatalogZones, Forwarding, Name, Outcome, Responder, View, WaitsFor, chase::zone_file_answer},
};
use lictor_catalog::View as Reader;

/// Maximum number of names in the catalog that are examined. Further ones count as unreadable.
const NAMES_MAX: usize = 64;

/// Returns whether the response may have such records. `findings` belong to the queried name itself.
pub fn leads_to_unreadable(
    view: &View,
    forwarding: Forwarding,
    reader: &Reader,
    client: IpAddr,
    response: &[u8],
    findings: &[Finding],
) -> bool {
    if reader.authorization().is_none_or(|rights| rights.may_read_services()) {
        return false;
    }
    let aliases = records(response).into_iter().filter(|(.., record)| record.kind == kind::CNAME);
    let mut open: Vec<Vec<u8>> =
        aliases.filter_map(|(.., record)| name_at(response, record.data.start)).collect();
    open.extend(findings.iter().flat_map(|finding| finding.hosts.iter().cloned()));
    let (zones, mut seen, mut examined) = (CatalogZones::new(view.settings), AHashSet::new(), 0);
    while let Some(labels) = open.pop() {
        if !seen.insert(labels.to_ascii_lowercase()) {
            continue;
        }
        let wire = [&labels[..], &[0]].concat();
        let name = Name::new(&wire);
        if zones.split(&name).is_none() {
            let targets =
                zone_file_answer(view.zones, &name, kind::A).into_iter().flat_map(|it| it.unresolved);
            open.extend(targets.map(|target| target.name));
            continue;
        }
        examined += 1;
        let query = ExplainedQuery::for_labels(&labels, kind::A, client);
        let trace = Trace::new(Some(reader.clone()), &[]);
        let mut responder = Responder::new(0).with_forwarding(forwarding).with_trace(trace);
        let is_known = match responder.respond(view, &query.client, &query.packet, &mut Vec::new()) {
            Outcome::Deferred(deferred) => {
                matches!(deferred.waits_for, WaitsFor::Hosts { .. } | WaitsFor::Fallback { .. })
            }
            _ => true,
        };
        let findings = responder.take_trace().map_or(vec![], |trace| trace.findings);
        let is_readable = findings.iter().all(|finding| finding.has_reasons && !finding.may_have_unreadable);
        if !is_known || !is_readable || examined > NAMES_MAX {
            return true;
        }
        open.extend(findings.into_iter().flat_map(|finding| finding.hosts));
    }
    false
}
