//! Connects to an agent, and sends one request.

use std::{io, str::FromStr, time::Duration};

use http_body_util::BodyExt;
use hyper::{Uri, body::Incoming, header::HOST};
use tokio::{net::UnixStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{Client, ClientError, Request, endpoint::Endpoint, response::error_cause, tls::TlsClient};
use lictor_io::net::{
    self, AnyStream,
    http1::{Connection, ReuseError},
    percent::encode_path,
    reason,
    tls::explain,
};

const CONNECT_DEADLINE: Duration = Duration::from_secs(10);

impl Client {
    /// Sends a request over the idle connection if it is still open, otherwise over a new one.
    pub(super) async fn exchange(
        &self,
        request: &Request,
    ) -> Result<(hyper::Response<Incoming>, Connection), ClientError> {
        let failed = |error: &hyper::Error| {
            ClientError::Failed(format!("{}: {}", self.display_request(request), error_cause(error)))
        };
        let mut message = hyper::Request::new(request.upload().boxed_unsync());
        *message.method_mut() = request.method.clone();
        *message.uri_mut() = self.uri(request)?;
        let headers = message.headers_mut();
        headers.insert(HOST, self.host.clone());
        let administrator = self.administrator.as_ref().filter(|_| request.is_for_administrator);
        if let Some(token) = administrator.or(self.renewed_token.borrow().as_ref()).or(self.token.as_ref()) {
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
        let mut connection = self.connect().await?;
        let response = connection.send(message).await.map_err(|error| failed(&error))?;
        Ok((response, connection))
    }

    async fn connect(&self) -> Result<Connection, ClientError> {
        let failed = |error: io::Error| self.connect_error(&reason(&error));
        let connect = async {
            let stream: AnyStream = match &self.endpoint {
                Endpoint::Tcp(host, port) | Endpoint::Tls(host, port) => {
                    let connected = net::Stream::connect_to_host(without_brackets(host), *port).await;
                    let stream = connected.map_err(failed)?;
                    match &self.tls {
                        Some(tls) => Box::new(self.start_tls(tls, stream).await?),
                        None => {
                            if let Some(own_agent) = self.own_agent.as_ref().filter(|_| self.token.is_some())
                            {
                                own_agent
                                    .verify(&stream)
                                    .await
                                    .map_err(|reason| self.connect_error(&reason))?;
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
        ClientError::Failed(format!(
            "no agent answers at {at} ({reason}); {}",
            self.standby().unwrap_or(self.advice)
        ))
    }

    fn uri(&self, request: &Request) -> Result<Uri, ClientError> {
        let target = [self.prefix.as_str(), &self.path_and_query(request)].concat();
        Uri::from_str(&target)
            .map_err(|error| ClientError::Failed(format!("invalid URL {target:?}: {error}")))
    }

    /// Formats a request for an error message, in the form of Go's HTTP client.
    pub(super) fn display_request(&self, request: &Request) -> String {
        let method = request.method.as_str();
        let verb = [&method[..1], &method[1..].to_ascii_lowercase()].concat();
        format!("{verb} \"{}{}\"", self.base, self.path_and_query(request))
    }

    fn path_and_query(&self, request: &Request) -> String {
        encode_path(&request.path).to_string()
            + &request.query(&self.common_parameters, &self.read_parameters)
    }
}

/// Returns a host name or an IP address, without the brackets that an IPv6 address has in a URL.
pub fn without_brackets(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}
