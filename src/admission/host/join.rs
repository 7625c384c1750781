//! Talks to the servers of an invitation. No secret is sent before a server has proved that it belongs to the authority
//! in the invitation.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rustls::{DEFAULT_VERSIONS, RootCertStore, pki_types::CertificateDer};
use tokio::time::{Instant, sleep, timeout};

use crate::{InvitationLine, authority::certificate_pem};
use lictor_io::net::tls::{TrustedServers, client_config, provider};
use lictor_rpc::{HostAction, HostRequest, HostResponse};

pub struct JoinError {
    pub text: String,
    /// Whether a server may have executed the request.
    pub is_unsure: bool,
    /// Whether the leader has said that no earlier request has had an effect either.
    pub is_final: bool,
}

/// Time limit for each request.
const SERVER_WAIT: Duration = Duration::from_secs(8);
/// Time for which the servers are asked again, for example during an election.
const RETRY_TIME: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Sends a request that can be repeated. Returns the response, and the authorities of the servers as PEM.
pub async fn send(line: &InvitationLine, action: HostAction) -> Result<(HostResponse, String), JoinError> {
    send_until(line, action, Instant::now()).await
}

/// Works like [`send`], but keeps asking servers that cannot decide at least until `deadline`.
pub async fn send_until(
    line: &InvitationLine,
    action: HostAction,
    deadline: Instant,
) -> Result<(HostResponse, String), JoinError> {
    let deadline = deadline.max(Instant::now() + RETRY_TIME);
    let mut is_unsure = false;
    loop {
        let (mut problems, mut has_false_server) = (Vec::new(), false);
        for server in &line.servers {
            let offered = exchange(line, *server, TrustedServers::All, HostAction::Authorities).await;
            let named = offered.map(|response| match response {
                HostResponse::Authorities(all) => line.named_among(all),
                _ => None,
            });
            let problem = match named {
                Ok(Some(all)) => {
                    let mut roots = RootCertStore::empty();
                    roots.add_parsable_certificates(all.iter().map(|der| CertificateDer::from(&der[..])));
                    match exchange(line, *server, TrustedServers::Of(roots.into()), action.clone()).await {
                        Ok(HostResponse::Refused(text)) => {
                            return Err(JoinError { text, is_unsure: false, is_final: true });
                        }
                        Ok(HostResponse::Deferred(text)) => {
                            return Err(JoinError { text, is_unsure, is_final: false });
                        }
                        Ok(response) => {
                            return Ok((response, all.iter().map(|der| certificate_pem(der)).collect()));
                        }
                        Err(error) => {
                            is_unsure = true;
                            error
                        }
                    }
                }
                Ok(None) => {
                    has_false_server = true;
                    "it has another authority than the invitation, so the secret was not sent to it; `lictor rotate` ends all invitations".into()
                }
                Err(error) => error,
            };
            problems.push(format!("\n  {server}: {}", problem.replace(char::is_control, " ")));
        }
        if Instant::now() >= deadline || has_false_server && !is_unsure {
            return Err(JoinError {
                text: format!("no server has accepted the invitation:{}", problems.concat()),
                is_unsure,
                is_final: false,
            });
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn exchange(
    line: &InvitationLine,
    server: SocketAddr,
    trusted: TrustedServers,
    action: HostAction,
) -> Result<HostResponse, String> {
    let config =
        client_config(trusted, None, provider(), DEFAULT_VERSIONS).map_err(|error| error.to_string())?;
    let request = HostRequest { action, origin: None, id: None };
    let response = timeout(SERVER_WAIT, request.send_with(Arc::new(config), &line.server_name, server)).await;
    response.map_err(|_| "it did not respond in time")?
}
