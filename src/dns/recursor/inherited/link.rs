//! Connects the inherited name servers to the sockets and the limits of this agent.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::{Link, NameServer, Outcome};
use crate::{
    recursor::{
        Failure, Question, SOCKETS_MAX, Shared, State,
        health::FAILURES_MAX,
        response::Response,
        transport::{self, QueryError},
    },
    settings::{Protocol, Recursion, Recursor},
};

struct Sockets {
    shared: Weak<Shared>,
    recursor: Recursor,
}

/// Time limit for the response of an inherited name server. The C library waits 5 s for this agent.
const RESPONSE_WAIT: Duration = Duration::from_secs(4);
/// Time after which a query to inherited name servers fails, if half as many queries wait as are allowed.
const CROWDED_WAIT: Duration = Duration::from_millis(500);

impl Shared {
    /// Returns the name server for a recursor from `resolv.conf`.
    pub(in crate::recursor) fn inherited(
        self: &Arc<Self>,
        state: &mut State,
        recursor: &Recursor,
    ) -> Option<Arc<NameServer>> {
        let Protocol::Inherited { .. } = recursor.protocol else { return None };
        let create = || NameServer::new(Sockets { shared: Arc::downgrade(self), recursor: recursor.clone() });
        Some(state.inherited.entry(recursor.clone()).or_insert_with(create).clone())
    }

    /// Asks the inherited name servers. A whole host is one client, so the lookups for a dead domain must not use up its
    /// limit.
    pub(in crate::recursor) async fn ask_inherited(
        &self,
        servers: &[Arc<NameServer>],
        question: &Arc<Question>,
        settings: &Recursion,
    ) -> Result<Response, Failure> {
        let deadline = Instant::now() + settings.total_timeout();
        let has_space = || {
            Arc::strong_count(&self.waiting) <= settings.in_flight_max.per_client / 2
                && self.sockets.available_permits() >= SOCKETS_MAX / 2
        };
        let gives_up = async {
            sleep(CROWDED_WAIT).await;
            while has_space() && Instant::now() < deadline {
                sleep(CROWDED_WAIT / 5).await;
            }
        };
        tokio::select! {
            biased;
            outcome = super::ask(servers, question) => outcome.map_err(|error| match error {
                QueryError::NoResponse => Failure::NoResponse,
                QueryError::Unusable(reported) => Failure::Refused(reported),
            }),
            () = gives_up => Err(Failure::NoResponse),
        }
    }
}

impl Link for Sockets {
    fn send<'a>(&'a self, question: &'a Question, has_edns: bool) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let shared = self.shared.upgrade().ok_or(QueryError::NoResponse)?;
            // Without a socket, the query waits. A failure would pass it on to a server that may not know the name.
            let _permit = shared.sockets.acquire().await;
            let marker = has_edns.then_some(&shared.marker);
            transport::ask(&shared.connections, &self.recursor, question, marker, RESPONSE_WAIT).await
        })
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        if let Some(shared) = self.shared.upgrade() {
            shared.tasks.spawn_on(shared.stop.clone().run_until_cancelled_owned(task), &shared.runtime);
        }
    }

    fn report(&self, is_alive: bool) {
        let Some(shared) = self.shared.upgrade() else { return };
        match is_alive {
            true => shared.record_response(&self.recursor),
            false => (0..FAILURES_MAX).for_each(|_| shared.record_failure(&self.recursor)),
        }
    }
}
