//! Reads the public keys of an identity provider over HTTP.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Request, StatusCode,
    header::{ACCEPT, HOST, LOCATION},
};
use hyper_util::rt::TokioIo;
use rustls::{
    DEFAULT_VERSIONS, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use serde_json::Value;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;
use url::{Position, Url};

use super::{
    JwtConfig, KeySource,
    keys::{self, Key},
};
use lictor_io::net::{
    Stream,
    http1::{RequestError, send_request},
    tls::{TrustedServers, client_config, explain, provider},
};

/// Time limit for each request, with its redirects.
const DEADLINE: Duration = Duration::from_secs(10);
/// Maximum size of a response. Larger ones are errors.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum number of redirects after a request. A further one is an error.
const REDIRECTS_MAX: usize = 10;

enum Fetched {
    Body(Bytes),
    /// A redirect, with its `Location` header.
    Redirect(String),
}

/// Returns the public keys for an auth method.
///
/// # Errors
/// If the identity provider does not respond with valid keys. The text names the setting with the URL.
pub fn keys(config: &JwtConfig) -> BoxFuture<'_, Result<Vec<Key>, String>> {
    Box::pin(async move {
        match &config.keys {
            KeySource::Static(keys) => keys::of_pem(keys),
            KeySource::KeySet { url, authorities } => {
                let keys = get(url, authorities).await.and_then(|json| keys::of_key_set(&json));
                keys.map_err(|fault| format!("error checking JWKSURL: {fault}"))
            }
            KeySource::Discovery { url, authorities } => {
                let keys = discover(url, authorities).await;
                keys.map_err(|fault| format!("error checking OIDCDiscoveryURL: {fault}"))
            }
        }
    })
}

async fn discover(issuer: &str, authorities: &str) -> Result<Vec<Key>, String> {
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let json = get(&url, authorities).await?;
    let provider: Value = serde_json::from_slice(&json).map_err(|error| format!("{url}: {error}"))?;
    let found = provider["issuer"].as_str().unwrap_or_default();
    if found != issuer {
        return Err(format!("{url}: found the issuer {found:?}, expected {issuer:?}"));
    }
    let key_set = provider["jwks_uri"].as_str().ok_or_else(|| format!("{url}: jwks_uri is missing"))?;
    keys::of_key_set(&get(key_set, authorities).await?)
}

/// Sends a GET request. `authorities` contains the certificates that the server may use, in PEM. If it is empty, those
/// of the operating system apply.
async fn get(url: &str, authorities: &str) -> Result<Bytes, String> {
    let result = timeout(DEADLINE, follow_redirects(url, authorities)).await;
    result
        .unwrap_or_else(|_| Err("the server did not respond in time".into()))
        .map_err(|fault| format!("{url}: {fault}"))
}

async fn follow_redirects(url: &str, authorities: &str) -> Result<Bytes, String> {
    let mut url = Url::parse(url).map_err(|error| error.to_string())?;
    for _ in 0..=REDIRECTS_MAX {
        match exchange(&url, authorities).await? {
            Fetched::Body(body) => return Ok(body),
            Fetched::Redirect(location) => url = redirect_target(&url, &location)?,
        }
    }
    Err(format!("stopped after {REDIRECTS_MAX} redirects"))
}

/// Returns the URL to which a redirect leads. It must not leave HTTPS, because others could then replace the keys.
pub(super) fn redirect_target(from: &Url, location: &str) -> Result<Url, String> {
    let to = from.join(location).map_err(|error| format!("invalid redirect to {location:?}: {error}"))?;
    if from.scheme() == "https" && to.scheme() != "https" {
        return Err(format!("found a redirect to {location:?}; expected one to an https URL"));
    }
    Ok(to)
}

async fn exchange(url: &Url, authorities: &str) -> Result<Fetched, String> {
    let host = url.host_str().ok_or("the URL has no host")?.trim_matches(['[', ']']);
    let port = url.port_or_known_default().ok_or("the URL has no port")?;
    let stream = Stream::connect_to_host(host, port).await.map_err(|error| error.to_string())?;
    let stream = match url.scheme() {
        "http" => Either::Left(stream),
        "https" => {
            let config = client_config(trusted(authorities)?, None, provider(), DEFAULT_VERSIONS);
            let config = Arc::new(config.map_err(|error| error.to_string())?);
            let name = ServerName::try_from(host.to_string()).map_err(|error| error.to_string())?;
            let connected = TlsConnector::from(config).connect(name, stream).await;
            Either::Right(Box::new(connected.map_err(|error| explain(&error))?))
        }
        other => return Err(format!("unsupported protocol scheme {other:?}")),
    };
    let request = Request::get(&url[Position::BeforePath..Position::AfterQuery])
        .header(HOST, &url[Position::BeforeHost..Position::AfterPort])
        .header(ACCEPT, "application/json")
        .body(Full::default())
        .map_err(|error| error.to_string())?;
    let deadline = Instant::now() + DEADLINE;
    send_request(TokioIo::new(stream), request, deadline, async |response| {
        let response = response.map_err(|error| match error {
            RequestError::Timeout => "the server did not respond in time".to_string(),
            RequestError::Hyper(error) => error.to_string(),
        })?;
        if let (301..=303 | 307 | 308, Some(location)) =
            (response.status().as_u16(), response.headers().get(LOCATION))
        {
            return Ok(Fetched::Redirect(String::from_utf8_lossy(location.as_bytes()).into_owned()));
        }
        if response.status() != StatusCode::OK {
            return Err(format!("the server responded with status {}", response.status()));
        }
        let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
        body.map(|body| Fetched::Body(body.to_bytes())).map_err(|error| error.to_string())
    })
    .await
}

fn trusted(authorities: &str) -> Result<TrustedServers, String> {
    if authorities.is_empty() {
        return Ok(TrustedServers::OfSystem);
    }
    let mut store = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(authorities.as_bytes()) {
        let certificate = certificate.map_err(|error| format!("invalid CA certificate: {error}"))?;
        store.add(certificate).map_err(|error| format!("invalid CA certificate: {error}"))?;
    }
    Ok(TrustedServers::Of(store.into()))
}
