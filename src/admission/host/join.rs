//! Talks to the servers of an invitation. No secret is sent before a server has proved that it belongs to the authority
//! in the invitation.

use std::{
    cell::Cell,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use rustls::{DEFAULT_VERSIONS, pki_types::CertificateDer};
use tokio::time::Instant;

use crate::{InvitationLine, authority::certificate_pem};
use lictor_io::{
    net::tls::{TrustedServers, client_config, provider, trust_store},
    pace::{STEADY, wait_until},
};
use lictor_rpc::{
    ConnectBack, ConnectedBack, HostAction, HostRequest, HostResponse, Unanswered, Wait, ask_any,
};

pub struct JoinError {
    pub text: String,
    /// Whether a server may have executed the request.
    pub is_unsure: bool,
    /// Whether the leader has said that no earlier request has had an effect either.
    pub is_final: bool,
}

/// Time for which the servers are asked again, for example during an election.
const RETRY_TIME: Duration = Duration::from_secs(20);
const OTHER_AUTHORITY: &str = "it has another authority than the invitation, so the secret was not sent to it; `lictor rotate` ends all invitations";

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
    let is_unsure = Cell::new(false);
    let has_false_server = Cell::new(false);
    let ask = async |server| {
        let named = named_authorities(line, server).await?;
        let named = named.ok_or(OTHER_AUTHORITY).inspect_err(|_| has_false_server.set(true))?;
        let was_unsure = is_unsure.replace(true);
        Ok(match exchange(line, server, trusting(&named), action.clone()).await? {
            HostResponse::Refused(text) => Err(JoinError { text, is_unsure: false, is_final: true }),
            HostResponse::Deferred(text) => Err(JoinError { text, is_unsure: was_unsure, is_final: false }),
            response => Ok((response, named.iter().map(|der| certificate_pem(der)).collect())),
        })
    };
    let give_up = |Unanswered(failures)| {
        let mut text = "no server has accepted the invitation:".to_string();
        for (server, reason) in failures {
            text += &format!("\n  {server}: {}", reason.replace(char::is_control, " "));
        }
        JoinError { text, is_unsure: is_unsure.get(), is_final: false }
    };
    let ask_each = async || match ask_any(&line.servers, Wait::HELD, &ask).await.map_err(give_up) {
        Err(error) if has_false_server.get() && !error.is_unsure => Ok(Err(error)),
        result => result,
    };
    wait_until(RETRY_TIME.max(deadline - Instant::now()), STEADY, ask_each).await?
}

/// Asks one server after the other to connect to this host. Returns the first result, or `None` if no server runs the test.
pub async fn connect_back(
    line: &InvitationLine,
    request: &ConnectBack,
) -> Option<(SocketAddr, ConnectedBack)> {
    let ask = async |server| {
        let named = named_authorities(line, server).await?.ok_or(OTHER_AUTHORITY)?;
        match exchange(line, server, trusting(&named), HostAction::ConnectBack(request.clone())).await? {
            HostResponse::ConnectedBack(result) => Ok((server, result)),
            _ => Err("it has not run the test".to_string()),
        }
    };
    ask_any(&line.servers, Wait::HELD, ask).await.ok()
}

/// Returns the authorities of a server as DER. `None` if they are not those of the invitation.
async fn named_authorities(
    line: &InvitationLine,
    server: SocketAddr,
) -> Result<Option<Vec<Vec<u8>>>, String> {
    Ok(match exchange(line, server, TrustedServers::All, HostAction::Authorities).await? {
        HostResponse::Authorities(all) => line.named_among(all),
        _ => None,
    })
}

fn trusting(authorities: &[Vec<u8>]) -> TrustedServers {
    TrustedServers::Of(trust_store(authorities.iter().map(|der| CertificateDer::from(&der[..]))).into())
}

async fn exchange(
    line: &InvitationLine,
    server: SocketAddr,
    trusted: TrustedServers,
    action: HostAction,
) -> Result<HostResponse, String> {
    let config =
        client_config(trusted, None, provider(), DEFAULT_VERSIONS).map_err(|error| error.to_string())?;
    HostRequest::from(action)
        .send_with(Ipv4Addr::UNSPECIFIED.into(), Arc::new(config), &line.server_name, server)
        .await
}
