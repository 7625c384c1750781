//! Sends one HTTP request to an identity provider.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request, Response,
    header::{ACCEPT, HOST, HeaderValue},
};
use rustls::{
    DEFAULT_VERSIONS,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use lictor_io::net::{
    AnyStream, Stream,
    http1::{self, RequestError, read_body},
    tls::{TrustedServers, checked_trust_store, client_config, explain, provider},
};

/// Maximum size of a response. Larger ones are errors.
const BODY_BYTES_MAX: usize = 1 << 20;
const TOO_LATE: &str = "the server did not respond in time";

/// Sends a request to a URL, and follows no redirect. The body is read only if the status is a success. `authorities`
/// is as for [`trusted`].
pub async fn exchange(
    url: &Url,
    authorities: &str,
    mut request: Request<Full<Bytes>>,
    deadline: Instant,
) -> Result<Response<Bytes>, String> {
    let (target, host) =
        (&url[Position::BeforePath..Position::AfterQuery], &url[Position::BeforeHost..Position::AfterPort]);
    *request.uri_mut() = target.parse().map_err(|_| "the URL has an invalid path")?;
    request.headers_mut().insert(HOST, host.parse().map_err(|_| "the URL has an invalid host")?);
    request.headers_mut().insert(ACCEPT, HeaderValue::from_static("application/json"));
    timeout_at(deadline, send(url, authorities, request, deadline))
        .await
        .unwrap_or_else(|_| Err(TOO_LATE.into()))
}

async fn send(
    url: &Url,
    authorities: &str,
    request: Request<Full<Bytes>>,
    deadline: Instant,
) -> Result<Response<Bytes>, String> {
    let host = url.host_str().ok_or("the URL has no host")?.trim_matches(['[', ']']);
    let port = url.port_or_known_default().ok_or("the URL has no port")?;
    let stream = Stream::connect_to_host(host, port).await.map_err(|error| error.to_string())?;
    let stream: AnyStream = match url.scheme() {
        "http" => Box::new(stream),
        "https" => {
            let config = client_config(trusted(authorities)?, None, provider(), DEFAULT_VERSIONS);
            let config = Arc::new(config.map_err(|error| error.to_string())?);
            let name = ServerName::try_from(host.to_string()).map_err(|error| error.to_string())?;
            let connected = TlsConnector::from(config).connect(name, stream).await;
            Box::new(connected.map_err(|error| explain(&error))?)
        }
        other => return Err(format!("unsupported protocol scheme {other:?}")),
    };
    http1::exchange(stream, request, deadline, async |response| {
        let response = response.map_err(|error| match error {
            RequestError::Timeout => TOO_LATE.to_string(),
            RequestError::Hyper(error) => error.to_string(),
        })?;
        let (head, body) = response.into_parts();
        if !head.status.is_success() {
            return Ok(Response::from_parts(head, Bytes::new()));
        }
        let body = read_body(body, BODY_BYTES_MAX).await.map_err(|error| error.to_string())?;
        Ok(Response::from_parts(head, body))
    })
    .await
}

/// Returns the servers that have a certificate of these authorities, which are in PEM. If the text is empty, the
/// authorities of the operating system apply.
pub fn trusted(authorities: &str) -> Result<TrustedServers, String> {
    if authorities.is_empty() {
        return Ok(TrustedServers::OfSystem);
    }
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(authorities.as_bytes()).collect();
    let certificates = certificates.map_err(|error| format!("invalid CA certificate: {error}"))?;
    let store =
        checked_trust_store(certificates).map_err(|error| format!("invalid CA certificate: {error}"))?;
    Ok(TrustedServers::Of(store.into()))
}
