//! The duties of a leader. In the primary datacenter, it replaces the gossip key after a removal, and takes the steps of a
//! rotation. In another one, it stores those steps.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

use super::{
    admit::{now_or_latest, propose},
    overview::Overview,
};
use crate::{
    context::Context,
    decide::{
        progress::Progress,
        secrets::{missing_replication_token, needs_new_key, new_seed, next_write},
    },
    host::Keeper,
};
use lictor_catalog::{
    AclRow, AclWrite, Catalog, Command, HostWrite, RotationStep, SecretsWrite, SharedSecrets, Subscribe,
    Table, Watcher,
};
use lictor_cluster::{Server, now};
use lictor_gossip::{Kind, Status};
use lictor_io::{problems::Code, random};
use lictor_rpc::KeyStep;

const INTERVAL: Duration = Duration::from_secs(1);

/// Time for one step of a rotation, after which it is a problem.
const STEP_TIME_MAX: Duration = Duration::from_secs(120);

/// Maximum number of names in a note. Further ones are only counted.
const NAMES_MAX: usize = 10;

/// Does these duties while this server leads. Never returns.
pub async fn lead(context: Arc<Context>, keeper: Arc<Keeper>, server: Arc<Server>) {
    let (raft, supervisor) = (server.raft(), context.cluster.supervisor());
    let [writes, unmanaged, stuck] =
        [Code::SecretsNotReplaced, Code::GossipKeyUnmanaged, Code::RotationStuck]
            .map(|code| supervisor.job(code));
    let mut watcher = Watcher::new(raft, vec![Table::AgentsAuthority.topic()]);
    let mut step_since = (Default::default(), now());
    loop {
        let _is_written = timeout(INTERVAL, watcher.changed()).await;
        let catalog = raft.catalog();
        let leads_primary = raft.is_leader() && context.is_in_primary();
        let shared = catalog.agents_authority().map(|it| &it.shared).filter(|_| leads_primary);
        let overview = || Overview::new(&context, &catalog);

        let obstacles = match shared {
            Some(shared) if !shared.are_managed() => overview().obstacles(),
            None if raft.is_leader()
                && !context.is_in_primary()
                && !keeper.are_keys_managed()
                && keeper.newest_token().is_some() =>
            {
                vec!["the hosts that `lictor status` names in the primary datacenter".into()]
            }
            _ => Vec::new(),
        };
        unmanaged.report(&if obstacles.is_empty() { Ok(()) } else { Err(shorten(&obstacles)) });
        unmanaged.escalate();
        let is_stuck = shared.is_some_and(|shared| is_stuck(shared, &mut step_since));
        stuck.report(&if is_stuck {
            Err(format!("it is at the step {:?}", catalog.rotation().step))
        } else {
            Ok(())
        });

        if shared.is_some() && replace_deleted_token(&context, &server, &catalog).await {
            continue;
        }
        let write = match shared {
            Some(shared) if has_keys(&context, &keeper, shared) && needs_new_key(&catalog, shared) => {
                Some(SecretsWrite::ChangeKey { secret: new_seed(random::id), now: now_or_latest() })
            }
            Some(shared) if has_keys(&context, &keeper, shared) => {
                next_write(shared, || !overview().obstacles().is_empty(), now_or_latest(), random::id)
            }
            None if raft.is_leader() && !context.is_in_primary() => {
                step_to_store(&context, &keeper, &catalog)
            }
            _ => None,
        };
        let Some(write) = write else {
            writes.succeeded();
            continue;
        };
        let is_key_change = matches!(write, SecretsWrite::ChangeKey { .. });
        let result = propose(&server, HostWrite::Secrets(write)).await;
        writes.report(&result);
        match result {
            Ok(()) if is_key_change => tracing::info!("replacing the gossip keys of all datacenters"),
            Ok(()) => {}
            Err(_) => sleep(INTERVAL).await,
        }
    }
}

/// Returns whether this server has completed the last change. Otherwise hosts could miss a key that others still use.
fn has_keys(context: &Context, keeper: &Keeper, shared: &SharedSecrets) -> bool {
    let is_done = |(keys, step): (Vec<_>, _)| keys.is_empty() || step == KeyStep::Drop;
    keeper.stored().secrets.as_ref().is_some_and(|own| {
        let lan = keeper.key_progress(Kind::Lan);
        own.number == shared.number
            && (!own.are_managed || lan.0 == own.lan_keys)
            && is_done(lan)
            && (context.wan_pool.is_none() || is_done(keeper.key_progress(Kind::Wan)))
    })
}

fn step_to_store(context: &Context, keeper: &Keeper, catalog: &Catalog) -> Option<SecretsWrite> {
    let stored = keeper.stored();
    let secrets = stored.secrets.as_ref()?;
    let (own, latest) = (catalog.rotation(), &secrets.rotation);
    // After a restore, the primary datacenter repeats the number of a rotation. The secrets of this server may be outdated
    // instead, so they must be those that the primary one announces.
    let is_announced = || {
        let primary = context.cluster.token_resolver().primary_datacenter();
        let members =
            context.wan_pool.as_ref().map(|pool| pool.members().borrow().clone()).unwrap_or_default();
        let servers = members
            .values()
            .filter(|member| member.status == Status::Alive && member.tag("dc") == Some(primary));
        servers.filter_map(|server| Some(Progress::of(server)?.number)).max() == Some(secrets.number)
    };
    let is_repeated = latest.step == RotationStep::Pin && own != *latest && is_announced();
    (is_repeated || (own.number, own.step) < (latest.number, latest.step))
        .then(|| SecretsWrite::Follow(latest.clone()))
}

/// Gives a server of another datacenter a new token of replication if its own was deleted. Returns whether one was.
async fn replace_deleted_token(context: &Context, server: &Server, catalog: &Catalog) -> bool {
    let Some(token) = missing_replication_token(catalog, context.datacenter(), now_or_latest(), random::id)
    else {
        return false;
    };
    let write = AclWrite::Copy { deleted: Vec::new(), rows: vec![AclRow::Token(token.into())] };
    let _is_repeated_later = server.propose_as_leader(Command::Acl(write)).await;
    true
}

/// `since` has the last step that this function has seen, and when that was.
fn is_stuck(shared: &SharedSecrets, since: &mut ((u64, RotationStep), Instant)) -> bool {
    let step = (shared.rotation.number, shared.rotation.step);
    if since.0 != step {
        *since = (step, now());
    }
    shared.rotation.is_running() && now() >= since.1 + STEP_TIME_MAX
}

fn shorten(names: &[String]) -> String {
    let shown = names[..names.len().min(NAMES_MAX)].join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => format!("this waits for {shown}"),
        more => format!("this waits for {shown} and {more} more"),
    }
}
