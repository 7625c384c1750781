//! Forwards queries for names that the catalog does not have to a fallback, usually Consul's DNS servers.

use std::{sync::Arc, time::Duration};

use tokio::runtime::Handle;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    protocol::{Ede, Query, response_writer::put_servfail},
    recursor::{Failure, LookupResult, LoopMarker, Question, Recursors, is_from_fallback},
    respond::{ResponseLimits, WaitsFor},
    settings::{Recursion, Settings},
    stats::Counters,
    zones::Place,
};

/// Client for the servers in [`Settings::fallback`].
pub struct Fallback(Recursors);

/// Maximum time that one server has to respond. All of them together have 2.5 times as long, which is less than clients
/// wait.
const TIMEOUT_MAX: Duration = Duration::from_secs(1);
const REFUSED: Ede = Ede {
    code: 22,
    text: "the catalog does not have this name, and the fallback could not answer the query",
};
const NO_RESPONSE: Ede =
    Ede { code: 23, text: "the catalog does not have this name, and the fallback does not respond" };

impl Fallback {
    /// Creates a client. Its tasks run in `tasks`, and end when `stop` is cancelled.
    pub fn new(
        runtime: Handle,
        tasks: TaskTracker,
        counters: Arc<Counters>,
        stop: CancellationToken,
    ) -> Fallback {
        // The CNAMEs of Consul lead to names that Consul has resolved.
        let places = Box::new(|_: &[u8], _| Place::Outside);
        Fallback(Recursors::new(runtime, tasks, counters, stop, None, LoopMarker::for_fallback, places))
    }

    /// Returns the response of the first server that has one, or `otherwise` if the fallback does not have the name
    /// either. If no server responds, the response is SERVFAIL: the name may exist, and resolvers cache NXDOMAIN.
    pub async fn respond(
        &self,
        packet: &[u8],
        query: &Query<'_>,
        limits: &ResponseLimits,
        otherwise: Vec<u8>,
        settings: &Settings,
    ) -> Vec<u8> {
        // Two agents may be each other's fallback.
        if is_from_fallback(packet) {
            return otherwise;
        }
        let recursion = Recursion {
            recursors: settings.fallback.clone(),
            timeout: settings.recursion.timeout.min(TIMEOUT_MAX),
            // Responses are not cached, so that a host that has moved is not found at its former address.
            cache_bytes_max: 0,
            ..Recursion::default()
        };
        let mut response = Vec::new();
        let mut question = Question::new(query);
        // This agent signs the response with its own key.
        question.dnssec_ok &= settings.dnssec.is_none();
        let failure = match self.0.ask(question, &recursion).await {
            LookupResult::Response(found, _) if found.is_name_error() => return otherwise,
            LookupResult::Response(found, age) => {
                // The addresses are not rotated, because a prepared query may have sorted them.
                found.write(&mut response, query, limits, age, 0);
                return response;
            }
            LookupResult::Failed(failure) => failure,
        };
        let ede = if failure == Failure::NoResponse { NO_RESPONSE } else { REFUSED };
        put_servfail(&mut response, query, limits, ede);
        response
    }
}

/// Returns that a query must wait for the fallback, if there is one and the catalog lacks the name. Otherwise returns
/// the response as `Err`.
pub fn fall_back(response: Vec<u8>, name_is_missing: bool, settings: &Settings) -> Result<WaitsFor, Vec<u8>> {
    if name_is_missing && !settings.fallback.is_empty() {
        return Ok(WaitsFor::Fallback { otherwise: response });
    }
    Err(response)
}

#[cfg(test)]
mod tests {
    use std::{net::UdpSocket, pin::Pin};

    use tokio::sync::mpsc;

    use super::{super::DeferredQueries, *};
    use crate::{
        forward::{ForwardError, ForwardedQuery, ForwardedResponse, Forwarder},
        protocol::{Answer, Owner, UnresolvedHost},
        respond::{Client, DeferredQuery, Forwarding, Published, Transport},
        settings::Recursor,
        stats::{QueryKind, QueryTransport},
    };
    use lictor_io::net::ClientLimits;

