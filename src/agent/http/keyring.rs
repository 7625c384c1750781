//! Lists and changes the gossip keys of both pools.

use futures_util::future::join_all;

use crate::shared::Shared;
use lictor_admission::server::change_keyring;
use lictor_api::http::{Agent, KeyOperation, KeyReport, KeyScope};
use lictor_catalog::Secret;
use lictor_gossip::{Key, Kind, Operation, Pool, Report};
use lictor_rpc::KeyringChange;

impl Shared {
    /// Runs an operation on the members in `scope`.
    pub(crate) async fn change_keyring(&self, requested: KeyOperation, scope: KeyScope) -> Vec<KeyReport> {
        let wan =
            self.wan.as_ref().map(|wan| (Kind::Wan, &wan.pool)).filter(|_| scope == KeyScope::BothPools);
        let pools = Vec::from_iter(wan.into_iter().chain([(Kind::Lan, &self.membership.pool)]));
        let results = match self.run_key_operation(&requested, &pools, scope).await {
            Ok(reports) => reports,
            Err(fault) => vec![Err(fault); pools.len()],
        };
        let describe = |((kind, _), result): (&(Kind, &Pool), Result<Report, String>)| {
            let failed = |fault| KeyReport { fault: Some(fault), ..KeyReport::default() };
            let datacenter = self.cluster.identity().datacenter.clone();
            KeyReport { wan: *kind == Kind::Wan, datacenter, ..result.map_or_else(failed, key_report) }
        };
        pools.iter().zip(results).map(describe).collect()
    }

    /// Returns the result for each pool.
    async fn run_key_operation(
        &self,
        requested: &KeyOperation,
        pools: &[(Kind, &Pool)],
        scope: KeyScope,
    ) -> Result<Vec<Result<Report, String>>, String> {
        let operation = operation(requested)?;
        if let Some((credentials, change)) =
            self.credentials.as_ref().filter(|it| it.are_keys_managed()).zip(stored_change(&operation))
        {
            let context = self.admission().ok_or("this agent stops")?;
            let reports = change_keyring(&context, credentials, change, pools).await?;
            return Ok(reports.into_iter().map(Ok).collect());
        }
        let results = join_all(
            pools.iter().map(|(_, pool)| pool.keyring(operation.clone(), scope == KeyScope::ThisAgent)),
        )
        .await;
        Ok(results.into_iter().map(|result| result.map_err(|over| over.to_string())).collect())
    }
}

fn key_report(report: Report) -> KeyReport {
    let fault = report.error();
    let silent = report.silent.into_iter().map(|member| (member, "no response".into()));
    KeyReport {
        members: report.members,
        fault,
        messages: report.refused.into_iter().chain(silent).collect(),
        failed: report.failed,
        keys: report.keys,
        primary_keys: report.primary,
        ..KeyReport::default()
    }
}

fn stored_change(operation: &Operation) -> Option<KeyringChange> {
    let secret = |key: &Key| Secret(key.base64().into());
    match operation {
        Operation::Install(key) => Some(KeyringChange::Install(secret(key))),
        Operation::Use(key) => Some(KeyringChange::Use(secret(key))),
        Operation::Remove(key) => Some(KeyringChange::Remove(secret(key))),
        Operation::List | Operation::Replace(_) => None,
    }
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
