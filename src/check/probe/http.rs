//! HTTP probes: a 2xx response is passing, 429 is warning, and everything else is critical.
//!
//! Each run makes a new connection and uses no proxy, so that it tests the service itself.

use std::{io::Write, time::Duration};

use bytes::Bytes;
use flate2::write::GzDecoder;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::Incoming,
    ext::ReasonPhrase,
    header::{self, HeaderName, HeaderValue},
};
use tokio::time::{Instant, timeout_at};
use url::{Position, Url};

use super::{
    ProbeResult, connect,
    output::Tail,
    target::{parse_url, request_target, without_userinfo},
    text::{error_cause, percent_decoded},
    tls::{Protocol, Trust},
};
use crate::Tls;
use lictor_catalog::Status;
use lictor_io::net::http1::{RequestError, exchange};

/// The request of a check, as defined by the operator.
pub struct HttpProbe<'a> {
    pub url: &'a str,
    pub method: &'a str,
    pub header: &'a [(String, Vec<String>)],
    pub body: &'a str,
    pub follow_redirects: bool,
    pub tls: &'a Tls,
}

/// Maximum number of body bytes to read. The rest is ignored.
const BODY_BYTES_MAX: usize = 4 << 20;
/// Maximum number of redirects. With more, the check fails.
const REDIRECTS_MAX: usize = 10;
/// Headers that are not sent to another host after a redirect.
const HOST_HEADERS: [HeaderName; 4] =
    [header::HOST, header::AUTHORIZATION, header::COOKIE, header::WWW_AUTHENTICATE];

/// One request of a probe. Each redirect leads to another one.
struct Hop {
    url: Url,
    method: Method,
    headers: HeaderMap,
    body: Bytes,
}

enum Outcome {
    Completed(StatusCode, ProbeResult),
    Redirect(StatusCode, Url),
}

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("{0}")]
    Failed(String),
    /// The text may quote the path of a URL.
    #[error("{0}")]
    InvalidUrl(String),
}

