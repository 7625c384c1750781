//! Lists and changes the gossip keys of both pools. They start with the same key.

use crate::shared::Shared;
use lictor_api::http::{KeyOperation, KeyReport, KeyScope};
use lictor_gossip::{Key, Operation, Pool};

impl Shared {
    /// Runs an operation on the members in `scope`.
    pub(crate) async fn change_keyring(&self, requested: KeyOperation, scope: KeyScope) -> Vec<KeyReport> {
        let wan = self.wan.as_ref().map(|wan| (true, &wan.pool)).filter(|_| scope == KeyScope::BothPools);
        let pools = wan.into_iter().chain([(false, &self.membership.pool)]);
        let operation = operation(&requested);
        let change = |(wan, pool): (bool, &Pool)| {
            let (pool, operation) = (pool.clone(), operation.clone());
            let datacenter = self.cluster.identity().datacenter.clone();
            async move {
                let report = change(&pool, operation, scope).await;
                let failed = |fault| KeyReport { fault: Some(fault), ..KeyReport::default() };
                KeyReport { wan, datacenter, ..report.unwrap_or_else(failed) }
            }
        };
        futures_util::future::join_all(pools.map(change)).await
    }
}

async fn change(
    pool: &Pool,
    operation: Result<Operation, String>,
    scope: KeyScope,
) -> Result<KeyReport, String> {
    let report =
        pool.keyring(operation?, scope == KeyScope::ThisAgent).await.map_err(|over| over.to_string())?;
    let fault = report.error();
    let silent = report.silent.into_iter().map(|member| (member, "no response".into()));
    Ok(KeyReport {
        members: report.members,
        fault,
        messages: report.refused.into_iter().chain(silent).collect(),
        failed: report.failed,
        keys: report.keys,
        primary_keys: report.primary,
        ..KeyReport::default()
    })
}

fn operation(requested: &KeyOperation) -> Result<Operation, String> {
    let key = |text: &str| Key::parse(text).map_err(|fault| fault.to_string());
    Ok(match requested {
        KeyOperation::List => Operation::List,
        KeyOperation::Install(text) => Operation::Install(key(text)?),
        KeyOperation::Use(text) => Operation::Use(key(text)?),
        KeyOperation::Remove(text) => Operation::Remove(key(text)?),
    })
}
