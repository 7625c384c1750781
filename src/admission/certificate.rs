//! Gets and renews the certificate of an invited agent. It proves its identity with the token of its host, so it also gets
//! a new certificate after the old one has expired.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};

use crate::authority::{HOST_CERTIFICATE_SECS, create_host_request, sign_host};
use crate::decide::sign::Claim;
use crate::{
    auto_encrypt::Own,
    context::{Context, addresses},
};
use lictor_catalog::Subscribe;
use lictor_io::{atomic_file, backoff::Backoff, clock, task::spawn_blocking};
use lictor_rpc::{HostAction, HostRequest, HostResponse};

/// The file in the data directory with the key and the certificate.
const FILE: &str = "agent.pem";
const RETRY: Backoff =
    Backoff::doubling(Duration::from_millis(100), Duration::from_secs(30)).with_jitter(0.5, 1.0);
/// Time limit for each server.
const SERVER_WAIT: Duration = Duration::from_secs(10);
/// Interval at which the wall clock is compared with the end of the certificate. It is also the least time for which a
/// new one is kept.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after a new certificate that is due already, because some clock is wrong.
const WRONG_CLOCK_PAUSE: Duration = Duration::from_secs(5 * 60);

/// Loads the stored certificate, and replaces it when it is due or a server rejects it. Never returns.
pub async fn keep_valid(context: Arc<Context>) {
    let mut end_secs = load(&context).await;
    loop {
        // The agents that have joined together renew at different times.
        let delay_secs = fastrand::i64(0..HOST_CERTIFICATE_SECS / 10);
        while end_secs.is_some_and(|end| !is_due(end + delay_secs)) {
            if timeout(CHECK_INTERVAL, context.tls.rejected.notified()).await.is_ok() {
                tracing::warn!("a server rejects the certificate of this agent; requesting a new one");
                break;
            }
        }
        let end = replace(&context, end_secs).await;
        end_secs = Some(end);
        sleep(if is_due(end) { WRONG_CLOCK_PAUSE } else { CHECK_INTERVAL }).await;
    }
}

/// Returns whether a third of a certificate's life has passed, or a clock that was far ahead has signed it.
fn is_due(end_secs: i64) -> bool {
    let left_secs = end_secs - clock::utc().timestamp();
    !(HOST_CERTIFICATE_SECS * 2 / 3..HOST_CERTIFICATE_SECS * 2).contains(&left_secs)
}

/// Uses the stored certificate, and returns its end.
async fn load(context: &Context) -> Option<i64> {
    let file = context.data_dir.as_ref()?.join(FILE);
    let stored = spawn_blocking(move || atomic_file::read(&file)).await.ok()?.ok()??;
    let own = Own::parse(str::from_utf8(&stored).ok()?.strip_prefix(&heading(context))?).ok()?;
    context.tls.change_automatic(|automatic| automatic.own = Some(own.key));
    Some(own.info.not_after)
}

/// Returns the first line of the file. A change of the name or the role needs another certificate.
fn heading(context: &Context) -> String {
    let identity = context.cluster.identity();
    format!("# {:?} {:?} {}\n", identity.node_name, identity.datacenter, identity.server)
}

/// Requests a certificate until a server signs one, and uses it from then on. Returns its end.
async fn replace(context: &Context, former_end: Option<i64>) -> i64 {
    let (mut servers, mut tokens) = (context.cluster.server_changes(), context.cluster.tokens().subscribe());
    let mut retries = 0;
    let (own, pem) = loop {
        let problem = match request(context, former_end).await {
            Ok(signed) => break signed,
            Err(problem) => problem,
        };
        // The first attempts of a new agent fail until it has found the servers.
        if retries > 3 && context.tls.automatic().problem.as_ref() != Some(&problem) {
            tracing::warn!(error = problem, "no server has signed the certificate of this agent");
            context.tls.change_automatic(|automatic| automatic.problem = Some(problem));
        }
        tokio::select! {
            () = sleep(RETRY.random_pause(retries, fastrand::f64())) => retries = retries.saturating_add(1),
            Ok(()) = servers.changed() => {}
            Ok(()) = tokens.changed() => {}
        }
    };
    context.tls.change_automatic(|automatic| (automatic.own, automatic.problem) = (Some(own.key), None));
    if former_end.is_none_or(|end| end <= clock::utc().timestamp()) {
        context.cluster.servers_changed();
    }
    if let Some(data_dir) = &context.data_dir {
        let (file, text) = (data_dir.join(FILE), heading(context) + &pem);
        if let Ok(Err(error)) = spawn_blocking(move || atomic_file::write(&file, text.as_bytes())).await {
            tracing::warn!(error, "cannot store the certificate of this agent; a restart needs a server");
        }
    }
    tracing::info!(serial = own.info.serial, "received a certificate for this agent");
    own.info.not_after
}

/// Asks this server itself, and then each other one. Returns the certificate, and the PEM with its new key.
async fn request(context: &Context, former_end: Option<i64>) -> Result<(Own, String), String> {
    let (identity, created) = (context.cluster.identity(), create_host_request()?);
    let (token, node, is_server) =
        (context.cluster.tokens().own(), identity.node_name.clone(), identity.server);
    let accept = |certificate: String| {
        let pem = created.key.clone() + &certificate;
        let own = Own::parse(&pem)?;
        match is_due(own.info.not_after) && former_end.is_some_and(|end| own.info.not_after < end) {
            true => Err("the clock of a server is behind".to_string()),
            false => Ok((own, pem)),
        }
    };
    let mut problem = "no server is known".to_string();
    if let Some(raft) = context.cluster.raft().filter(|_| context.is_in_primary()) {
        let claim = Claim { token: &token, node: &node, is_server };
        let signed = sign_host(
            &raft.catalog(),
            claim,
            &created.request,
            &context.settings.domain(),
            clock::utc().timestamp(),
        );
        match signed.map_err(|error| error.to_string()).and_then(accept) {
            Ok(signed) => return Ok(signed),
            Err(error) => problem = error,
        }
    }
    let (client, action) = (
        context.signers().map_err(|error| error.to_string())?,
        HostAction::Sign { token, request: created.request.clone(), node, is_server },
    );
    let request = HostRequest { action, origin: None };
    for server in addresses(&client) {
        problem = match timeout(SERVER_WAIT, request.send(client.connector(), server)).await {
            Ok(Ok(HostResponse::Signed(certificate))) => match accept(certificate) {
                Ok(signed) => return Ok(signed),
                Err(error) => error,
            },
            Ok(Ok(HostResponse::Refused(reason))) => return Err(reason),
            Ok(Err(error)) => error,
            _ => format!("the server {server} did not respond in time"),
        };
    }
    Err(problem)
}
