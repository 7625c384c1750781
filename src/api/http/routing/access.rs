//! Access rules that an operator configures: clients that may write, strangers, and rate limits. The router checks
//! them before it calls a handler.

use std::{net::IpAddr, sync::Mutex, time::Duration};

use hyper::{Request, StatusCode};
use tokio::time::Instant;

use crate::http::{
    counters::{Counters, Refused},
    response::HttpError,
    settings::{Mode, Rates, Settings},
};
use lictor_catalog::acl::DefaultPolicy;
use lictor_cluster::Acls;
use lictor_io::{
    mutex::lock,
    rate::{Bucket, Rate},
};
use lictor_rpc::{ErrorKind, HttpRequest};

// These texts are Consul's.
const RESTRICTED: &str = "Access is restricted";
const RETRY_ELSEWHERE: &str = "rate limit exceeded, try again later or against a different server";
const RETRY_LATER: &str =
    "rate limit exceeded for operation that can only be performed by the leader, try again later";

const SERVER_ALLOWS: &str = "Permission denied: this agent relies on access control to keep other hosts out, but its servers need no token. Set acl { enabled = true, default_policy = \"deny\" } on the servers, or start this agent with -insecure";
pub const REMOTE_BOOTSTRAP: &str = "Permission denied: bootstrap the ACLs on the agent's own host, through its loopback address, or with a client certificate";

/// Paths without a rate limit, so that the state of an agent can be read during an overload.
const EXEMPT: [&str; 3] = ["/v1/agent/", "/v1/operator/", "/v1/status/"];

/// Paths below `/v1/agent/` with a rate limit, because a request may read much of the catalog.
const EXPENSIVE: [&str; 2] = ["/v1/agent/explain", "/v1/agent/status"];

/// Length of a permitted burst: after a pause, clients may send the requests of this many seconds at once.
const BURST_SECS: f64 = 10.0;
/// Shortest time between two log lines about exceeded limits.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Returns an error if this client may only read. Clients of a Unix socket may write, because its file mode controls
/// access.
pub fn may_write(settings: &Settings, from: Option<IpAddr>) -> Result<(), HttpError> {
    let Some(from) = from else { return Ok(()) };
    let networks = &settings.writers;
    match networks.is_empty() || networks.iter().any(|network| network.contains(from)) {
        true => Ok(()),
        false => Err(HttpError::new(StatusCode::FORBIDDEN, RESTRICTED)),
    }
}

/// Marks a request whose client has shown a valid certificate.
#[derive(Clone, Copy)]
pub struct ClientCertificate;

/// Returns whether a request comes from another host that has no certificate, in a network that the operator does not trust.
pub fn is_from_stranger<B>(settings: &Settings, from: Option<IpAddr>, request: &Request<B>) -> bool {
    let is_remote = from.is_some_and(|from| !from.to_canonical().is_loopback());
    is_remote && !settings.trusts_network && request.extensions().get::<ClientCertificate>().is_none()
}

/// Returns an error if another agent has forwarded the request of a stranger, and this server would not demand a token.
pub fn check_default_policy(request: &HttpRequest, acls: Option<&Acls>) -> Result<(), HttpError> {
    let denies = acls.is_some_and(|acls| acls.settings().default_policy == DefaultPolicy::Deny);
    if denies || !request.needs_deny {
        Ok(())
    } else {
        Err(HttpError::new(StatusCode::FORBIDDEN, SERVER_ALLOWS))
    }
}

/// Limits the rate of requests for all clients together. Reads and writes have separate limits.
#[derive(Default)]
pub struct RateLimiter {
    reads: Mutex<Limit>,
    writes: Mutex<Limit>,
}

#[derive(Default)]
struct Limit {
    bucket: Bucket,
    last_logged: Option<Instant>,
}

