//! Acts on the objection of the servers to an invited agent.

use std::sync::Arc;

use crate::shared::Shared;
use lictor_admission::standing::{Objection, wait_for_objection};
use lictor_cluster::join::JoinAddress;
use lictor_io::supervisor::{Kind, Work};

const REMOVED: Work = Work {
    kind: Kind::Other,
    failure: "this host was removed from its datacenter",
    advice: "run `sudo lictor reset`, or in a container empty its data directory; to return, it then needs a new invitation",
};

/// Lets a removed host leave, so that its name is free. It keeps running, because it may be the name server of its host.
/// Other objections end the agent. Never returns.
pub async fn follow(shared: Arc<Shared>, joins: Vec<JoinAddress>) {
    let job = shared.cluster.supervisor().job(&REMOVED);
    match wait_for_objection(shared.admission_context(), joins).await {
        Objection::Removed => {
            tracing::error!("{}; {}", REMOVED.failure, REMOVED.advice);
            job.failed("the servers have ended its token");
            job.escalate();
            shared.cluster.token_resolver().set_host_removed();
            shared.leave_datacenter().await;
        }
        objection => drop(shared.objection.send_replace(Some(objection))),
    }
    std::future::pending().await
}
