//! gRPC probes: call `grpc.health.v1.Health/Check` once over HTTP/2.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use h2::client::SendRequest;
use hyper::{HeaderMap, Request, StatusCode, Version, header};
use prost::Message;
use tokio::time::timeout;

use super::{
    ProbeResult, connect,
    h2::{drive, handshake},
    target::split,
    text::percent_decoded,
    tls::{Protocol, Trust},
};
use crate::Tls;

/// Runs the probe. `target` is `host:port` or `host:port/service`.
pub async fn run_probe(target: &str, tls: Option<&Tls>, trust: &Trust, limit: Duration) -> ProbeResult {
    let result = timeout(limit, call_health_check(target, tls, trust, limit)).await;
    let on_timeout = |_| Err(CallError { code: DEADLINE_EXCEEDED, text: "context deadline exceeded".into() });
    match result.unwrap_or_else(on_timeout) {
        Ok(SERVING) => ProbeResult::passing(format!("gRPC check {target}: success")),
        Ok(other) => {
            let status_name = usize::try_from(other).ok().and_then(|at| SERVING_STATUS.get(at));
            ProbeResult::critical(format!("gRPC check {target}: {}", status_name.unwrap_or(&"UNKNOWN")))
        }
        Err(CallError { code, text }) => {
            let code = usize::try_from(code).ok().and_then(|at| CODES.get(at)).unwrap_or(&"Unknown");
            ProbeResult::critical(format!("rpc error: code = {code} desc = {text}"))
        }
    }
}

/// Error status of a call.
#[derive(Debug, PartialEq, Eq)]
struct CallError {
    code: u32,
    text: String,
}

const SERVING: u64 = 1;
const SERVING_STATUS: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];
/// Names of the gRPC status codes, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const UNKNOWN: u32 = 2;
const DEADLINE_EXCEEDED: u32 = 4;
const PERMISSION_DENIED: u32 = 7;
const UNIMPLEMENTED: u32 = 12;
const INTERNAL: u32 = 13;
const UNAVAILABLE: u32 = 14;
const UNAUTHENTICATED: u32 = 16;
/// Maximum size of a response; the rest is not read. A normal response has 7 bytes.
const BODY_BYTES_MAX: usize = 16 << 10;

async fn call_health_check(
    target: &str,
    tls: Option<&Tls>,
    trust: &Trust,
    limit: Duration,
) -> Result<u64, CallError> {
    let (address, service) = target.split_once('/').unwrap_or((target, ""));
    let dial_error = |error: String| {
        unavailable(format!("connection error: desc = \"transport: Error while dialing: {error}\""))
    };
    let (host, port) = split(address, "tcp").map_err(|error| dial_error(format!("dial tcp: {error}")))?;
    let stream =
        connect::open((host, port), tls, (trust, Protocol::Http2), limit).await.map_err(dial_error)?;
    let scheme = if tls.is_some() { "https" } else { "http" };
    // The interface of a link-local address has a meaning only on this host.
    let host = host.split('%').next().unwrap_or(host);
    let authority = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let request = Request::post(format!("{scheme}://{authority}/grpc.health.v1.Health/Check"))
        .version(Version::HTTP_2)
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, "Consul Health Check")
        .body(())
        .map_err(|error| CallError { code: INTERNAL, text: format!("{address}: {error}") })?;
    let (sender, connection) = handshake(stream).await.map_err(unavailable)?;
    let response =
        drive(connection, call(sender, request, encode_request(service))).await.map_err(unavailable)?;
    response.into_status()
}

/// The response to a call.
struct Response {
    status: StatusCode,
    body: BytesMut,
    headers: HeaderMap,
    trailers: HeaderMap,
}

async fn call(
    sender: SendRequest<Bytes>,
    request: Request<()>,
    message: Bytes,
) -> Result<Response, h2::Error> {
    let (response, mut upload) = sender.ready().await?.send_request(request, false)?;
    upload.send_data(message, true)?;
    let (head, mut download) = response.await?.into_parts();
    let mut body = BytesMut::new();
    while body.len() <= BODY_BYTES_MAX
        && let Some(data) = download.data().await
    {
        let data = data?;
        download.flow_control().release_capacity(data.len())?;
        body.extend_from_slice(&data);
    }
    let trailers = if body.len() > BODY_BYTES_MAX { None } else { download.trailers().await? };
    Ok(Response { status: head.status, body, headers: head.headers, trailers: trailers.unwrap_or_default() })
}

