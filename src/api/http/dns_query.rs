//! DNS over HTTPS (RFC 8484): the path `/dns-query` of the listeners for HTTPS. The DNS server answers the queries,
//! with its own limits and rules for clients.

use std::{net::IpAddr, sync::Arc};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use hyper::{
    Method, Request, Response, StatusCode,
    header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue},
};
use tokio::time::timeout;

use super::{
    request::Query,
    response::{HttpError, Reply},
    routing::blocked,
    settings::Settings,
    transport::{ResponseBody, request_body, unread_body::SharedBody},
};
use lictor_dns::{HttpsQueries, HttpsResponse};

pub const PATH: &str = "/dns-query";
const MESSAGE_TYPE: &str = "application/dns-message";
/// Maximum size of a DNS message.
const MESSAGE_BYTES_MAX: usize = u16::MAX as usize;

/// Answers a request for [`PATH`]. `client` is the address of the connection. Headers such as `X-Forwarded-For` do not
/// count, because any client can set them.
pub async fn answer(
    request: Request<SharedBody>,
    client: IpAddr,
    server: Arc<HttpsQueries>,
    settings: Arc<Settings>,
) -> Response<ResponseBody> {
    let allows_methods = matches!(*request.method(), Method::GET | Method::POST);
    let answered = async {
        blocked::may_ask(&settings, PATH, "")?;
        let message = read_message(request, &settings).await?;
        match server.answer(&message, client).await {
            Some(response) if response.message.is_empty() => Err(HttpError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "the agent could not finish this query, because it is stopping or the query took too long; send it again",
            )),
            response => response.ok_or_else(|| HttpError::bad("this is not a DNS query")),
        }
    };
    let mut response = match answered.await {
        Ok(HttpsResponse { message, cache_secs }) => {
            let mut response = Response::new(ResponseBody::One(message.into()));
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MESSAGE_TYPE));
            if let Ok(max_age) = HeaderValue::try_from(format!("max-age={cache_secs}")) {
                response.headers_mut().insert(CACHE_CONTROL, max_age);
            }
            response
        }
        Err(error) => Reply::from(error).into_response(false).await,
    };
    if !allows_methods {
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET,POST"));
    }
    response.headers_mut().extend(settings.response_headers.iter().cloned());
    response
}

/// Returns the DNS message of a request: the parameter `dns` in base64url, or the body.
async fn read_message(request: Request<SharedBody>, settings: &Settings) -> Result<Bytes, HttpError> {
    match *request.method() {
        Method::GET => {
            let query = Query::parse(request.uri().query().unwrap_or_default());
            let encoded = query.as_ref().and_then(|query| query.get("dns"));
            let encoded = encoded.ok_or_else(|| HttpError::bad("the parameter dns is missing"))?;
            let decoded = URL_SAFE_NO_PAD.decode(encoded);
            let decoded = decoded.map_err(|_| {
                HttpError::bad("the parameter dns is invalid; expected base64url without padding")
            });
            decoded.map(Bytes::from)
        }
        Method::POST => {
            let content_type = request.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
            let media_type = content_type.unwrap_or_default().split(';').next().unwrap_or_default().trim();
            if !media_type.eq_ignore_ascii_case(MESSAGE_TYPE) {
                let text = format!("found the content type {media_type:?}; expected {MESSAGE_TYPE}");
                return Err(HttpError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
            }
            let body = request_body::read(request, MESSAGE_BYTES_MAX, "");
            let too_slow = || HttpError::new(StatusCode::REQUEST_TIMEOUT, "Request body took too long");
            timeout(settings.limits.body_wait, body).await.map_err(|_| too_slow())?
        }
        ref method => {
            Err(HttpError::new(StatusCode::METHOD_NOT_ALLOWED, format!("method {method} not allowed")))
        }
    }
}