impl RateLimiter {
    /// Takes one request from the bucket for reads or for writes.
    ///
    /// # Errors
    /// Returns Consul's errors: a read can be retried on another server, a write only later.
    pub fn take(
        &self,
        rates: &Rates,
        path: &str,
        is_read: bool,
        counters: &Counters,
        now: Instant,
    ) -> Result<(), HttpError> {
        let (limit, rate, kind) = match is_read {
            true => (&self.reads, rates.reads_per_sec, Refused::ReadRate),
            false => (&self.writes, rates.writes_per_sec, Refused::WriteRate),
        };
        let Some(rate) = rate.filter(|_| rates.mode != Mode::Disabled) else { return Ok(()) };
        let is_exempt = EXEMPT.iter().any(|start| path.starts_with(start)) && !EXPENSIVE.contains(&path);
        if is_exempt {
            return Ok(());
        }
        let mut limit = lock(limit);
        if limit
            .bucket
            .admit(Rate { per_sec: rate, burst: rate * BURST_SECS }, Duration::ZERO, now.into_std())
            .is_some()
        {
            return Ok(());
        }
        counters.refused(kind);
        if limit.is_log_due(now) {
            tracing::warn!(
                path,
                rate,
                mode = rates.mode.as_str(),
                "requests exceed the rate in `limits.request_limits`"
            );
        }
        match (rates.mode, is_read) {
            (Mode::Enforcing, true) => Err(HttpError::new(StatusCode::TOO_MANY_REQUESTS, RETRY_ELSEWHERE)),
            (Mode::Enforcing, false) => Err(HttpError::new(StatusCode::SERVICE_UNAVAILABLE, RETRY_LATER)
                .with_kind(ErrorKind::RateLimited)),
            _ => Ok(()),
        }
    }
}

impl Limit {
    fn is_log_due(&mut self, now: Instant) -> bool {
        let is_due = self
            .last_logged
            .is_none_or(|last_logged| now.saturating_duration_since(last_logged) >= LOG_INTERVAL);
        if is_due {
            self.last_logged = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rates(mode: Mode) -> Rates {
        Rates { mode, reads_per_sec: Some(2.0), writes_per_sec: Some(0.5) }
    }

    /// Sends requests at these times, in milliseconds. Returns `.` for each accepted request and `x` for each rejected
    /// one.
    fn outcomes(
        rate_limiter: &RateLimiter,
        rates: &Rates,
        counters: &Counters,
        path: &str,
        is_read: bool,
        at: &[u64],
    ) -> String {
        let start = Instant::now();
        let accepts =
            |ms: &u64| rate_limiter.take(rates, path, is_read, counters, start + Duration::from_millis(*ms));
        at.iter().map(|ms| if accepts(ms).is_ok() { '.' } else { 'x' }).collect()
    }

    #[test]
    fn burst_of_ten_seconds_is_accepted_before_the_rate_applies() {
        let (counters, path) = (Counters::default(), "/v1/kv/a");
        let reads = [[0; 21].as_slice(), &[500, 600, 1_000, 1_000, 60_000]].concat();
        let read = outcomes(&RateLimiter::default(), &rates(Mode::Enforcing), &counters, path, true, &reads);
        assert_eq!(read, "....................x.x.x.");
        assert_eq!(counters.refusals(Refused::ReadRate), 3);
        let write =
            outcomes(&RateLimiter::default(), &rates(Mode::Enforcing), &counters, path, false, &[0; 7]);
        assert_eq!(
            (write.as_str(), counters.refusals(Refused::WriteRate)),
            (".....xx", 2),
            "writes have their own limit"
        );
    }

    #[test]
    fn permissive_mode_counts_but_accepts_requests() {
        let (counters, path) = (Counters::default(), "/v1/kv/a");
        let all = ".".repeat(30);
        let permissive =
            outcomes(&RateLimiter::default(), &rates(Mode::Permissive), &counters, path, true, &[0; 30]);
        assert_eq!((&permissive, counters.refusals(Refused::ReadRate)), (&all, 10));
        for (mode, path) in [(Mode::Disabled, path), (Mode::Enforcing, "/v1/status/leader")] {
            assert_eq!(outcomes(&RateLimiter::default(), &rates(mode), &counters, path, true, &[0; 30]), all);
        }
        let endless = Rates { mode: Mode::Enforcing, ..Rates::default() };
        assert_eq!(outcomes(&RateLimiter::default(), &endless, &counters, path, true, &[0; 30]), all);
        assert_eq!(counters.refusals(Refused::ReadRate), 10);
    }

    #[test]
    fn new_rates_apply_immediately() {
        let (rate_limiter, counters) = (RateLimiter::default(), Counters::default());
        let slow = Rates { mode: Mode::Enforcing, reads_per_sec: Some(0.1), writes_per_sec: None };
        assert_eq!(outcomes(&rate_limiter, &slow, &counters, "/v1/kv/a", true, &[0, 0]), ".x");
        let fast = Rates { reads_per_sec: Some(1_000.0), ..slow };
        assert_eq!(outcomes(&rate_limiter, &fast, &counters, "/v1/kv/a", true, &[10]), ".");
    }
}