impl Response {
    fn into_status(self) -> Result<u64, CallError> {
        // A response without a message has its status in the headers instead of the trailers.
        let status_headers =
            [&self.trailers, &self.headers].into_iter().find(|headers| headers.contains_key(STATUS));
        let Some(status_headers) = status_headers else { return Err(self.missing_status_error()) };
        let text = |name| status_headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        match text(STATUS).parse() {
            Ok(0) => decode_status(&self.body)
                .ok_or(CallError { code: INTERNAL, text: "malformed response".into() }),
            Ok(code) => Err(CallError { code, text: percent_decoded(text("grpc-message")) }),
            Err(_) => {
                Err(CallError { code: UNKNOWN, text: format!("malformed grpc-status: {}", text(STATUS)) })
            }
        }
    }

    /// Returns the error for a response without a gRPC status. The server uses HTTP/2 but not gRPC.
    fn missing_status_error(&self) -> CallError {
        let code = match self.status.as_u16() {
            200 => {
                return CallError {
                    code: INTERNAL,
                    text: "server closed the stream without sending trailers".into(),
                };
            }
            400 => INTERNAL,
            401 => UNAUTHENTICATED,
            403 => PERMISSION_DENIED,
            404 => UNIMPLEMENTED,
            429 | 502..=504 => UNAVAILABLE,
            _ => UNKNOWN,
        };
        let reason = self.status.canonical_reason().unwrap_or_default();
        let text =
            format!("unexpected HTTP status code received from server: {} ({reason})", self.status.as_u16());
        CallError { code, text }
    }
}

const STATUS: &str = "grpc-status";

fn unavailable(text: String) -> CallError {
    CallError { code: UNAVAILABLE, text }
}

/// Encodes `HealthCheckRequest { string service = 1 }` with its gRPC frame. It equals prost's message for a `String`.
fn encode_request(service: &str) -> Bytes {
    let message = service.to_string().encode_to_vec();
    [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat().into()
}

/// Decodes `HealthCheckResponse { ServingStatus status = 1 }` with its gRPC frame. It equals prost's message for a `u64`.
pub(super) fn decode_status(framed: &[u8]) -> Option<u64> {
    let (&[compressed, a, b, c, d], rest) = framed.split_first_chunk::<5>()?;
    let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).ok()?;
    u64::decode(rest.get(..length).filter(|_| compressed == 0)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_encoded_and_decoded() {
        assert_eq!(&encode_request("")[..], [0; 5]);
        assert_eq!(&encode_request("web")[..], *b"\0\0\0\0\x05\x0a\x03web");
        assert_eq!(&encode_request(&"x".repeat(300))[..9], *b"\0\0\0\x01\x2f\x0a\xac\x02x");
        let table: [(&[u8], Option<u64>); 10] = [
            (b"\0\0\0\0\x02\x08\x01", Some(1)),
            (b"\0\0\0\0\x00", Some(0)),
            (b"\0\0\0\0\x07\x12\x01x\x10\x05\x08\x02", Some(2)),
            (b"\0\0\0\0\x0f\x09\0\0\0\0\0\0\0\0\x0d\0\0\0\0\x08", None),
            (b"\0\0\0\0\x10\x11\0\0\0\0\0\0\0\0\x15\0\0\0\0\x08\x03", Some(3)),
            (b"\x01\0\0\0\x02\x08\x01", None),
            (b"\0\0\0\0\x03\x08\x01", None),
            (b"\0\0\0\0\x02\x12\x05", None),
            (b"\0\0\0\0\x0b\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff", None),
            (b"\0\0", None),
        ];
        for (bytes, status) in table {
            assert_eq!(decode_status(bytes), status, "{bytes:?}");
        }
    }
}
