//! Reports the roles of services that have had a wrong number of holders for longer than a failover takes.
//!
//! Every server measures that time, so that an election does not hide a problem.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{Server, reports::shorten};
use crate::problems::{Code, texts};
use lictor_catalog::{RoleFault, Subscribe, Text};
use lictor_io::{clock::now, driver::Driver, mutex::lock};
use lictor_rpc::Problem;

/// The time at which each current fault began, by service and role.
pub(super) type FaultStarts = BTreeMap<(Text, String), Instant>;

/// Time for which a role may have no holder, or several instead of one. After it, that is a problem.
const FAILOVER_TIME: Duration = Duration::from_secs(30);
/// Interval at which the holders are counted.
const INTERVAL: Duration = Duration::from_secs(2);

impl Server {
    /// Records when the faults of roles begin. Never returns.
    pub(super) async fn follow_service_roles(self: Arc<Self>) {
        let driver = Driver::new(&self.supervisor, "counting the holders of roles").every(INTERVAL);
        let count = async move || {
            let mut starts = lock(&self.role_faults);
            let former = std::mem::take(&mut *starts);
            for RoleFault { service, role, .. } in self.raft.catalog().role_faults() {
                let key = (service, role);
                let start = former.get(&key).copied().unwrap_or_else(now);
                starts.insert(key, start);
            }
        };
        driver.run(count).await
    }

    /// Returns a problem for the first roles whose fault has lasted too long.
    pub(crate) fn role_problems(&self) -> Vec<Problem> {
        let starts = lock(&self.role_faults);
        let has_lasted = |fault: &RoleFault| {
            let start = starts.get(&(fault.service.clone(), fault.role.clone()));
            start.is_some_and(|start| *start + FAILOVER_TIME <= now())
        };
        shorten(&Vec::from_iter(self.raft.catalog().role_faults().filter(has_lasted).map(problem)))
    }
}

fn problem(fault: RoleFault) -> Problem {
    let code = if fault.holders == 0 { Code::RoleVacant } else { Code::RoleConflict };
    let advice = code.row().advice.replace("NAME", &fault.service);
    let full_text = texts::of_service(&fault.service, format_args!("{fault}; {advice}"));
    Problem { full_text, service: fault.service, ..Problem::new(code, &Text::default()) }
}
