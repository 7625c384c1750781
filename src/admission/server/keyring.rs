//! Runs a change of `lictor keyring` where the gossip keys come from the servers.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::admit::Admissions;
use crate::{context::Context, host::HostCredentials};
use lictor_catalog::Secret;
use lictor_gossip::{Kind, Operation, Pool, Refusal, Report};
use lictor_io::pace::MODERATE;
use lictor_rpc::{HostAction, HostOrigin, HostRequest, HostResponse, KeyStep, KeyringChange};

/// Time in which the members must have the change. Another datacenter waits 30 s for the response of this one.
const MEMBERS_WAIT: Duration = Duration::from_secs(20);

/// Stores a change if this is the primary datacenter, which gets each such request. Then returns a report for each pool, once
/// its living members have the change.
pub async fn change_keyring(
    context: &Arc<Context>,
    credentials: &HostCredentials,
    change: KeyringChange,
    pools: &[(Kind, &Pool)],
) -> Result<Vec<Report>, String> {
    if matches!(&change, KeyringChange::Remove(key) if credentials.key_progress(Kind::Lan).0.first() == Some(key))
    {
        return Err(Refusal::Primary.to_string());
    }
    if let Some(server) = context.cluster.server().filter(|_| context.is_in_primary()) {
        let address = context.cluster.identity().advertise;
        let origin = Some(HostOrigin {
            address,
            datacenter: context.datacenter().clone(),
            is_name_taken: false,
            is_address_shared: false,
        });
        let request = HostRequest { action: HostAction::Keyring(change.clone()), origin, id: None };
        let response = Admissions::new(context.clone(), server.clone()).answer(request, address).await;
        if let HostResponse::Refused(reason) = response.map_err(|error| error.to_string())? {
            return Err(reason);
        }
    }
    join_all(pools.iter().map(|(kind, pool)| wait_for_members(credentials, *kind, pool, &change)))
        .await
        .into_iter()
        .collect()
}

async fn wait_for_members(
    credentials: &HostCredentials,
    kind: Kind,
    pool: &Pool,
    change: &KeyringChange,
) -> Result<Report, String> {
    let deadline = Instant::now() + MEMBERS_WAIT;
    loop {
        let (keys, step) = credentials.key_progress(kind);
        if step == KeyStep::Drop && is_applied(change, &keys) {
            let mut report = pool.keyring(Operation::List, false).await.map_err(|error| error.to_string())?;
            let counts = report.keys.values().chain(report.primary.values());
            let fewest = counts.copied().min().unwrap_or(0);
            if fewest == report.answered || Instant::now() >= deadline {
                report.answered = fewest;
                return Ok(report);
            }
        } else if Instant::now() >= deadline {
            return Err("this server has not received the change from the primary datacenter".into());
        }
        sleep(MODERATE).await;
    }
}

/// Returns whether a change is visible in the keys of a pool. The change may name the key of another pool.
fn is_applied(change: &KeyringChange, keys: &[Secret]) -> bool {
    match change {
        KeyringChange::Install(key) => keys.contains(key),
        KeyringChange::Use(key) => keys.iter().position(|own| own == key).is_none_or(|at| at == 0),
        KeyringChange::Remove(key) => !keys.contains(key),
    }
}
