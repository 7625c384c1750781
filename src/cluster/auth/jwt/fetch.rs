//! Reads the public keys of an identity provider over HTTP.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::{Request, header::LOCATION};
use serde_json::Value;
use tokio::time::Instant;
use url::Url;

use super::{
    JwtConfig, KeySource,
    keys::{self, Key},
};
use crate::auth::provider::exchange;

/// Time limit for each request, with its redirects.
const DEADLINE: Duration = Duration::from_secs(10);
/// Maximum number of redirects after a request. A further one is an error.
const REDIRECTS_MAX: usize = 10;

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
    follow_redirects(url, authorities).await.map_err(|fault| format!("{url}: {fault}"))
}

async fn follow_redirects(url: &str, authorities: &str) -> Result<Bytes, String> {
    let mut url = Url::parse(url).map_err(|error| error.to_string())?;
    let deadline = Instant::now() + DEADLINE;
    for _ in 0..=REDIRECTS_MAX {
        let response = exchange(&url, authorities, Request::default(), deadline).await?;
        match (response.status().as_u16(), response.headers().get(LOCATION)) {
            (301..=303 | 307 | 308, Some(location)) => {
                url = redirect_target(&url, &String::from_utf8_lossy(location.as_bytes()))?;
            }
            (200, _) => return Ok(response.into_body()),
            _ => return Err(format!("the server responded with status {}", response.status())),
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
