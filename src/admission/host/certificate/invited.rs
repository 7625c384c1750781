//! The certificates of an invited agent. It proves its identity with the token and the key of its host, so it also gets a new
//! certificate after the old one has expired.

use std::{iter::repeat, time::Duration};

use tokio::time::{sleep, timeout};

use super::renewal::{Certificate, Held, Messages, Retries, SERVER_WAIT, Source, WRONG_CLOCK_PAUSE};
use crate::{
    authority::{HOST_CERTIFICATE_SECS, sign_host},
    context::{Context, addresses},
    decide::sign::Claim,
};
use lictor_catalog::Subscribe;
use lictor_cluster::{
    data_dir::INVITED_CERTIFICATE_FILE,
    pki::{CertificateInfo, first_certificate},
};
use lictor_io::{backoff::Backoff, clock};
use lictor_rpc::{HostAction, HostRequest, HostResponse};

/// Gets certificates from the authority of the invited agents.
pub struct Invited;

/// Interval at which the wall clock is compared with the end of the certificate. It is also the least time for which a
/// new one is kept.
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
        let keeper = context.keeper.as_ref().ok_or("tls.internal_rpc has no ca_file")?;
        let token = keeper.newest_token().unwrap_or_else(|| context.cluster.tokens().own());
        let created = keeper.key.request()?;
        let accept = |signed: String| {
            if !keeper.trusts_issuer(&first_certificate(&signed)?) {
                return Err("a server has an authority that a rotation has replaced".to_string());
            }
            let certificate = Certificate::parse(created.key.clone() + &signed)?;
            let former_end_secs = former.map(|info| info.not_after);
            match is_step_back(certificate.info.not_after, former_end_secs, now_secs()) {
                true => Err("the clock of a server is behind".to_string()),
                false => Ok(certificate),
            }
        };
        let mut problem = "no server is known".to_string();

        // A server of the primary datacenter has the authority itself.
        if let Some(raft) = context.cluster.raft().filter(|_| context.is_in_primary()) {
            let claim = Claim { token: &token, node: &identity.node_name, is_server: identity.server };
            let domain = context.settings.domain();
            let signed = sign_host(&raft.catalog(), claim, &created.request, &domain, now_secs());
            match signed.map_err(|error| error.to_string()).and_then(accept) {
                Ok(certificate) => return Ok(certificate),
                Err(error) => problem = error,
            }
        }

        // A new server of another datacenter reaches the primary one only through the other servers of its own.
        let mut clients = Vec::new();
        match context.signers() {
            Ok(client) => clients.push(client),
            Err(error) => problem = error.to_string(),
        }
        if identity.server && !context.is_in_primary() {
            clients.push(context.cluster.rpc().clone());
        }
        let action = HostAction::Sign {
            token,
            request: created.request.clone(),
            node: identity.node_name.clone(),
            is_server: identity.server,
        };
        let request = HostRequest { action, origin: None, id: None };
        let servers = clients.iter().flat_map(|client| addresses(client).into_iter().zip(repeat(client)));
        for (server, client) in servers.collect::<Vec<_>>() {
            problem = match timeout(SERVER_WAIT, request.send(client.connector(), server)).await {
                Ok(Ok(HostResponse::Signed(signed))) => match accept(signed) {
                    Ok(certificate) => return Ok(certificate),
                    Err(error) => error,
                },
                Ok(Ok(HostResponse::Refused(reason))) => return Err(reason),
                Ok(Err(error)) => error,
                _ => format!("the server {server} did not respond in time"),
            };
        }
        Err(problem)
    }

    fn keep_time(info: &CertificateInfo) -> Duration {
        if is_due(info.not_after, now_secs()) { WRONG_CLOCK_PAUSE } else { CHECK_INTERVAL }
    }

    async fn due(context: &Context, held: &Held) {
        sleep(held.keep_time).await;
        let Some(keeper) = &context.keeper else { return };
        // The agents that have joined together renew at different times.
        let delay_secs = fastrand::i64(0..HOST_CERTIFICATE_SECS / 10);
        let mut changes = keeper.changes();
        let mut is_current = keeper.has_current_certificate();
        while is_current
            && (held.outlasts_clock(HOST_CERTIFICATE_SECS)
                || !is_due(held.info.not_after + delay_secs, now_secs()))
        {
            if timeout(CHECK_INTERVAL, changes.changed()).await.is_ok() {
                is_current = keeper.has_current_certificate();
            }
        }
    }

    fn unblocks_requests(former: Option<&CertificateInfo>) -> bool {
        former.is_none_or(|info| info.not_after <= now_secs())
    }
}

/// Returns whether a third of a certificate's life has passed, or a clock that was far ahead has signed it.
fn is_due(end_secs: i64, now_secs: i64) -> bool {
    !(HOST_CERTIFICATE_SECS * 2 / 3..HOST_CERTIFICATE_SECS * 2).contains(&(end_secs - now_secs))
}

/// Returns whether a new certificate is due already, and ends before the one that it would replace.
fn is_step_back(end_secs: i64, former_end_secs: Option<i64>, now_secs: i64) -> bool {
    is_due(end_secs, now_secs) && former_end_secs.is_some_and(|former| end_secs < former)
}

fn now_secs() -> i64 {
    clock::utc().timestamp()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_SECS: i64 = 24 * 60 * 60;

    #[test]
    fn certificate_is_due_after_a_third_of_its_life_or_if_it_ends_far_too_late() {
        for (days_left, expected) in
            [(90, false), (60, false), (59, true), (0, true), (-1, true), (179, false), (180, true)]
        {
            assert_eq!(is_due(1000 + days_left * DAY_SECS, 1000), expected, "{days_left}");
        }
    }

    #[test]
    fn due_certificate_does_not_replace_one_that_ends_later() {
        for (days_left, former_days_left, expected) in [
            (10, Some(50), true),
            (10, Some(5), false),
            (10, None, false),
            (90, Some(50), false),
            (90, Some(400), false),
        ] {
            let former_end_secs = former_days_left.map(|days| days * DAY_SECS);
            assert_eq!(is_step_back(days_left * DAY_SECS, former_end_secs, 0), expected, "{days_left}");
        }
    }
}
