//! The loop that keeps the certificate of an agent valid, for each [`Source`] of certificates.

use std::{sync::Arc, time::Duration};

use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use tokio::time::{Instant, sleep};

use crate::context::Context;
use lictor_cluster::pki::CertificateInfo;
use lictor_io::{
    atomic_file,
    backoff::Backoff,
    clock,
    net::tls::{Automatic, provider},
    task::spawn_blocking,
};
use lictor_rpc::CallError;

/// A way to get certificates, with its rules for their renewal.
pub trait Source {
    /// Name of the file in the data directory with the key and the certificate.
    const FILE: &'static str;
    const RETRIES: Retries;
    const MESSAGES: Messages;
    /// Whether this agent shows the certificate to servers.
    const IS_FOR_SERVERS: bool = true;

    /// Returns where the certificate is published, and why the last request for it has failed.
    fn fields(automatic: &mut Automatic) -> (&mut Option<Arc<CertifiedKey>>, &mut Option<String>) {
        (&mut automatic.own, &mut automatic.problem)
    }

    /// Returns the first line of the file. It has everything that determines the names in the certificate.
    fn heading(context: &Context) -> String;

    /// Asks each server once for a certificate that replaces `former`. The error is a text for the operator.
    async fn request(context: &Context, former: Option<&CertificateInfo>) -> Result<Certificate, String>;

    /// Returns for how long a new certificate is kept, even if a server rejects it.
    fn keep_time(info: &CertificateInfo) -> Duration;

    /// Returns when a certificate has to be replaced.
    async fn due(context: &Context, held: &Held);

    /// Returns whether the tasks that wait for a server should try again at once after `former` has been replaced.
    fn unblocks_requests(former: Option<&CertificateInfo>) -> bool;
}

/// How failed requests are repeated.
pub struct Retries {
    pub backoff: Backoff,
    /// Whether the pauses start again with the shortest one if the servers or the tokens change.
    pub restart_after_change: bool,
    /// Number of pauses before a failure is reported.
    pub quiet: u32,
}

/// The lines of the log.
pub struct Messages {
    pub rejected: &'static str,
    pub not_signed: &'static str,
    pub not_stored: &'static str,
    pub received: &'static str,
}

/// A certificate of this agent with its private key.
pub struct Certificate {
    pub info: CertificateInfo,
    key: Arc<CertifiedKey>,
    /// The key and the chain, as PEM.
    pem: String,
}

/// The certificate that this agent uses.
pub struct Held {
    pub info: CertificateInfo,
    /// Whether a server has just signed it. Otherwise, it is from the file.
    pub is_new: bool,
    /// Time for which it is kept, even if a server rejects it.
    pub keep_time: Duration,
    since: Instant,
}

/// Time for which a stored certificate is kept although it seems to be from the future.
const CLOCK_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// Pause before the wall clock is believed, if a new certificate already disagrees with it. A host with a wrong clock
/// would request one certificate after the other.
pub const WRONG_CLOCK_PAUSE: Duration = Duration::from_secs(5 * 60);

/// Loads the stored certificate, and replaces it when it is due or a server rejects it. Never returns.
pub async fn keep_valid<S: Source>(context: Arc<Context>) {
    let mut current = load::<S>(&context).await;
    loop {
        if let Some(held) = &current {
            let rejected = async {
                sleep(held.keep_time).await;
                context.tls.rejected.notified().await;
            };
            tokio::select! {
                () = S::due(&context, held) => {}
                () = rejected, if S::IS_FOR_SERVERS => tracing::warn!("{}", S::MESSAGES.rejected),
            }
        }
        let former = current.map(|held| held.info);
        let certificate = obtain::<S>(&context, former.as_ref()).await;
        install::<S>(&context, &certificate, former.as_ref()).await;
        let keep_time = S::keep_time(&certificate.info);
        current = Some(Held { info: certificate.info, is_new: true, keep_time, since: Instant::now() });
    }
}

/// Uses the stored certificate if it was requested with the current settings.
async fn load<S: Source>(context: &Context) -> Option<Held> {
    let file = context.data_dir.as_ref()?.join(S::FILE);
    let stored = spawn_blocking(move || atomic_file::read(&file)).await.ok()?.ok()??;
    let pem = str::from_utf8(&stored).ok()?.strip_prefix(&S::heading(context))?;
    let Certificate { info, key, .. } = Certificate::parse(pem.into()).ok()?;
    context.tls.change_automatic(|automatic| *S::fields(automatic).0 = Some(key));
    Some(Held { info, is_new: false, keep_time: Duration::ZERO, since: Instant::now() })
}

