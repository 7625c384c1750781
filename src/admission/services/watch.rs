//! Reports the certificates and the trust store of `lictor cert` that are not kept current.

use std::{sync::Arc, time::Duration};

use super::records::Records;
use crate::{context::Context, host::HostCredentials};
use lictor_cluster::problems::Code;
use lictor_io::{
    clock::{self, next_round},
    pace::SLOW,
    task::spawn_blocking,
};

/// Interval while a failure lasts, so that its end shows before it becomes a problem.
const FAILING_INTERVAL: Duration = Duration::from_secs(2);
/// Interval on a host that does not use `lictor cert`.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// Returns only if this agent has no configuration directory.
pub async fn report_failures(context: Arc<Context>, credentials: Arc<HostCredentials>) {
    let Some(directory) = context.tls.current().settings().service_certificates.clone() else { return };
    let renewals = context.cluster.supervisor().job(Code::IssuedCertificateNotRenewed);
    let updates = context.cluster.supervisor().job(Code::TrustStoreOutdated);
    loop {
        let path = directory.clone();
        let records = spawn_blocking(move || Records::read(&path)).await.unwrap_or_default();
        let rotation =
            credentials.stored().fetched().map(|secrets| secrets.rotation.clone()).unwrap_or_default();
        let failures = records.failures(&rotation, clock::utc().timestamp());
        let trust_failure = records.trust_failure(&rotation);
        let interval = match failures.is_empty() && trust_failure.is_none() {
            true if records.is_empty() => IDLE_INTERVAL,
            true => SLOW,
            false => FAILING_INTERVAL,
        };
        renewals.set(failures);
        updates.report(&trust_failure.map_or(Ok(()), Err));
        next_round(interval).await;
    }
}
