//! Sends one query to one recursor: over UDP, and again over TCP if the response is truncated, or over an encrypted
//! connection.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{self, error::Elapsed},
};

use super::{
    codec::{LoopMarker, ParsedResponse, Question, UDP_READ_BYTES},
    connections::Connections,
    extended_error::ReportedError,
    response::Response,
};
use crate::{
    protocol::padding::{self, QUERY_BLOCK_BYTES},
    settings::{Protocol, Recursor},
};
use lictor_io::{
    net::{Datagram, Stream, unspecified_address},
    random,
};

/// Reason why a recursor has no usable response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryError {
    /// The recursor is unreachable or did not respond in time.
    NoResponse,
    /// The response is an error or malformed.
    Unusable(Option<ReportedError>),
}

/// Returns the response of a recursor. `timeout` applies to UDP and TCP separately. If the recursor does not
/// understand EDNS, the query is repeated without an OPT record (RFC 6891 §7).
pub async fn ask(
    connections: &Arc<Connections>,
    recursor: &Recursor,
    question: &Question,
    marker: Option<&LoopMarker>,
    timeout: Duration,
) -> Result<Response, QueryError> {
    let ask = |marker| ask_with_marker(connections, recursor, question, marker, timeout);
    let parsed = match ask(marker).await {
        Ok(Ok(ParsedResponse::NotUnderstood)) if marker.is_some() => ask(None).await,
        parsed => parsed,
    };
    match parsed {
        Ok(Ok(ParsedResponse::Usable(message))) => Ok(message),
        Ok(Ok(ParsedResponse::Unusable(error))) => Err(QueryError::Unusable(error)),
        Ok(Ok(_)) => Err(QueryError::Unusable(None)),
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => Err(QueryError::Unusable(None)),
        Ok(Err(_)) | Err(_) => Err(QueryError::NoResponse),
    }
}

async fn ask_with_marker(
    connections: &Arc<Connections>,
    recursor: &Recursor,
    question: &Question,
    marker: Option<&LoopMarker>,
    timeout: Duration,
) -> Result<io::Result<ParsedResponse>, Elapsed> {
    let to = recursor.addr;
    if let Protocol::Tcp | Protocol::Inherited { needs_tcp: true } = recursor.protocol {
        return time::timeout(timeout, ask_tcp(to, question, marker)).await;
    }
    if let Protocol::Tls(_) | Protocol::Https(..) = recursor.protocol {
        return time::timeout(timeout, ask_encrypted(connections, recursor, question, marker, timeout)).await;
    }
    match time::timeout(timeout, ask_udp(to, question, marker)).await {
        Ok(Ok(ParsedResponse::Truncated)) => time::timeout(timeout, ask_tcp(to, question, marker)).await,
        parsed => parsed,
    }
}

/// Queries over UDP and ignores unrelated packets. To forge a response, an attacker must guess the port and
/// the ID in time.
async fn ask_udp(
    to: SocketAddr,
    question: &Question,
    marker: Option<&LoopMarker>,
) -> io::Result<ParsedResponse> {
    let socket = Datagram::connect(unspecified_address(to), to).await?;
    let id = random_id();
    socket.send(&question.packet(id, marker)).await?;
    let mut packet = vec![0; UDP_READ_BYTES];
    loop {
        let length = socket.recv(&mut packet).await?;
        let parsed = question.parse_response(id, &packet[..length]);
        if parsed != ParsedResponse::Unrelated {
            return Ok(parsed);
        }
    }
}

async fn ask_tcp(
    to: SocketAddr,
    question: &Question,
    marker: Option<&LoopMarker>,
) -> io::Result<ParsedResponse> {
    let mut stream = Stream::connect(to).await?;
    let id = random_id();
    let packet = question.packet(id, marker);
    let length = u16::try_from(packet.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), &packet[..]].concat()).await?;
    let mut reply = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut reply).await?;
    Ok(question.parse_response(id, &reply))
}

/// Sends a query over an encrypted connection. Its ID need not be random, because the recursor is authenticated.
async fn ask_encrypted(
    connections: &Arc<Connections>,
    recursor: &Recursor,
    question: &Question,
    marker: Option<&LoopMarker>,
    timeout: Duration,
) -> io::Result<ParsedResponse> {
    let mut query = question.packet(0, marker);
    padding::pad(&mut query, QUERY_BLOCK_BYTES);
    let response = connections.exchange(recursor, query, timeout).await?;
    Ok(question.parse_response(0, &response))
}

/// Returns a random number that attackers cannot predict.
fn random_id() -> u16 {
    let [first, second, ..] = random::id().into_bytes();
    u16::from_be_bytes([first, second])
}
