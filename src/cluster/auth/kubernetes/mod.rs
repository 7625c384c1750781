//! Auth methods of the type `kubernetes`: their settings, and the TokenReview with which the API server of a cluster
//! names the owner of a token.
//!
//! The module `reviews` sends the requests and limits them. This file does no I/O.

pub mod reviews;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Method, Request,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue},
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde_json::{Value, json};
use url::Url;

use super::{claims::ServiceAccount, provider::trusted};
use lictor_catalog::syntax::decode::{from_body, keys};

/// What responses contain instead of a secret that the caller may not see.
const HIDDEN: &str = "<hidden>";
/// Maximum size of the token with which a client logs in. The API server is not asked about a larger one.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// The settings of an auth method, from its `Config` object.
#[derive(Debug)]
pub struct KubernetesConfig {
    /// URL of the collection of TokenReviews.
    url: Url,
    /// The authorities of the API server in PEM.
    authorities: String,
    /// The header `Authorization`. It is marked as sensitive, so that its debug format hides it.
    authorization: HeaderValue,
}

/// Why the token of a client has no service account.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReviewError {
    #[error("the bearer token is not a JWT of at most {TOKEN_BYTES_MAX} bytes")]
    Malformed,
    #[error("Kubernetes does not accept the bearer token")]
    Refused,
    #[error("the bearer token does not belong to a service account")]
    NoServiceAccount,
    /// The details are only in the log, because any client receives this error.
    #[error("Kubernetes cannot review the bearer token; see the log of the leader")]
    Unavailable,
    #[error("too many logins wait for Kubernetes; try again later")]
    Busy,
}

keys! {
    struct ConfigBody { host: String, authorities: String = "CACert", token: String = "ServiceAccountJWT" }
}

impl KubernetesConfig {
    /// Reads the `Config` object of an auth method.
    ///
    /// # Errors
    /// If a setting is missing or invalid. The text never contains the token.
    pub fn parse(json: &str) -> Result<KubernetesConfig, String> {
        let ConfigBody { host, authorities, token } =
            from_body(json.as_bytes()).map_err(|error| format!("error decoding config: {error}"))?;
        let url = review_url(&host)
            .ok_or("Config.Host must be a host, HOST:PORT, or an https URL without a user or query")?;
        if !authorities.is_empty() && CertificateDer::pem_slice_iter(authorities.as_bytes()).next().is_none()
        {
            return Err("Config.CACert contains no certificate in PEM".into());
        }
        trusted(&authorities).map_err(|fault| format!("Config.CACert: {fault}"))?;
        let token = token.trim();
        if token == HIDDEN {
            return Err(format!(
                "Config.ServiceAccountJWT is {HIDDEN}; reading the real one needs acl:write"
            ));
        }
        let mut authorization = match HeaderValue::from_bytes(format!("Bearer {token}").as_bytes()) {
            Ok(header) if !token.is_empty() => header,
            _ => return Err("Config.ServiceAccountJWT must be a token that may create TokenReviews".into()),
        };
        authorization.set_sensitive(true);
        Ok(KubernetesConfig { url, authorities, authorization })
    }

    /// Returns a `Config` object in which only the settings that are known to be public have their values.
    pub fn without_secret(json: &str) -> String {
        let mut settings: serde_json::Map<String, Value> = serde_json::from_str(json).unwrap_or_default();
        for (key, value) in &mut settings {
            if !["Host", "CACert"].iter().any(|public| public.eq_ignore_ascii_case(key)) {
                *value = HIDDEN.into();
            }
        }
        Value::Object(settings).to_string()
    }

    /// Returns the request that asks for the owner of a client's token. Tokens of service accounts are always JWTs.
    fn request(&self, token: &str) -> Result<Request<Full<Bytes>>, ReviewError> {
        if token.len() > TOKEN_BYTES_MAX || token.split('.').count() != 3 {
            return Err(ReviewError::Malformed);
        }
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
        let mut request = Request::new(Full::from(review.to_string()));
        *request.method_mut() = Method::POST;
        request.headers_mut().insert(AUTHORIZATION, self.authorization.clone());
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Ok(request)
    }
}

/// Returns the URL of the TokenReviews at an API server. It must use HTTPS, because each request contains two secrets.
fn review_url(host: &str) -> Option<Url> {
    let base = if host.contains("://") { host.into() } else { format!("https://{host}") };
    let mut url = Url::parse(&base).ok()?;
    let is_plain = url.username().is_empty() && url.password().is_none() && url.query().is_none();
    url.path_segments_mut().ok()?.pop_if_empty().extend([
        "apis",
        "authentication.k8s.io",
        "v1",
        "tokenreviews",
    ]);
    (url.scheme() == "https" && is_plain).then_some(url)
}

/// Returns the service account that a completed TokenReview names. The API server completes it also for an invalid token.
pub(super) fn service_account(review: &Value) -> Result<ServiceAccount, ReviewError> {
    let status = &review["status"];
    if status["authenticated"] != true {
        return Err(ReviewError::Refused);
    }
    let text = |key: &str| status["user"][key].as_str().unwrap_or_default();
    match text("username").split(':').collect::<Vec<_>>()[..] {
        ["system", "serviceaccount", namespace, name] if !namespace.is_empty() && !name.is_empty() => {
            Ok(ServiceAccount { namespace: namespace.into(), name: name.into(), uid: text("uid").into() })
        }
        _ => Err(ReviewError::NoServiceAccount),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_a_name_or_an_https_url() {
        for (host, expected) in [
            ("k8s.example", Some("https://k8s.example")),
            ("k8s.example:6443", Some("https://k8s.example:6443")),
            ("[2001:db8::1]:6443", Some("https://[2001:db8::1]:6443")),
            ("https://k8s.example/clusters/a/", Some("https://k8s.example/clusters/a")),
            ("http://k8s.example", None),
            ("https://user:password@k8s.example", None),
            ("https://k8s.example/?a=b", None),
            ("", None),
        ] {
            let expected = expected.map(|base| format!("{base}/apis/authentication.k8s.io/v1/tokenreviews"));
            assert_eq!(review_url(host).map(String::from), expected, "{host}");
        }
    }

    #[test]
    fn token_is_hidden_in_any_spelling_of_its_key() {
        let json = r#"{"host":"k8s.example","serviceaccountjwt":"s.e.cret\n"}"#;
        let config = KubernetesConfig::parse(json).unwrap();
        assert_eq!(config.authorization, "Bearer s.e.cret");
        assert!(!format!("{config:?}").contains("s.e.cret"));
        assert_eq!(
            KubernetesConfig::without_secret(json),
            r#"{"host":"k8s.example","serviceaccountjwt":"<hidden>"}"#
        );
    }
}
