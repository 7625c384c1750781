//! Reports a firewall that drops the UDP packets of gossip. Members then respond only to the pings over TCP, so nothing
//! fails at once, but news spreads slowly.

use std::time::Duration;

use lictor_cluster::problems::Code;
use lictor_gossip::Pool;
use lictor_io::{driver::Driver, supervisor::Supervisor};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of probes that are judged together.
const PROBES_MIN: u64 = 6;

/// Follows the probes of a pool. Never returns.
pub async fn watch(pool: Pool, supervisor: Supervisor) {
    let job = supervisor.job(Code::GossipUdpBlocked);
    let port = pool.local().port();
    let mut before = count(&pool);
    let driver = Driver::new(&supervisor, "counting the probes of gossip").every(CHECK_INTERVAL);
    let round = async move || {
        let after = count(&pool);
        let [probes, by_stream] = [0, 1].map(|at| after[at] - before[at]);
        if pool.members().borrow().values().filter(|member| member.status.is_present()).nth(1).is_none() {
            job.succeeded();
        } else if probes < PROBES_MIN {
            return;
        } else if by_stream + 1 >= probes {
            // The last probe may still be running.
            job.failed(format!("no member responds over UDP on port {port}"));
            job.escalate();
        } else if by_stream * 3 >= probes {
            job.failed(format!("some members do not respond over UDP on port {port}"));
        } else {
            job.succeeded();
        }
        before = after;
    };
    driver.run(round).await
}

/// Returns the number of all probes, and of those that were answered only over TCP.
fn count(pool: &Pool) -> [u64; 2] {
    [&pool.counters().probes, &pool.counters().probes_by_stream].map(|counter| counter.get())
}