impl HttpProbe<'_> {
    /// Sends the request and follows redirects. If the timeout expires while the body arrives, the status
    /// code and the received part of the body count.
    /// With `container_port`, a redirect to another address or port is critical.
    pub fn run<'a>(
        &'a self,
        container_port: Option<u16>,
        trust: &'a Trust,
        limit: Duration,
        output_bytes_max: usize,
    ) -> BoxFuture<'a, ProbeResult> {
        Box::pin(async move {
            match self.request(container_port, trust, limit, output_bytes_max).await {
                Ok((_, result)) => result,
                Err(error) => ProbeResult::critical(self.format_error(&error.to_string())),
            }
        })
    }

    /// Works like [`HttpProbe::run`] for a URL that is a secret. It returns only the status code, or an error without the URL.
    pub async fn deliver(&self, trust: &Trust, limit: Duration) -> Result<StatusCode, String> {
        match Box::pin(self.request(None, trust, limit, 0)).await {
            Ok((code, _)) => Ok(code),
            Err(ProbeError::Failed(reason)) => Err(reason),
            Err(ProbeError::InvalidUrl(_)) => Err("the URL or its redirect is invalid".into()),
        }
    }

    async fn request(
        &self,
        container_port: Option<u16>,
        trust: &Trust,
        limit: Duration,
        output_bytes_max: usize,
    ) -> Result<(StatusCode, ProbeResult), ProbeError> {
        let deadline = Instant::now() + limit;
        let mut hop = self.first_hop()?;
        for _ in 0..=REDIRECTS_MAX {
            let (code, to) = match self.send(&hop, trust, deadline, output_bytes_max).await? {
                Outcome::Completed(code, result) => return Ok((code, result)),
                Outcome::Redirect(code, to) => (code, to),
            };
            let to = at_published_port(to, container_port, &hop.url);
            if container_port.is_some() && !is_same_port(&hop.url, &to) {
                let to = without_userinfo(to.as_str());
                let text = format!("{code} leads to another address or port, which is not checked: {to}");
                return Err(ProbeError::InvalidUrl(text));
            }
            hop = hop.after_redirect(code, to);
        }
        Err(format!("stopped after {REDIRECTS_MAX} redirects").into())
    }

    fn first_hop(&self) -> Result<Hop, String> {
        let url = parse_url(self.url).map_err(|error| error.to_string())?;
        let method = Method::from_bytes(self.method.as_bytes()).map_err(|error| error.to_string())?;
        let headers = headers(&url, self.header)?;
        Ok(Hop { url, method, headers, body: Bytes::copy_from_slice(self.body.as_bytes()) })
    }

    async fn send(
        &self,
        hop: &Hop,
        trust: &Trust,
        deadline: Instant,
        output_bytes_max: usize,
    ) -> Result<Outcome, ProbeError> {
        let tls = match hop.url.scheme() {
            "http" => None,
            "https" => Some(self.tls),
            other => return Err(format!("unsupported protocol scheme {other:?}").into()),
        };
        let host = hop.url.host_str().ok_or_else(|| "no Host in request URL".to_string())?;
        let port = hop.url.port_or_known_default().unwrap_or(80);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let remaining = deadline.saturating_duration_since(Instant::now());
        let opened = connect::open((host, port), tls, (trust, Protocol::Any), remaining);
        let stream = timeout_at(deadline, opened).await.map_err(|_| timeout_message())??;
        let mut request = Request::new(Full::new(hop.body.clone()));
        *request.method_mut() = hop.method.clone();
        let path = request_target(&hop.url);
        *request.uri_mut() =
            path.parse().map_err(|error| ProbeError::InvalidUrl(format!("{path}: {error}")))?;
        *request.headers_mut() = hop.headers.clone();
        if hop.body.is_empty() && [Method::POST, Method::PUT, Method::PATCH].contains(&hop.method) {
            // Some servers respond with 411 to such a request without a length.
            request.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        exchange(Box::new(stream), request, deadline, async |response| {
            let response = response.map_err(|error| display_error(&error))?;
            match self.redirect_target(&hop.url, &response).map_err(ProbeError::InvalidUrl)? {
                Some(to) => Ok(Outcome::Redirect(response.status(), to)),
                None => Ok(Outcome::Completed(
                    response.status(),
                    self.read(hop, response, deadline, output_bytes_max).await,
                )),
            }
        })
        .await
    }

    fn redirect_target(&self, from: &Url, response: &Response<Incoming>) -> Result<Option<Url>, String> {
        let location = response.headers().get(header::LOCATION);
        let Some(location) = location.filter(|_| {
            self.follow_redirects && matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308)
        }) else {
            return Ok(None);
        };
        let location = String::from_utf8_lossy(location.as_bytes());
        let to = from.join(&location);
        to.map(Some).map_err(|error| {
            format!("failed to parse Location header {:?}: {error}", without_userinfo(&location))
        })
    }

    async fn read(
        &self,
        hop: &Hop,
        response: Response<Incoming>,
        deadline: Instant,
        output_bytes_max: usize,
    ) -> ProbeResult {
        let (head, mut body) = response.into_parts();
        let mut tail = Tail::new(output_bytes_max);
        let is_gzip = head.headers.get(header::CONTENT_ENCODING).is_some_and(|coding| coding == "gzip");
        let gzip_requested = hop.headers.get(header::ACCEPT_ENCODING).is_some_and(|coding| coding == "gzip");
        let mut decoder = (is_gzip && gzip_requested).then(|| GzDecoder::new(Tail::new(output_bytes_max)));
        while let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await {
            let Some(data) = frame.data_ref() else { continue };
            let written = match &mut decoder {
                Some(decoder) => decoder.write_all(data).map(|()| decoder.get_ref().total()),
                None => tail.write_all(data).map(|()| tail.total()),
            };
            if written.is_ok_and(|bytes| bytes <= BODY_BYTES_MAX) {
                continue;
            }
            break;
        }
        if let Some(mut decoder) = decoder {
            // An incomplete body is shown as far as it could be decompressed.
            let _ignored = decoder.try_finish();
            std::mem::swap(&mut tail, decoder.get_mut());
        }
        let code = head.status;
        let status = match code.as_u16() {
            200..300 => Status::Passing,
            429 => Status::Warning,
            _ => Status::Critical,
        };
        let sent = head.extensions.get::<ReasonPhrase>();
        let reason = sent.map_or(code.canonical_reason().unwrap_or("").as_bytes(), ReasonPhrase::as_bytes);
        let (reason, (output, _)) = (String::from_utf8_lossy(reason), tail.finish());
        let body = String::from_utf8_lossy(&output);
        let (method, url) = (self.method, without_userinfo(self.url));
        ProbeResult {
            status,
            output: format!("HTTP {method} {url}: {} {reason} Output: {body}", code.as_u16()),
        }
    }

    /// Formats an error in the same way as Go's HTTP client, with the method written as `Get`.
    fn format_error(&self, error: &str) -> String {
        let mut letters = self.method.chars();
        let first = letters.next().map(|letter| letter.to_ascii_uppercase());
        let verb: String =
            first.into_iter().chain(letters.map(|letter| letter.to_ascii_lowercase())).collect();
        format!("{verb} {:?}: {error}", without_userinfo(self.url))
    }
}

impl From<String> for ProbeError {
    fn from(reason: String) -> ProbeError {
        ProbeError::Failed(reason)
    }
}

