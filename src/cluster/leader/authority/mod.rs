//! The leader's care for the certificate authority of the service mesh. `change` has the logic, `task` runs it, and
//! `primary` has the requests of a secondary datacenter.

mod change;
mod primary;
mod task;
#[cfg(test)]
mod tests;

pub(crate) use change::Authority;
pub(crate) use primary::{IntermediateBody, IntermediateResponse};
pub(crate) use task::{AuthorityTask, unix_secs};
