//! The certificates of an invited agent. It proves its identity with the token and the key of its host, so it also gets a new
//! certificate after the old one has expired.

use std::{future::pending, time::Duration};

use tokio::time::{sleep, timeout};

use super::{
    renewal::{Certificate, Held, Messages, Retries, Source, WRONG_CLOCK_PAUSE},
    signing::{ask_servers, is_due, now_secs, parse_new},
    turn::wait_for_turn,
};
use crate::{
    authority::{HOST_CERTIFICATE_SECS, sign_host},
    context::Context,
    decide::sign::Claim,
    host::credentials::HostCredentials,
};
use lictor_catalog::Subscribe;
use lictor_cluster::{
    node::data_dir::INVITED_CERTIFICATE_FILE,
    pki::{CertificateInfo, first_certificate},
};
use lictor_io::backoff::Backoff;
use lictor_rpc::HostAction;

/// Gets certificates from the authority of the invited agents.
pub struct Invited;

/// Interval at which the wall clock is compared with the end of the certificate. It is also the least time for which a
/// new one is kept, unless a rotation outdates it.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Source for Invited {
    const FILE: &'static str = INVITED_CERTIFICATE_FILE;
    const RETRIES: Retries = Retries {
        backoff: Backoff::doubling(Duration::from_millis(100), Duration::from_secs(30)).with_jitter(0.5, 1.0),
        restart_after_change: false,
        // The first attempts of a new agent fail until it has found the servers.
        quiet: 4,
    };
    const MESSAGES: Messages = Messages {
        rejected: "a server rejects the certificate of this agent; requesting a new one",
        not_signed: "no server has signed the certificate of this agent",
        not_stored: "cannot store the certificate of this agent; a restart needs a server",
        received: "received a certificate for this agent",
    };

    fn heading(context: &Context) -> String {
        let identity = context.cluster.identity();
        format!("# {:?} {:?} {}\n", identity.node_name, identity.datacenter, identity.server)
    }

    async fn request(context: &Context, former: Option<&CertificateInfo>) -> Result<Certificate, String> {
        let identity = context.cluster.identity();
        let credentials = context.credentials.as_ref().ok_or("tls.internal_rpc has no ca_file")?;
        let token = credentials.newest_token().unwrap_or_else(|| context.cluster.tokens().own());
        let created = credentials.key.request()?;
        let accept = |signed: String| {
            if !credentials.trusts_issuer(&first_certificate(&signed)?) {
                return Err("a server has an authority that a rotation has replaced".to_string());
            }
            parse_new(created.key.clone() + &signed, former, HOST_CERTIFICATE_SECS)
        };
        let mut problem = None;

        // A server signs its own certificate if it can.
        if let Some(raft) = context.cluster.raft().filter(|_| context.has_authority()) {
            let claim = Claim { token: &token, node: &identity.node_name, is_server: identity.server };
            let domain = context.settings.domain();
            let signed = sign_host(&raft.catalog(), claim, &created.request, &domain, now_secs());
            match signed.map_err(|error| error.to_string()).and_then(accept) {
                Ok(certificate) => return Ok(certificate),
                Err(error) => problem = Some(error),
            }
        }

        // A new server of another datacenter reaches the primary one only through the other servers of its own.
        let mut clients = Vec::new();
        match context.signers() {
            Ok(client) => clients.push(client),
            Err(error) => problem = Some(error.to_string()),
        }
        if identity.server && !context.has_authority() {
            clients.push(context.cluster.rpc().clone());
        }
        let action = HostAction::Sign {
            token,
            request: created.request.clone(),
            node: identity.node_name.clone(),
            is_server: identity.server,
        };
        ask_servers(&clients, &action.into(), &accept, problem).await
    }

    fn keep_time(info: &CertificateInfo) -> Duration {
        let is_due_already = is_due(info.not_after, HOST_CERTIFICATE_SECS, now_secs());
        if is_due_already { WRONG_CLOCK_PAUSE } else { CHECK_INTERVAL }
    }

    async fn due(context: &Context, held: &Held) {
        let Some(credentials) = &context.credentials else { return sleep(held.keep_time).await };
        let _is_still_current = timeout(held.keep_time, becomes_outdated(credentials)).await;
        // The agents that have joined together renew at different times.
        let delay_secs = fastrand::i64(0..HOST_CERTIFICATE_SECS / 10);
        let mut changes = credentials.changes();
        let mut is_current = credentials.has_current_certificate();
        while is_current
            && (held.outlasts_clock(HOST_CERTIFICATE_SECS)
                || !is_due(held.info.not_after + delay_secs, HOST_CERTIFICATE_SECS, now_secs()))
        {
            if timeout(CHECK_INTERVAL, changes.changed()).await.is_ok() {
                is_current = credentials.has_current_certificate();
            }
        }
        if !is_current {
            wait_for_turn(context, credentials).await;
        }
    }

    fn unblocks_requests(former: Option<&CertificateInfo>) -> bool {
        former.is_none_or(|info| info.not_after <= now_secs())
    }
}

/// Completes when new secrets outdate the certificate. A host and the server that signs may both have missed a rotation.
///
/// It never completes if the certificate is outdated already, because the same server may sign the next one.
async fn becomes_outdated(credentials: &HostCredentials) {
    let mut changes = credentials.changes();
    while credentials.has_current_certificate() && changes.changed().await.is_ok() {
        if !credentials.has_current_certificate() {
            return;
        }
    }
    pending().await
}
