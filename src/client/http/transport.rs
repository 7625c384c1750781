//! Sends requests to one agent, over connections that it keeps open.

use std::{cell::RefCell, io, str::FromStr, time::Duration};

use futures_util::future::LocalBoxFuture;
use http_body_util::BodyExt;
use hyper::{
    Uri,
    body::Incoming,
    header::{HOST, HeaderValue},
};
use tokio::{net::UnixStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{
    endpoint::{Endpoint, parse_address, without_brackets},
    request::{DEADLINE, Pair, Request},
    response::{ClientError, Response, Stream, error_cause},
    tls::TlsClient,
};
use crate::routes::UndoFile;
use lictor_io::net::{
    self, AnyStream,
    http1::{Connection, ReuseError, read_body},
    percent::encode_path,
    reason,
    tls::explain,
};
use lictor_rpc::ErrorKind;

/// A client for the API of one agent. Each request has a deadline. A stream has one only until its response begins.
pub struct HttpClient {
    endpoint: Endpoint,
    /// Set if the endpoint uses TLS.
    tls: Option<TlsClient>,
    /// Start of all URLs in error messages.
    base: String,
    host: HeaderValue,
    prefix: String,
    /// Open connections that can be used again.
    idle: RefCell<Vec<Connection>>,
    /// The header `Authorization`, for a reverse proxy.
    pub authorization: Option<HeaderValue>,
    /// Query parameters of all requests.
    pub common_parameters: Vec<Pair>,
    /// Query parameters of all reads that need not be consistent.
    pub read_parameters: Vec<Pair>,
    pub listener_check: Option<Box<dyn ListenerCheck>>,
    /// What the user can do if the agent does not respond.
    pub advice: String,
}

/// Decides whether the process that has accepted a connection without TLS may get a token.
pub trait ListenerCheck {
    /// The error says why it may not.
    fn verify<'a>(&'a self, stream: &'a net::Stream) -> LocalBoxFuture<'a, Result<(), String>>;
}

const CONNECT_DEADLINE: Duration = Duration::from_secs(10);
const TIMEOUT_MESSAGE: &str = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)";

impl HttpClient {
    /// If the address needs TLS, `tls` is called with its host.
    ///
    /// # Errors
    /// The address is invalid, or `tls` has failed.
    pub fn new(
        address: &str,
        tls: impl FnOnce(&str) -> Result<TlsClient, String>,
    ) -> Result<HttpClient, String> {
        let (endpoint, host, prefix) = parse_address(address)?;
        let (base, tls) = match &endpoint {
            Endpoint::Tcp(..) => (format!("http://{host}{prefix}"), None),
            Endpoint::Tls(name, _) => (format!("https://{host}{prefix}"), Some(tls(without_brackets(name))?)),
            Endpoint::Unix(path) => (format!("unix://{}", path.display()), None),
        };
        Ok(HttpClient {
            endpoint,
            tls,
            base,
            host: header_value("the address", &host)?,
            prefix,
            idle: RefCell::default(),
            authorization: None,
            common_parameters: Vec::new(),
            read_parameters: Vec::new(),
            listener_check: None,
            advice: String::new(),
        })
    }

    /// Returns the URL of the agent, for messages.
    pub fn address(&self) -> &str {
        &self.base
    }

    /// Returns the host of the agent. `None` for a Unix socket.
    pub fn host(&self) -> Option<&str> {
        if let Endpoint::Tcp(host, _) | Endpoint::Tls(host, _) = &self.endpoint { Some(host) } else { None }
    }

    /// Sends a request and returns the response, whatever its status code is.
    pub async fn send(&self, request: &Request, token: Option<HeaderValue>) -> Result<Response, ClientError> {
        let whole = async {
            let (response, connection) = self.exchange(request, token).await?;
            let (head, body) = response.into_parts();
            let body = read_body(body, usize::MAX).await;
            let body = body.map_err(|error| self.failure(request, &error_cause(&error)))?;
            self.idle.borrow_mut().push(connection);
            let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
            Ok(Response {
                code: head.status.as_u16(),
                index: header("x-consul-index").and_then(|value| value.parse().ok()).unwrap_or(0),
                is_filtered: header("x-consul-results-filtered-by-acls") == Some("true"),
                denies_by_default: header("x-consul-default-acl-policy") == Some("deny"),
                error_kind: header(ErrorKind::HEADER).map(String::from),
                warning: header("x-lictor-warning").map(String::from),
                undo: header(UndoFile::HEADER).map(String::from),
                body,
            })
        };
        timeout(request.deadline, whole).await.map_err(|_| self.failure(request, TIMEOUT_MESSAGE))?
    }

