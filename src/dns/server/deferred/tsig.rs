//! Answers queries that are signed with TSIG, and those for the SOA record or a transfer of the selected zone.

use std::sync::{Arc, Mutex};

use super::DeferredQueries;
use crate::{
    authority::Authority,
    respond::{DeferredQuery, Outcome, Responder, View},
    settings::Settings,
    stats::query_log,
    transfer::{
        query::{Decision, Request},
        stream::Transfer,
        tsig::unix_secs,
    },
};
use lictor_io::mutex::lock;

impl DeferredQueries {
    /// Completes a query as [`DeferredQueries::run`] does, or returns the transfer that the caller must send. That
    /// happens only with `can_stream`.
    pub(in crate::server) fn run_tsig(
        &self,
        deferred: &DeferredQuery,
        can_stream: bool,
        out: &mut Vec<u8>,
        send: Box<dyn FnOnce(Vec<u8>) + Send>,
    ) -> Option<Box<Transfer>> {
        out.clear();
        let DeferredQuery { client, packet, kind, transport, .. } = deferred;
        let (published, query) = (&self.shared.published, deferred.query()?);
        let snapshot = published.load();
        let view = snapshot.view();
        let settings = view.settings;
        let is_current = published.freshness.has_all_writes();
        let request = Request {
            packet,
            query: &query,
            client,
            settings,
            can_stream,
            is_current,
            now_secs: unix_secs(),
        };
        let count = |kind, response: &[u8]| {
            self.shared.count(kind, *transport, query.qtype, response);
            let stats = &self.shared.stats[*transport as usize];
            if query_log::is_on(stats) {
                query_log::log_response(stats, client.ip, packet, kind, response, None);
            }
        };
        let (unsigned, signer, serial) = match request.decide(&published.primary) {
            Decision::Response(response) => {
                count(*kind, &response);
                *out = response;
                return None;
            }
            Decision::Transfer(transfer) => {
                count(*kind, transfer.head());
                return Some(transfer);
            }
            Decision::Sign(unsigned, signer) => (unsigned, Some(signer), None),
            Decision::Unsigned(serial) => (packet.to_vec(), None, serial),
        };
        // The response is signed either here or by the task that completes it.
        let signer = Arc::new(Mutex::new(signer));
        let sign = move |response: &mut Vec<u8>| {
            if let Some(signer) = lock(&signer).take() {
                signer.sign(response, unix_secs());
            }
        };
        let with_serial = serial.map(|_| Settings {
            authority: Authority { serial, ..settings.authority.clone() },
            ..settings.clone()
        });
        let view = View { settings: with_serial.as_ref().unwrap_or(settings), ..view };
        let mut responder = Responder::new(fastrand::u64(..)).with_forwarding(self.shared.forwarding);
        let report = responder.respond_with_report(&view, client, &unsigned, out);
        match report.outcome {
            Outcome::NoResponse => {}
            Outcome::Answered => count(report.kind, out),
            Outcome::Deferred(mut inner) => {
                inner.transport = *transport;
                let sign = sign.clone();
                // The box keeps `run` from being compiled for ever new types of closures.
                let send: Box<dyn FnOnce(Vec<u8>) + Send> = Box::new(move |mut response| {
                    sign(&mut response);
                    send(response);
                });
                self.run(inner, out, send);
            }
        }
        if !out.is_empty() {
            sign(out);
        }
        None
    }
}