/// Requests a certificate until a server signs one.
async fn obtain<S: Source>(context: &Context, former: Option<&CertificateInfo>) -> Certificate {
    let Retries { backoff, restart_after_change, quiet } = S::RETRIES;
    let mut servers = context.cluster.server_changes();
    let mut tokens = context.cluster.tokens().subscribe();
    let mut retries = 0;
    // No agent knows a server at its start, so that is not worth a warning.
    let mut logged = CallError::NoServers.to_string();
    loop {
        let problem = match S::request(context, former).await {
            Ok(certificate) => return certificate,
            Err(problem) => problem,
        };

        if retries >= quiet {
            if problem != logged {
                tracing::warn!(error = problem, "{}", S::MESSAGES.not_signed);
                logged.clone_from(&problem);
            }
            if S::fields(&mut context.tls.automatic()).1.as_ref() != Some(&problem) {
                context.tls.change_automatic(|automatic| *S::fields(automatic).1 = Some(problem));
            }
        }

        let after_change = if restart_after_change { 0 } else { retries };
        let mut pause = backoff.random_pause(retries, fastrand::f64());
        if retries >= quiet && !context.cluster.identity().server {
            pause = pause.max(context.cluster.rpc().retry_pause(retries - quiet));
        }
        retries = tokio::select! {
            () = sleep(pause) => retries.saturating_add(1),
            Ok(()) = servers.changed() => after_change,
            Ok(()) = tokens.changed() => after_change,
        };
    }
}

/// Uses a new certificate from now on, and stores it.
async fn install<S: Source>(context: &Context, certificate: &Certificate, former: Option<&CertificateInfo>) {
    let former_key = S::fields(&mut context.tls.automatic()).0.clone();
    context.tls.change_automatic(|automatic| {
        let (key, problem) = S::fields(automatic);
        (*key, *problem) = (Some(certificate.key.clone()), None);
    });
    // Servers identify a peer by the key in its certificate, and open connections keep the old key.
    // The key changes after an upgrade from 0.1.0.
    let has_new_key =
        former_key.is_some_and(|former| former.key.public_key() != certificate.key.key.public_key());
    if has_new_key
        && S::IS_FOR_SERVERS
        && let Some(datacenters) = context.cluster.datacenters()
    {
        context.cluster.rpc().reconnect();
        datacenters.by_distance().iter().for_each(|datacenter| datacenter.rpc().reconnect());
    }
    let has_new_issuer =
        former.is_some_and(|former| former.authority_key_id != certificate.info.authority_key_id);
    if S::unblocks_requests(former) || has_new_issuer && S::IS_FOR_SERVERS {
        context.cluster.servers_changed();
    }
    if let Some(data_dir) = &context.data_dir {
        let file = data_dir.join(S::FILE);
        let text = S::heading(context) + &certificate.pem;
        if let Ok(Err(error)) = spawn_blocking(move || atomic_file::write(&file, text.as_bytes())).await {
            tracing::warn!(error, "{}", S::MESSAGES.not_stored);
        }
    }
    tracing::info!(serial = certificate.info.serial, "{}", S::MESSAGES.received);
}

impl Held {
    /// Returns whether this stays for now, because the host may have booted without the date.
    pub fn outlasts_clock(&self, life_secs: i64) -> bool {
        let signed_secs = self.info.not_after - life_secs;
        !self.is_new && clock::utc().timestamp() < signed_secs && self.since.elapsed() < CLOCK_WAIT
    }
}

impl Certificate {
    /// Reads a private key and its chain of certificates.
    pub fn parse(pem: String) -> Result<Certificate, String> {
        let invalid = |error: &dyn std::error::Error| format!("the certificate is invalid: {error}");
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let chain = chain.map_err(|error| invalid(&error))?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| invalid(&error))?;
        let key = CertifiedKey::from_der(chain, key, &provider()).map_err(|error| invalid(&error))?;
        let info = CertificateInfo::from_der(key.end_entity_cert().map_err(|error| invalid(&error))?)?;
        Ok(Certificate { info, key: Arc::new(key), pem })
    }
}
