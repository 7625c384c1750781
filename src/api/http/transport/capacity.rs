//! Decides which connections the HTTP API accepts, and reports the limits that clients reach.
//!
//! Blocking queries and idle connections can use up the regular capacity. Further connections come from a reserve.
//! They serve one request that does not wait, so that heartbeats and commands still get through.

use std::{net::IpAddr, sync::Arc};

use crate::http::{counters::Counters, settings::Settings};
use lictor_io::{
    net::{ClientLimiter, ClientLimits, LimitReached, Permit},
    supervisor::Job,
};

/// The connections that a group of listeners shares.
pub struct Capacity {
    limiter: Arc<ClientLimiter>,
    /// The listeners get `Limits::connections_max` divided by this number.
    divisor: usize,
    counters: Arc<Counters>,
    problem: Job,
}

/// Allows one connection, or one further request of an HTTP/2 connection.
pub struct Grant {
    pub permit: Permit,
    /// The limit that is reached, if the permit comes from the reserve.
    pub beyond: Option<LimitReached>,
}

/// The reserve has one connection for this many regular ones.
const RESERVE_DIVISOR: usize = 16;

impl Capacity {
    pub fn new(divisor: usize, counters: Arc<Counters>, problem: Job) -> Capacity {
        Capacity { limiter: Arc::default(), divisor, counters, problem }
    }

    /// Admits a connection of a client. A Unix socket has no address.
    ///
    /// # Errors
    /// Returns the limit that is reached, unless the reserve has room.
    pub fn acquire(&self, client: Option<IpAddr>, settings: &Settings) -> Result<Grant, LimitReached> {
        let mut limits = ClientLimits {
            all: settings.limits.connections_max.div_ceil(self.divisor),
            per_client: settings.connections_max_of(client),
        };
        let reached = match self.limiter.acquire(client, limits) {
            Ok(permit) => return Ok(Grant { permit, beyond: None }),
            Err(reached) => reached,
        };
        let is_exempt = settings.is_exempt(client);
        self.report(reached, client, limits, is_exempt);

        limits.all = with_reserve(limits.all);
        if is_exempt {
            limits.per_client = with_reserve(limits.per_client);
        }
        let permit =
            self.limiter.acquire(client, limits).inspect_err(|reached| self.count_refusal(*reached))?;
        Ok(Grant { permit, beyond: Some(reached) })
    }

    pub fn count_refusal(&self, reached: LimitReached) {
        self.counters.refused(reached.into());
    }

    fn report(&self, reached: LimitReached, client: Option<IpAddr>, limits: ClientLimits, is_exempt: bool) {
        let (limit, usage) = match client.filter(|_| reached == LimitReached::Client) {
            None => ("the total limit", format!("all clients have {}", limits.all)),
            Some(ip) => (
                if is_exempt {
                    "half of the limit of open files"
                } else {
                    "limits.http_max_conns_per_client"
                },
                format!("{} has {}", ip.to_canonical(), limits.per_client),
            ),
        };
        let cause = format!("{usage} connections, which is {limit}");
        if self.problem.occurred(limit, &cause) {
            tracing::warn!("the HTTP API refuses requests: {cause}");
        }
    }
}

fn with_reserve(limit: usize) -> usize {
    limit.saturating_add(limit / RESERVE_DIVISOR)
}
