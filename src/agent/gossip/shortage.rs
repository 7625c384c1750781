//! Announces by gossip that this agent has no free file descriptors. It may be unable to report that to a server.

use std::{sync::Arc, time::Duration};

use lictor_cluster::{Cluster, problems::SHORTAGE_TAG};
use lictor_gossip::Pool;
use lictor_io::driver::Driver;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which the tag stays after the last error, so that it does not flap while descriptors are scarce.
const KEPT_FOR: Duration = Duration::from_secs(30);

/// Sets and removes the tag. Never returns.
pub async fn announce(cluster: Arc<Cluster>, pool: Pool) {
    let mut is_announced = false;
    let driver =
        Driver::new(cluster.supervisor(), "announcing a lack of file descriptors").every(CHECK_INTERVAL);
    let round = async move || {
        let is_short = cluster.shortage().without_descriptors().is_some_and(|time| time.elapsed() < KEPT_FOR);
        if is_short != is_announced
            && pool.set_tag(SHORTAGE_TAG.into(), is_short.then(|| "1".into())).await == Ok(Ok(()))
        {
            is_announced = is_short;
        }
    };
    driver.run(round).await
}
