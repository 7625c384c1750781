//! Acts on the objection of the servers to an invited agent.

use std::sync::Arc;

use crate::shared::Shared;
use lictor_admission::host::validity::Objection;
use lictor_cluster::problems::Code;

/// Lets a removed host leave, so that its name is free. It keeps running, because it may be the name server of its host.
/// Other objections end the agent. Never returns on an invited host.
pub async fn follow(shared: Arc<Shared>) {
    let Some(credentials) = &shared.credentials else { return };
    let job = shared.cluster.supervisor().job(Code::HostRemoved);
    match credentials.objection.wait().await.clone() {
        Objection::Removed => {
            let row = Code::HostRemoved.row();
            tracing::error!("{}; {}", row.summary, row.advice);
            job.failed("the servers have ended its token");
            job.escalate();
            shared.cluster.token_resolver().set_host_removed();
            shared.leave_datacenter().await;
        }
        objection => drop(shared.objection.send_replace(Some(objection))),
    }
    std::future::pending().await
}