    /// Sends a request and returns the body as a stream, which has its own connection. Other status codes than 200 are errors.
    pub async fn stream(&self, request: &Request, token: Option<HeaderValue>) -> Result<Stream, ClientError> {
        let started = timeout(request.deadline, self.exchange(request, token)).await;
        let (response, connection) = started.map_err(|_| self.failure(request, TIMEOUT_MESSAGE))??;
        let code = response.status().as_u16();
        let body = response.into_body();
        if code == 200 {
            return Ok(Stream { body, request: self.display_request(request), _connection: connection });
        }
        let text = timeout(DEADLINE, read_body(body, usize::MAX)).await;
        let text = text.ok().and_then(Result::ok).unwrap_or_default();
        Err(ClientError::Status(code, String::from_utf8_lossy(&text).into_owned()))
    }

    fn failure(&self, request: &Request, reason: &str) -> ClientError {
        ClientError::Failed(format!("{}: {reason}", self.display_request(request)))
    }

    /// Sends a request over the idle connection if it is still open, otherwise over a new one.
    async fn exchange(
        &self,
        request: &Request,
        token: Option<HeaderValue>,
    ) -> Result<(hyper::Response<Incoming>, Connection), ClientError> {
        let failed = |error: &hyper::Error| self.failure(request, &error_cause(error));
        let mut message = hyper::Request::new(request.upload().boxed_unsync());
        *message.method_mut() = request.method.clone();
        *message.uri_mut() = self.uri(request)?;
        let headers = message.headers_mut();
        headers.insert(HOST, self.host.clone());
        if let Some(token) = &token {
            headers.insert("x-consul-token", token.clone());
        }
        self.authorization.iter().for_each(|value| drop(headers.insert("authorization", value.clone())));
        let idle = self.idle.borrow_mut().pop();
        if let Some(mut connection) = idle {
            match connection.reuse(message).await {
                Ok(response) => return Ok((response, connection)),
                Err(ReuseError::Unsent(unsent)) => message = *unsent,
                Err(ReuseError::Hyper(error)) => return Err(failed(&error)),
            }
        }
        let mut connection = self.connect(token.is_some()).await?;
        let response = connection.send(message).await.map_err(|error| failed(&error))?;
        Ok((response, connection))
    }

    async fn connect(&self, has_token: bool) -> Result<Connection, ClientError> {
        let failed = |error: io::Error| self.connect_error(&reason(&error));
        let connect = async {
            let stream: AnyStream = match &self.endpoint {
                Endpoint::Tcp(host, port) | Endpoint::Tls(host, port) => {
                    let connected = net::Stream::connect_to_host(without_brackets(host), *port).await;
                    let stream = connected.map_err(failed)?;
                    match &self.tls {
                        Some(tls) => Box::new(self.start_tls(tls, stream).await?),
                        None => {
                            if has_token && let Some(check) = &self.listener_check {
                                check.verify(&stream).await.map_err(|reason| self.connect_error(&reason))?;
                            }
                            Box::new(stream)
                        }
                    }
                }
                Endpoint::Unix(path) => Box::new(UnixStream::connect(path).await.map_err(failed)?),
            };
            Connection::open(stream).await.map_err(|error| ClientError::Failed(error_cause(&error)))
        };
        timeout(CONNECT_DEADLINE, connect).await.unwrap_or_else(|_| Err(self.connect_error("timed out")))
    }

    async fn start_tls(
        &self,
        tls: &TlsClient,
        stream: net::Stream,
    ) -> Result<TlsStream<net::Stream>, ClientError> {
        let connected = TlsConnector::from(tls.config.clone()).connect(tls.server_name.clone(), stream).await;
        connected.map_err(|error| {
            ClientError::Failed(format!("cannot connect to {}: tls: {}", self.base, explain(&error)))
        })
    }

    /// Returns the error of every command that cannot connect to its agent.
    fn connect_error(&self, reason: &str) -> ClientError {
        let at = match &self.endpoint {
            Endpoint::Tcp(host, port) | Endpoint::Tls(host, port) => format!("{host}:{port}"),
            Endpoint::Unix(path) => path.display().to_string(),
        };
        ClientError::Failed(format!("no agent answers at {at} ({reason}); {}", self.advice))
    }

    fn uri(&self, request: &Request) -> Result<Uri, ClientError> {
        let target = [self.prefix.as_str(), &self.path_and_query(request)].concat();
        Uri::from_str(&target)
            .map_err(|error| ClientError::Failed(format!("invalid URL {target:?}: {error}")))
    }

    /// Formats a request for an error message, in the form of Go's HTTP client.
    fn display_request(&self, request: &Request) -> String {
        let method = request.method.as_str();
        let verb = [&method[..1], &method[1..].to_ascii_lowercase()].concat();
        format!("{verb} \"{}{}\"", self.base, self.path_and_query(request))
    }

    fn path_and_query(&self, request: &Request) -> String {
        encode_path(&request.path).to_string()
            + &request.query(&self.common_parameters, &self.read_parameters)
    }
}

/// # Errors
/// Says that `what` cannot be sent.
pub fn header_value(what: &str, text: &str) -> Result<HeaderValue, String> {
    HeaderValue::from_bytes(text.as_bytes())
        .map_err(|_| format!("{what} contains characters that an HTTP header cannot have"))
}
