//! Reports a token for DNS that is valid, but may read nothing. Every service then looks as if it did not exist.

use std::{sync::Arc, time::Duration};

use lictor_cluster::{Cluster, TokenScope, problems::Code};
use lictor_io::driver::Driver;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Follows the rights of the token. Never returns.
pub async fn watch(cluster: Arc<Cluster>) {
    let job = cluster.supervisor().job(Code::DnsTokenWithoutRights);
    let driver =
        Driver::new(cluster.supervisor(), "checking the rights of the token for DNS").every(CHECK_INTERVAL);
    let round = async move || {
        // A client agent would have to ask a server, so it does that only if its replica lacks something.
        if cluster.replica().is_some_and(|replica| !replica.state().borrow().is_filtered) {
            job.succeeded();
            return;
        }
        match cluster.token_resolver().authorize(&cluster.tokens().dns(), TokenScope::Catalog).await {
            Ok(Some(rights)) if rights.is_unchecked() => {}
            // Before the first bootstrap, there is no anonymous token.
            Ok(Some(rights)) if rights.may_read_no_instance() && !rights.token().accessor.is_nil() => {
                job.failed("it may read no service or no node");
            }
            // An invalid token is another problem.
            _ => job.succeeded(),
        }
    };
    driver.run(round).await
}