impl Hop {
    /// Returns the request that follows a redirect. Codes 307 and 308 repeat the method and the body, the
    /// others lead to a GET request.
    fn after_redirect(mut self, code: StatusCode, to: Url) -> Hop {
        let same = matches!(code, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
        if !same && self.method != Method::HEAD {
            (self.method, self.body) = (Method::GET, Bytes::new());
            self.headers.remove(header::CONTENT_TYPE);
        }
        if !is_same_port(&self.url, &to) {
            HOST_HEADERS.iter().for_each(|name| drop(self.headers.remove(name)));
            self.headers.extend(host_header(&to).ok().map(|host| (header::HOST, host)));
        }
        Hop { url: to, ..self }
    }
}

/// Corrects the port of a redirect from a container, which does not know at which port it is published.
fn at_published_port(mut to: Url, container_port: Option<u16>, from: &Url) -> Url {
    let is_same_host = (to.scheme(), to.host_str()) == (from.scheme(), from.host_str());
    if is_same_host && to.port_or_known_default() == container_port {
        let _has_a_host = to.set_port(from.port());
    }
    to
}

/// Returns whether two URLs have the same host and the same port.
fn is_same_port(one: &Url, other: &Url) -> bool {
    one.host_str() == other.host_str() && one.port_or_known_default() == other.port_or_known_default()
}

/// Returns Consul's default headers, overridden by those of the definition.
fn headers(url: &Url, defined: &[(String, Vec<String>)]) -> Result<HeaderMap, String> {
    let mut all = HeaderMap::with_capacity(8);
    all.insert(header::HOST, host_header(url)?);
    all.insert(header::USER_AGENT, HeaderValue::from_static("Consul Health Check"));
    all.insert(header::ACCEPT, HeaderValue::from_static("text/plain, text/*, */*"));
    all.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    all.insert(header::CONNECTION, HeaderValue::from_static("close"));
    if !url.username().is_empty() || url.password().is_some() {
        let user = percent_decoded(url.username());
        let password = percent_decoded(url.password().unwrap_or_default());
        let basic = format!("Basic {}", base64(format!("{user}:{password}").as_bytes()));
        all.insert(header::AUTHORIZATION, HeaderValue::from_str(&basic).map_err(|error| error.to_string())?);
    }
    for (name, values) in defined {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|error| format!("{name}: {error}"))?;
        all.remove(&name);
        for value in values {
            let value =
                HeaderValue::from_bytes(value.as_bytes()).map_err(|error| format!("{name}: {error}"))?;
            all.append(&name, value);
        }
    }
    Ok(all)
}

fn host_header(url: &Url) -> Result<HeaderValue, String> {
    HeaderValue::from_str(&url[Position::BeforeHost..Position::AfterPort]).map_err(|error| error.to_string())
}

fn display_error(error: &RequestError) -> String {
    match error {
        RequestError::Timeout => timeout_message(),
        RequestError::Hyper(error) if error.is_incomplete_message() => "EOF".into(),
        RequestError::Hyper(error) => error_cause(error),
    }
}

fn timeout_message() -> String {
    "context deadline exceeded (Client.Timeout exceeded while awaiting headers)".into()
}

fn base64(bytes: &[u8]) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let quad = |three: &[u8]| {
        let bits = (0..3).fold(0u32, |bits, at| bits << 8 | u32::from(*three.get(at).unwrap_or(&0)));
        let letter = |at: usize| LETTERS[(bits >> (18 - 6 * at) & 63) as usize];
        [0, 1, 2, 3].map(|at| if at > three.len() { '=' } else { char::from(letter(at)) })
    };
    bytes.chunks(3).flat_map(quad).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_padded() {
        for (plain, encoded) in
            [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("a:~?", "YTp+Pw==")]
        {
            assert_eq!(base64(plain.as_bytes()), encoded);
        }
    }

    #[test]
    fn same_port_needs_the_same_host() {
        let is_same = |other| is_same_port(&Url::parse("http://a/").unwrap(), &Url::parse(other).unwrap());
        assert_eq!(["http://a:80/x", "https://a:80/"].map(is_same), [true; 2]);
        assert_eq!(["https://a/", "http://b/", "http://a@b/", "http://a:81/"].map(is_same), [false; 4]);
    }

    #[test]
    fn value_of_a_header_may_have_any_letters() {
        let all = headers(&Url::parse("http://a/").unwrap(), &[("X-Team".into(), vec!["équipe".into()])]);
        assert_eq!(all.unwrap()["x-team"].as_bytes(), "équipe".as_bytes());
    }

    #[test]
    fn redirect_to_another_host_drops_its_headers() {
        let hop = |method| Hop {
            url: Url::parse("http://a:1/x").unwrap(),
            method,
            headers: headers(&Url::parse("http://u:p@a:1/").unwrap(), &[("Host".into(), vec!["web".into()])])
                .unwrap(),
            body: Bytes::from_static(b"b"),
        };
        let table = [
            (302, Method::PUT, "http://a:1/y", "GET", "", "web", true),
            (307, Method::PUT, "http://a:1/y", "PUT", "b", "web", true),
            (308, Method::PUT, "http://b/", "PUT", "b", "b", false),
            (301, Method::HEAD, "https://a:1/", "HEAD", "b", "web", true),
        ];
        for (code, method, to, next_method, body, host, authorized) in table {
            let next =
                hop(method).after_redirect(StatusCode::from_u16(code).unwrap(), Url::parse(to).unwrap());
            assert_eq!(
                (next.method.as_str(), &next.body[..]),
                (next_method, body.as_bytes()),
                "{code} to {to}"
            );
            assert_eq!(next.headers[header::HOST], host);
            assert_eq!(next.headers.contains_key(header::AUTHORIZATION), authorized);
        }
    }
}
