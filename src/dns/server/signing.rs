//! Signs the responses of deferred queries. If the budget for new signatures is spent, queries over TCP wait in a queue.

use std::{sync::Arc, time::Duration};

use tokio::{sync::Mutex, time};

use crate::{
    outage::CatalogState,
    protocol::{Ede, Query, response_writer::put_servfail},
    respond::{
        CatalogZones, Client, Name, Published, ResponseLimits, Rights, Transport, parents::is_parent,
        signed::signed_depth,
    },
    settings::Settings,
    sign::{self, Outcome},
    stats::QueryStats,
};
use lictor_io::net::{ClientLimiter, ClientLimits};

/// The queries that wait for a signature.
#[derive(Default)]
pub struct SigningQueue {
    pub limiter: Arc<ClientLimiter>,
    /// Held by the first query of the queue, so that only one waits for the budget.
    turn: Mutex<()>,
}

/// Maximum number of queries that wait for a signature. Further ones get SERVFAIL.
pub const WAITING_MAX: ClientLimits = ClientLimits { all: 4096, per_client: 1024 };
pub const TOO_MANY_SIGNATURES: Ede = Ede { code: 0, text: "too many queries are waiting for signatures" };
/// Maximum time in the queue. Then the response is SERVFAIL.
const WAIT_MAX: Duration = Duration::from_secs(2);

impl SigningQueue {
    /// Signs a response if its query has DO and is for the signed zone.
    pub async fn sign(
        &self,
        client: &Client,
        query: &Query<'_>,
        settings: &Settings,
        published: &Published,
        stats: &QueryStats,
        response: &mut Vec<u8>,
    ) {
        let Some(keys) = settings.dnssec.as_deref().filter(|_| query.edns.is_some_and(|it| it.dnssec_ok))
        else {
            return;
        };
        let (name, limits) = (&Name::new(query.name), &ResponseLimits::new(settings, client, query));
        let zones = CatalogZones::new(settings);
        let Some(depth) = signed_depth(&zones, settings, query, name, limits) else { return };
        // With access control, a replica lacks the prepared queries that its token may not read.
        let has_all_queries = published.rights == Rights::Unlimited;
        // A catalog that is too old to answer may lack names that the server has.
        let catalog =
            published.catalog.load_full().filter(|_| published.freshness.get() != CatalogState::Forwarded);
        let is_parent = is_parent((settings, &zones), catalog.as_deref(), has_all_queries, name, response);
        drop(catalog);
        let request = |has_waited| {
            let (apex, now) = (name.from(depth), sign::now());
            sign::Request {
                keys,
                settings,
                query,
                name,
                apex,
                limits,
                now,
                rotation: 0,
                is_parent,
                has_waited,
            }
        };
        let attempt = |has_waited, response: &mut Vec<u8>| {
            let outcome = sign::with_signer(|signer| signer.sign(&request(has_waited), response));
            if let Outcome::Done { created } = outcome {
                stats.count_signing(Some(created));
            }
            outcome
        };
        if client.transport == Transport::Udp {
            if let Outcome::OverBudget(_) = attempt(false, response) {
                stats.count_signing(None);
                request(false).put_truncated(response);
            }
            return;
        }
        if let Outcome::Done { .. } = attempt(false, response) {
            return;
        }
        let Ok(_permit) = self.limiter.acquire(Some(client.ip), WAITING_MAX) else {
            return put_servfail(response, query, limits, TOO_MANY_SIGNATURES);
        };
        let Ok(_turn) = time::timeout(WAIT_MAX, self.turn.lock()).await else {
            return put_servfail(response, query, limits, TOO_MANY_SIGNATURES);
        };
        if let Outcome::OverBudget(wait) = attempt(false, response) {
            time::sleep(wait).await;
            attempt(true, response);
        }
    }
}
