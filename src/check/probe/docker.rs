//! Docker probes: run a program inside a container through the Docker API.
//!
//! Docker cannot stop such a program. If it exceeds the timeout, it continues to run in its container.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, Request, Response, body::Incoming, header};
use serde_json::{Value, json};
use tokio::{
    net::UnixStream,
    time::{Instant, timeout_at},
};

use super::{
    ProbeResult, hindrance,
    output::Tail,
    script::{ProgramExit, timeout_message},
    text::error_cause,
};
use lictor_io::{
    net::http1::{RequestError, exchange, read_body},
    plain_text::display_io_error,
};

/// Path of Docker's socket, or the reason why it is unknown.
pub struct Host(Result<PathBuf, String>);

const DEFAULT_SOCKET: &str = "/var/run/docker.sock";
/// Maximum size of a JSON response.
const JSON_BYTES_MAX: usize = 64 << 10;
/// Time between two requests for the exit code. It may become known a little after the output ended.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Host {
    /// Reads `DOCKER_HOST` in the same way as Docker's own client. Only unix sockets are supported.
    pub fn from_env(docker_host: Option<&str>) -> Host {
        Host(match docker_host.filter(|host| !host.is_empty()) {
            None => Ok(DEFAULT_SOCKET.into()),
            Some(host) => match host.strip_prefix("unix://") {
                Some(path) => Ok(path.into()),
                None => Err(format!("docker: DOCKER_HOST is {host:?}; expected unix:///path/to/docker.sock")),
            },
        })
    }
}

pub async fn run_probe(
    container: &str,
    args: &Arc<[String]>,
    host: &Host,
    limit: Duration,
    output_bytes_max: usize,
) -> ProbeResult {
    let deadline = Instant::now() + limit;
    let exit = async {
        let socket = host.0.as_deref().map_err(String::clone)?;
        run(container, args, Docker { socket, deadline }, output_bytes_max).await
    };
    let exit = timeout_at(deadline, exit).await.unwrap_or_else(|_| Err(timeout_message(limit)));
    exit.map_or_else(ProbeResult::critical, ProgramExit::into_result)
}

async fn run(
    container: &str,
    args: &Arc<[String]>,
    docker: Docker<'_>,
    output_bytes_max: usize,
) -> Result<ProgramExit, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if !container.bytes().all(is_plain) {
        return Err(format!("docker: invalid container name or ID {container:?}"));
    }
    let create = json!({ "AttachStdout": true, "AttachStderr": true, "Cmd": args[..] });
    let path = format!("/containers/{container}/exec");
    let created = docker.request(Method::POST, &path, Some(create), read_json).await?;
    let id = created["Id"]
        .as_str()
        .filter(|id| id.bytes().all(is_plain))
        .ok_or("docker: the response has no exec ID")?;
    let start = json!({ "Detach": false, "Tty": false });
    let read = |response| read_output(response, output_bytes_max);
    let (output, output_bytes) =
        docker.request(Method::POST, &format!("/exec/{id}/start"), Some(start), read).await?;
    loop {
        let state = docker.request(Method::GET, &format!("/exec/{id}/json"), None, read_json).await?;
        if state["Running"] != true {
            let code = state["ExitCode"].as_i64().and_then(|code| i32::try_from(code).ok());
            return Ok(ProgramExit { code, output, output_bytes });
        }
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
}

/// The Docker API, with the deadline of one probe.
#[derive(Clone, Copy)]
struct Docker<'a> {
    socket: &'a Path,
    deadline: Instant,
}

impl Docker<'_> {
    /// Sends one request on its own connection.
    async fn request<T>(
        self,
        method: Method,
        path: &str,
        body: Option<Value>,
        read: impl AsyncFnOnce(Response<Incoming>) -> Result<T, String>,
    ) -> Result<T, String> {
        let stream =
            UnixStream::connect(self.socket).await.inspect_err(hindrance::note).map_err(|error| {
                format!("docker: dial unix {}: connect: {}", self.socket.display(), display_error(&error))
            })?;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "docker")
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::from(body.map_or_else(Bytes::new, |body| body.to_string().into())))
            .map_err(|error| format!("docker: {error}"))?;
        exchange(Box::new(stream), request, self.deadline, async |response| match response {
            Ok(response) if response.status().is_success() => read(response).await,
            Ok(response) => {
                let status = response.status();
                let body = read_json(response).await.unwrap_or_default();
                let text = body["message"].as_str().or(status.canonical_reason()).unwrap_or_default();
                Err(format!("docker: {} {text}", status.as_u16()))
            }
            Err(RequestError::Hyper(error)) => Err(format!("docker: {}", error_cause(&error))),
            Err(RequestError::Timeout) => Err("docker: no response before the timeout".into()),
        })
        .await
    }
}

async fn read_json(response: Response<Incoming>) -> Result<Value, String> {
    let body = read_body(response.into_body(), JSON_BYTES_MAX).await;
    let body = body.map_err(|error| format!("docker: {error}"))?;
    serde_json::from_slice(&body).map_err(|error| format!("docker: {error}"))
}

/// Reads the output of the program until it ends.
async fn read_output(response: Response<Incoming>, bytes_max: usize) -> Result<(Vec<u8>, usize), String> {
    let (mut body, mut frames, mut tail) = (response.into_body(), Frames::default(), Tail::new(bytes_max));
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| format!("docker: {}", error_cause(&error)))?;
        if let Some(data) = frame.data_ref() {
            frames.push(data, &mut tail);
        }
    }
    Ok(tail.finish())
}

/// Decodes Docker's multiplexed output. Each piece has a header of 8 bytes, and the last 4 of them are its
/// length.
#[derive(Default)]
struct Frames {
    header: Vec<u8>,
    remaining: usize,
}

impl Frames {
    fn push(&mut self, mut bytes: &[u8], tail: &mut Tail) {
        while !bytes.is_empty() {
            if self.remaining > 0 {
                let (piece, rest) = bytes.split_at(self.remaining.min(bytes.len()));
                tail.push(piece);
                self.remaining -= piece.len();
                bytes = rest;
                continue;
            }
            let (piece, rest) = bytes.split_at((8 - self.header.len()).min(bytes.len()));
            self.header.extend(piece);
            bytes = rest;
            if let [.., a, b, c, d] = self.header[..]
                && self.header.len() == 8
            {
                self.remaining = u32::from_be_bytes([a, b, c, d]) as usize;
                self.header.clear();
            }
        }
    }
}

fn display_error(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "connection refused".into(),
        _ => display_io_error(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result does not depend on how the bytes are split.
    #[test]
    fn frames_are_decoded() {
        let sent = b"\x01\0\0\0\0\0\0\x03out\x02\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\x03err";
        for size in 1..=sent.len() {
            let (mut frames, mut tail) = (Frames::default(), Tail::new(5));
            sent.chunks(size).for_each(|piece| frames.push(piece, &mut tail));
            assert_eq!(tail.finish(), (b"uterr".to_vec(), 6));
        }
    }

    #[test]
    fn docker_host_is_read_as_by_docker_itself() {
        let table = [
            (None, Ok(DEFAULT_SOCKET)),
            (Some(""), Ok(DEFAULT_SOCKET)),
            (Some("unix:///run/d.sock"), Ok("/run/d.sock")),
            (
                Some("tcp://10.0.0.1:2375"),
                Err("docker: DOCKER_HOST is \"tcp://10.0.0.1:2375\"; expected unix:///path/to/docker.sock"),
            ),
        ];
        for (given, expected) in table {
            assert_eq!(Host::from_env(given).0, expected.map(PathBuf::from).map_err(String::from));
        }
    }
}