    /// Server that does not have any name.
    struct EmptyServer;

    impl Forwarder for EmptyServer {
        fn ask(
            &self,
            _: ForwardedQuery,
        ) -> Pin<Box<dyn Future<Output = Result<ForwardedResponse, ForwardError>> + Send>> {
            let response = ForwardedResponse { name_is_missing: true, ..ForwardedResponse::default() };
            Box::pin(async { Ok(response) })
        }
    }

    /// Returns a runner of queries whose recursor and fallback never respond. Only one query may wait for each of them.
    fn queries(silent: &UdpSocket) -> (DeferredQueries, Published) {
        let server = Recursor::from(silent.local_addr().unwrap());
        let recursion = Recursion {
            recursors: vec![server.clone()],
            timeout: Duration::from_millis(10),
            in_flight_max: ClientLimits { all: 1, per_client: 1 },
            ..Recursion::default()
        };
        let published = Published::default();
        published.settings.store(Arc::new(Settings {
            recursion,
            fallback: vec![server],
            ..Settings::default()
        }));
        let (forwarder, stop) = (Some(Arc::new(EmptyServer) as _), CancellationToken::new());
        let runtime = Handle::current();
        let queries = DeferredQueries::new(runtime, &published, Forwarding::All, forwarder, stop, None);
        (queries, published)
    }

    /// Runs a query for the address of `a.`. Returns whether it waits.
    fn waits(queries: &DeferredQueries, waits_for: WaitsFor, done: &mpsc::UnboundedSender<Vec<u8>>) -> bool {
        let packet = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";
        let query = DeferredQuery {
            is_use: false,
            is_counted: true,
            client: Client { transport: Transport::Tcp, ip: [127, 0, 0, 1].into() },
            packet: packet[..].into(),
            waits_for,
            kind: QueryKind::Service,
            transport: QueryTransport::Tcp,
            joins_families: false,
            is_of_host: false,
        };
        let (mut out, done) = (Vec::new(), done.clone());
        queries.run(Box::new(query), &mut out, move |response| drop(done.send(response)));
        out.is_empty()
    }

    #[tokio::test]
    async fn silent_fallback_takes_no_capacity_from_recursion() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let ((queries, _), (done, _responses)) = (queries(&silent), mpsc::unbounded_channel());
        let fallback = || WaitsFor::Fallback { otherwise: Vec::new() };
        assert!(waits(&queries, fallback(), &done));
        assert!(!waits(&queries, fallback(), &done), "the number of waiting queries must be limited");
        assert!(waits(&queries, WaitsFor::Recursors, &done));
    }

    #[tokio::test]
    async fn aliases_and_hosts_in_the_catalog_take_no_capacity_from_recursion() {
        let name = b"\x03old\x07service\x06consul";
        let host = UnresolvedHost { name: name.into(), owner: Owner::Question, srv: None, ttl_secs: 0 };
        let answer = Answer { unresolved: vec![host], ..Answer::default() };
        for waits_for in [
            WaitsFor::Target { head: Vec::new(), name: [&name[..], &[0]].concat() },
            WaitsFor::Hosts { answer, zone_at: 0, answers_max: 1, for_subnet: false },
        ] {
            let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
            let (queries, _) = queries(&silent);
            let (done, _responses) = mpsc::unbounded_channel();
            assert!(waits(&queries, waits_for, &done));
            assert!(waits(&queries, WaitsFor::Recursors, &done));
        }
    }

    #[tokio::test]
    async fn forwarded_queries_have_the_limit_of_the_fallback_while_they_wait_for_it() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let ((queries, published), (done, mut responses)) = (queries(&silent), mpsc::unbounded_channel());
        for _ in 0..3 {
            let waits_for = WaitsFor::Catalog { datacenter: None, zone_at: 0, answers_max: 1 };
            assert!(waits(&queries, waits_for, &done));
        }
        for _ in 0..3 {
            assert_eq!(responses.recv().await.unwrap()[3] & 15, 2, "SERVFAIL");
        }
        assert_eq!(published.counters.shed.get(), 2);
    }
}
