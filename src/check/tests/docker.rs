//! Tests of Docker probes against a simulated Docker API.

use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    task::JoinHandle,
};

use super::{CheckSpec, ProbeContext, probe::DockerHost, run_probe_with, text, timeout_of};

struct Docker {
    _folder: tempfile::TempDir,
    context: ProbeContext,
    served: JoinHandle<()>,
}

impl Docker {
    /// Simulates a program in the container `web` that prints `printed` and exits with `code`. With `None` it
    /// never exits.
    fn start(printed: &[u8], code: Option<i32>) -> Docker {
        let printed = printed.to_vec();
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let served = tokio::spawn(async move {
            let mut exit_requests = 0;
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                serve(stream, &printed, code, &mut exit_requests).await;
            }
        });
        let docker = DockerHost::from_env(Some(&format!("unix://{}", socket.display())));
        Docker { _folder: folder, context: ProbeContext { docker, ..ProbeContext::from_env() }, served }
    }

    async fn run_probe(&self, container: &str, args: &[&str]) -> (char, String) {
        run_probe_with(&self.context, spec(container, args)).await
    }
}

fn spec(container: &str, args: &[&str]) -> CheckSpec {
    CheckSpec {
        docker_container_id: text(container),
        args: Some(args.iter().map(|arg| arg.to_string()).collect()),
        timeout: timeout_of(1000),
        ..CheckSpec::default()
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        self.served.abort();
    }
}

async fn serve(mut stream: UnixStream, printed: &[u8], code: Option<i32>, exit_requests: &mut u32) {
    let (line, body) = read_request(&mut stream).await;
    let json_response = |status: &str, body: Value| {
        let body = body.to_string();
        format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    };
    let response = match line.as_str() {
        "POST /containers/web/exec" if body["Cmd"] == json!(["/bin/up", "-q"]) => {
            json_response("201 Created", json!({ "Id": "e1" }))
        }
        "POST /containers/web/exec" => {
            json_response("400 Bad Request", json!({ "message": body["Cmd"].to_string() }))
        }
        "POST /exec/e1/start" => {
            let head = "HTTP/1.1 200 OK\r\nContent-Type: application/vnd.docker.raw-stream\r\n\r\n";
            stream.write_all(head.as_bytes()).await.unwrap();
            stream.write_all(printed).await.unwrap();
            if code.is_none() {
                // Wait until the probe closes the connection.
                let _closed = stream.read_to_end(&mut vec![]).await;
            }
            return;
        }
        "GET /exec/e1/json" => {
            *exit_requests += 1;
            json_response("200 OK", json!({ "Running": *exit_requests < 3, "ExitCode": code }))
        }
        _ => json_response("404 Not Found", json!({ "message": "No such container: gone" })),
    };
    stream.write_all(response.as_bytes()).await.unwrap();
}

async fn read_request(stream: &mut UnixStream) -> (String, Value) {
    let mut request = Vec::new();
    loop {
        let mut bytes = [0; 1024];
        let length = stream.read(&mut bytes).await.unwrap();
        request.extend(&bytes[..length]);
        let text = String::from_utf8_lossy(&request);
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let lower = head.to_ascii_lowercase();
        let wanted = lower.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        if body.len() >= wanted.unwrap_or(0) {
            let line = head.lines().next().unwrap_or_default().trim_end_matches(" HTTP/1.1");
            return (line.into(), serde_json::from_str(body).unwrap_or_default());
        }
    }
}

#[tokio::test]
async fn exit_code_in_a_container_determines_the_status() {
    let long = [&b"\x01\0\0\0\0\0\0\x3c"[..], &[b'x'; 60]].concat();
    let both = b"\x01\0\0\0\0\0\0\x04all \x02\0\0\0\0\0\0\x04well";
    let cut = format!("Captured 40 of 60 bytes\n...\n{}", "x".repeat(40));
    let table: [(&[u8], i32, char, &str); 4] =
        [(both, 0, 'p', "all well"), (b"", 1, 'w', ""), (both, 137, 'c', "all well"), (&long, 0, 'p', &cut)];
    for (printed, code, status, output) in table {
        let docker = Docker::start(printed, Some(code));
        assert_eq!(docker.run_probe("web", &["/bin/up", "-q"]).await, (status, output.into()));
    }
}

#[tokio::test]
async fn failed_docker_requests_are_critical() {
    let docker = Docker::start(b"", None);
    let table = [
        ("web", &["/bin/up", "-q"][..], "Timed out (1s) running check"),
        ("web", &["sh", "-c", "x"], "docker: 400 [\"sh\",\"-c\",\"x\"]"),
        ("gone", &["x"], "docker: 404 No such container: gone"),
        ("../x", &["x"], "docker: invalid container name or ID \"../x\""),
    ];
    for (container, args, output) in table {
        assert_eq!(docker.run_probe(container, args).await, ('c', output.into()));
    }
    let nowhere =
        ProbeContext { docker: DockerHost::from_env(Some("unix:///nope")), ..ProbeContext::from_env() };
    let missing = "docker: dial unix /nope: connect: no such file or directory";
    assert_eq!(run_probe_with(&nowhere, spec("web", &["x"])).await, ('c', missing.into()));
}
