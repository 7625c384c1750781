//! The certificate with which an invited agent serves HTTPS. Each one has a new key, because other agents recognize the key of the host.

use std::{sync::Arc, time::Duration};

use rustls::sign::CertifiedKey;
use tokio::time::{Instant, timeout};
use x509_parser::extensions::GeneralName;

use super::{
    renewal::{Certificate, Held, Messages, Retries, Source, WRONG_CLOCK_PAUSE},
    signing::{ask_servers, is_due, now_secs, parse_new},
    turn::wait_for_turn,
};
use crate::{
    authority::{HTTPS_CERTIFICATE_SECS, sign_https},
    context::Context,
    decide::https::statement,
};
use lictor_catalog::Subscribe;
use lictor_cluster::{
    node::data_dir::HTTPS_CERTIFICATE_FILE,
    pki::{CertificateInfo, first_certificate, key_pem, new_key, parse_certificate, request_pem},
};
use lictor_io::{backoff::Backoff, net::tls::Automatic, pace::SLOW};
use lictor_rpc::{HostAction, HostOrigin, HostRequest, HttpsRequest};

/// Gets certificates for HTTPS from the authority of the invited agents.
pub struct Https;

/// Time after which a certificate without an address is replaced. The other agent at that address may be gone.
const ADDRESS_PAUSE: Duration = Duration::from_secs(5 * 60);

impl Source for Https {
    const FILE: &'static str = HTTPS_CERTIFICATE_FILE;
    const RETRIES: Retries = Retries {
        backoff: Backoff::doubling(Duration::from_millis(250), Duration::from_secs(20)).with_jitter(0.5, 1.0),
        restart_after_change: false,
        // An upgraded host must register its key first.
        quiet: 5,
    };
    const MESSAGES: Messages = Messages {
        rejected: "",
        not_signed: "no server has signed the certificate for HTTPS",
        not_stored: "cannot store the certificate for HTTPS; after a restart, HTTPS needs a server",
        received: "received a certificate for HTTPS",
    };
    const IS_FOR_SERVERS: bool = false;

    fn fields(automatic: &mut Automatic) -> (&mut Option<Arc<CertifiedKey>>, &mut Option<String>) {
        (&mut automatic.https, &mut automatic.https_problem)
    }

    fn heading(context: &Context) -> String {
        let identity = context.cluster.identity();
        format!("# {:?} {:?} {}\n", identity.node_name, identity.datacenter, identity.advertise)
    }

    async fn request(context: &Context, former: Option<&CertificateInfo>) -> Result<Certificate, String> {
        wait_for_own_certificate(context).await;
        let identity = context.cluster.identity();
        let credentials = context.credentials.as_ref().ok_or("tls.internal_rpc has no ca_file")?;
        let key = new_key()?;
        let (request, key) = (request_pem(&key, Vec::new())?, key_pem(&key)?);
        let request = HttpsRequest {
            token: credentials.newest_token().unwrap_or_else(|| context.cluster.tokens().own()),
            node: identity.node_name.clone(),
            is_server: identity.server,
            host_key: credentials.key.public().into(),
            signature: credentials.key.sign(&statement(&request))?,
            request,
        };
        let accept = |signed: String| {
            if !credentials.has_current_issuer(&first_certificate(&signed)?) {
                return Err("a server has another authority than this agent".to_string());
            }
            parse_new(key.clone() + &signed, former, HTTPS_CERTIFICATE_SECS)
        };

        // A server states its address. That of a client agent is the one that a server of its datacenter sees.
        let origin = identity.server.then(|| HostOrigin {
            address: identity.advertise,
            datacenter: identity.datacenter.clone(),
            is_name_taken: false,
            is_address_shared: false,
        });
        let mut problem = None;
        if let Some((raft, origin)) =
            context.cluster.raft().filter(|_| context.has_authority()).zip(origin.as_ref())
        {
            let domain = context.settings.domain();
            let signed = sign_https(&raft.catalog(), (&request, origin), &domain, now_secs());
            match signed.map_err(|error| error.to_string()).and_then(accept) {
                Ok(certificate) => return Ok(certificate),
                Err(error) => problem = Some(error),
            }
        }

        let client = match identity.server {
            true => context.signers().map_err(|error| error.to_string())?,
            false => context.cluster.rpc().clone(),
        };
        let request = HostRequest { action: HostAction::SignHttps(request.into()), origin, id: None };
        ask_servers(&[client], &request, &accept, problem).await
    }

    fn keep_time(info: &CertificateInfo) -> Duration {
        let is_due_already = is_due(info.not_after, HTTPS_CERTIFICATE_SECS, now_secs());
        if is_due_already { WRONG_CLOCK_PAUSE } else { Duration::from_secs(1) }
    }

    async fn due(context: &Context, held: &Held) {
        let start = Instant::now();
        let (Some(credentials), Some(key)) = (&context.credentials, context.tls.automatic().https) else {
            return;
        };
        let Ok(certificate) = key.end_entity_cert() else { return };
        let (mut changes, has_address) = (credentials.changes(), has_address(certificate));
        // The agents that have joined together renew at different times.
        let end_secs = held.info.not_after + fastrand::i64(0..HTTPS_CERTIFICATE_SECS / 10);
        let mut is_current = credentials.has_current_issuer(certificate);
        while is_current
            && (start.elapsed() < held.keep_time
                || held.outlasts_clock(HTTPS_CERTIFICATE_SECS)
                || !is_due(end_secs, HTTPS_CERTIFICATE_SECS, now_secs()))
            && (has_address || start.elapsed() < ADDRESS_PAUSE)
        {
            if timeout(SLOW, changes.changed()).await.is_ok() {
                is_current = credentials.has_current_issuer(certificate);
            }
        }
        if !is_current {
            wait_for_turn(context, credentials).await;
        }
    }

    fn unblocks_requests(_: Option<&CertificateInfo>) -> bool {
        false
    }
}

/// Waits until the agent has its certificate for port 8300. Whatever prevents that is reported there.
async fn wait_for_own_certificate(context: &Context) {
    loop {
        let replaced = context.tls.replaced();
        if context.tls.automatic().own.is_some() {
            return;
        }
        replaced.await;
    }
}

fn has_address(certificate: &[u8]) -> bool {
    parse_certificate(certificate).is_ok_and(|parsed| {
        let names = parsed.subject_alternative_name().ok().flatten();
        names.is_some_and(|names| {
            names.value.general_names.iter().any(|name| matches!(name, GeneralName::IPAddress(_)))
        })
    })
}
