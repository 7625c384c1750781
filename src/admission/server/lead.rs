//! The duties of a leader. In the primary datacenter, it replaces the gossip key after a removal, and takes the steps of a
//! rotation. In another one, it stores those steps until the link does, and replaces its own pool's key during a cut.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use super::{
    admit::{AnswerError, now_or_latest, propose},
    overview::Overview,
};
use crate::{
    context::Context,
    decide::{
        progress::Progress,
        secrets::{
            missing_replication_token, needs_new_key, needs_own_key, new_seed, next_write,
            shares_name_and_key,
        },
    },
    host::HostCredentials,
    services::authority,
};
use lictor_catalog::{
    AclRow, AclWrite, Catalog, Command, HostWrite, RotationStep, SecretsWrite, ServicesAuthority,
    SharedSecrets, Subscribe, Table, changes_of, federation::FederationWrite, syntax::first_names,
};
use lictor_cluster::{Server, now, problems::Code};
use lictor_gossip::{Kind, Status};
use lictor_io::{clock, pace::STEADY, random};
use lictor_rpc::KeyStep;

/// Time for one step of a rotation, after which it is a problem.
const STEP_TIME_MAX: Duration = Duration::from_secs(120);

/// Maximum number of names in a note. Further ones are only counted.
const NAMES_MAX: usize = 10;

/// Does these duties while this server leads. Never returns.
pub async fn lead(context: Arc<Context>, credentials: Arc<HostCredentials>, server: Arc<Server>) {
    let unmanaged = context.cluster.supervisor().job(Code::GossipKeyUnmanaged);
    let stuck = context.cluster.supervisor().job(Code::RotationStuck);
    let changes = changes_of(server.raft(), vec![Table::AgentsAuthority.topic()]);
    let driver = context.driver("replacing secrets").on(changes).every(STEADY);
    let mut step_since = (Default::default(), now());
    let advance = async move || {
        let catalog = server.raft().catalog();
        let leads_primary = server.raft().is_leader() && context.is_in_primary();
        let leads_secondary = server.raft().is_leader() && !context.is_in_primary();
        let shared = catalog.agents_authority().map(|authority| &authority.shared).filter(|_| leads_primary);

        // Report what keeps the secrets from changing.
        let obstacles = match shared {
            Some(shared) if !shared.are_managed() => Overview::new(&context, &catalog).obstacles(),
            None if leads_secondary
                && !credentials.are_keys_managed()
                && credentials.newest_token().is_some() =>
            {
                vec!["the hosts that `lictor status` names in the primary datacenter".into()]
            }
            _ => Vec::new(),
        };
        let cause = || format!("this waits for {}", first_names(&obstacles, NAMES_MAX));
        unmanaged.report(&if obstacles.is_empty() { Ok(()) } else { Err(cause()) });
        unmanaged.escalate();
        match shared.filter(|shared| is_stuck(shared, &mut step_since)) {
            Some(shared) => stuck.failed(format!("it is at the step {:?}", shared.rotation.step)),
            None => stuck.succeeded(),
        }

        // Write the next step.
        if leads_secondary && catalog.manages_own_hosts() {
            return change_own_key(&context, &credentials, &server, &catalog).await;
        }
        if shared.is_some() && replace_deleted_token(&context, &server, &catalog).await {
            return Ok::<(), AnswerError>(());
        }
        let is_awaiting = || !Overview::new(&context, &catalog).obstacles().is_empty();
        let clashes_with_other_set = |shared| {
            credentials.sees_other_set.load(Relaxed) && shares_name_and_key(&catalog, shared, now_or_latest())
        };
        let write = match shared.filter(|shared| has_keys(&context, &credentials, shared)) {
            Some(shared) if needs_new_key(&catalog, shared) || clashes_with_other_set(shared) => {
                Some(SecretsWrite::ChangeKey { secret: new_seed(random::id), now: now_or_latest() })
            }
            Some(shared) => next_write(shared, is_awaiting, now_or_latest(), random::id),
            None if leads_secondary => step_to_store(&context, &credentials, &catalog),
            None => None,
        };
        let Some(mut write) = write else { return Ok(()) };
        if let SecretsWrite::Replace { services, .. } = &mut write {
            *services = next_services_authority(&catalog).map_err(AnswerError::Authorities)?;
        }
        let is_key_change = matches!(write, SecretsWrite::ChangeKey { .. });
        propose(&server, HostWrite::Secrets(write)).await?;
        if is_key_change {
            tracing::info!("replacing the gossip keys of all datacenters");
        }
        Ok(())
    };
    driver.reporting(Code::SecretsNotReplaced).run(advance).await
}

/// Returns the authority of `lictor cert` with the root of the running rotation. `None` if that command was never used.
fn next_services_authority(catalog: &Catalog) -> Result<Option<Box<ServicesAuthority>>, String> {
    let Some(former) = catalog.services_authority() else { return Ok(None) };
    Ok(Some(authority::replace(former, catalog.rotation().number, clock::utc().timestamp())?.into()))
}

/// Returns whether this server has completed the last change. Otherwise hosts could miss a key that others still use.
fn has_keys(context: &Context, credentials: &HostCredentials, shared: &SharedSecrets) -> bool {
    let is_done = |(keys, step): (Vec<_>, _)| keys.is_empty() || step == KeyStep::Drop;
    credentials.stored().secrets.as_ref().is_some_and(|own| {
        let lan = credentials.key_progress(Kind::Lan);
        own.number == shared.number
            && (!own.are_managed || lan.0 == own.lan_keys)
            && is_done(lan)
            && (context.wan_pool.is_none() || is_done(credentials.key_progress(Kind::Wan)))
    })
}

/// Locks a removed host out of this secondary datacenter's gossip, if the primary one cannot do that now.
async fn change_own_key(
    context: &Context,
    credentials: &HostCredentials,
    server: &Server,
    catalog: &Catalog,
) -> Result<(), AnswerError> {
    let now = now_or_latest();
    let is_due = |shared| needs_own_key(catalog, shared, now) && has_keys(context, credentials, shared);
    if server.link().is_down()
        && catalog.agents_authority().is_some_and(|authority| is_due(&authority.shared))
    {
        server
            .propose_unchecked(
                FederationWrite::ChangeOwnKey { secret: new_seed(random::id), now }.into(),
                None,
            )
            .await??;
        tracing::info!(
            "replacing the gossip key of this datacenter alone, because the primary one does not respond"
        );
    }
    Ok(())
}

fn step_to_store(
    context: &Context,
    credentials: &HostCredentials,
    catalog: &Catalog,
) -> Option<SecretsWrite> {
    let stored = credentials.stored();
    let secrets = stored.secrets.as_ref()?;
    let (own, latest) = (catalog.rotation(), &secrets.rotation);
    // After a restore, the primary datacenter repeats the number of a rotation. The secrets of this server may be outdated
    // instead, so they must be those that the primary one announces.
    let is_announced = || {
        let primary = &context.cluster.token_resolver().primary_datacenter();
        let members = context.wan_members();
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
    let _is_repeated_later = server.propose_unchecked(Command::Acl(write), None).await;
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
