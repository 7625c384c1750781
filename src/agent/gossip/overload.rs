//! Measures whether this server is overloaded, and announces that in gossip.

use std::sync::Arc;

use tokio::time::Instant;

use lictor_cluster::{
    Cluster,
    problems::overload::{INTERVAL, Overload, Sample, TAG},
};
use lictor_gossip::Pool;
use lictor_io::driver::{Driver, Run};
use lictor_rpc::Counters;

/// Sets and removes the tag. Never returns.
pub async fn announce(cluster: Arc<Cluster>, pool: Pool, counters: Arc<Counters>) {
    let driver = Driver::new(cluster.supervisor(), "measuring the load");
    let mut overload = Overload::default();
    let mut announced = None;
    let mut counted = (0, 0);
    let mut due = Instant::now();
    let measure = async move || {
        let totals = (counters.handshakes.get(), counters.postponed.get());
        let backlog = cluster.raft().and_then(|raft| raft.last_backlog());
        let tag = overload.add(Sample {
            // One entry can take longer than the interval.
            has_backlog: backlog.is_some_and(|backlog| backlog.at.elapsed() < 2 * INTERVAL),
            handshakes: totals.0 - counted.0,
            postponed: totals.1 - counted.1,
            delay: due.elapsed(),
        });
        if tag != announced && pool.set_tag(TAG.into(), tag.clone()).await == Ok(Ok(())) {
            match &tag {
                Some(causes) => {
                    tracing::warn!(causes = &**causes, "this server is overloaded; see `lictor status`")
                }
                None => tracing::info!("this server is no longer overloaded"),
            }
            announced = tag;
        }
        counted = totals;
        due = Instant::now() + INTERVAL;
        Run::Again(INTERVAL)
    };
    driver.run(measure).await
}
