//! Tests with grpcio and grpc-go, which resolve `xds:///` names with the output of `lictor grpc bootstrap`.

use std::{
    net::{Ipv4Addr, TcpListener},
    process::Command,
};

use bytes::Bytes;
use hyper::{HeaderMap, Response};
use serde_json::json;
use tokio::runtime::{Builder, Runtime};

use crate::support::{
    Agent, Folder, Process, authority::Authority, fresh_address, has, installed, piped, run_cli,
    security::ROOT, wait_for,
};

/// A gRPC server that responds to each call with its name. Dropping it closes its connections at once.
struct Backend(#[expect(dead_code, reason = "it runs the server")] Runtime);

/// A program that keeps calling a target, and prints one line for each call.
struct Caller(Process);

impl Backend {
    /// Starts a backend, and registers it as an instance of `web`. Its tag is its name without the last character.
    fn start(agent: &Agent, name: &'static str) -> Backend {
        let listener = TcpListener::bind((agent.address, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        listener.set_nonblocking(true).unwrap();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(async move {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            while let Ok((socket, _)) = listener.accept().await {
                socket.set_nodelay(true).unwrap();
                tokio::spawn(serve(socket, name));
            }
        });
        let instance = json!({"ID": name, "Name": "web", "Port": port, "Tags": [name[..name.len() - 1]]});
        agent.put_ok("/v1/agent/service/register", &instance.to_string());
        Backend(runtime)
    }
}

async fn serve(socket: tokio::net::TcpStream, name: &'static str) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(socket).await?;
    while let Some((request, mut respond)) = connection.accept().await.transpose()? {
        tokio::spawn(async move {
            let mut body = request.into_body();
            while let Some(data) = body.data().await.transpose()? {
                body.flow_control().release_capacity(data.len())?;
            }
            let head = Response::builder().header("content-type", "application/grpc").body(()).unwrap();
            let (mut stream, length) = (respond.send_response(head, false)?, name.len() as u8);
            stream.send_data(
                Bytes::from([&[0, 0, 0, 0, length + 2, 10, length], name.as_bytes()].concat()),
                false,
            )?;
            stream.send_trailers(HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]))
        });
    }
    Ok(())
}

impl Caller {
    fn start(mut program: Command, agent: &Agent, flags: &[&str], name: &str) -> Caller {
        let (bootstrap, errors, code) = run_cli(agent, &[&["grpc", "bootstrap"], flags].concat());
        assert_eq!(code, 0, "{errors}");
        Caller(Process::start(
            program.env("GRPC_XDS_BOOTSTRAP_CONFIG", bootstrap).arg(format!("xds:///{name}")),
        ))
    }

    fn lines(&self) -> Vec<String> {
        let text = self.0.stdout();
        text[..text.rfind('\n').unwrap_or(0)].lines().map(String::from).collect()
    }

    /// Waits until the last 30 calls have reached exactly these backends, which are sorted.
    fn wait_for(&self, backends: &[&str]) {
        let last = || {
            let mut last: Vec<String> = self.lines().into_iter().rev().take(30).collect();
            last.sort();
            last.dedup();
            last
        };
        let state = || format!("{:?}\n{}", last(), self.0.stderr());
        wait_for(&format!("calls to {backends:?}"), || (last() == backends).then_some(()), state);
    }

    /// Returns the results of the next calls.
    fn next_calls(&self, count: usize) -> Vec<String> {
        let start = self.lines().len();
        wait_for(
            "further calls",
            || Some(self.lines().get(start..start + count)?.to_vec()),
            || self.0.stderr(),
        )
    }
}

fn grpcio() -> Option<Command> {
    let package = installed("clients/grpcio/grpc").filter(|_| has("python3"))?;
    let mut program = piped("python3");
    program.env("PYTHONPATH", package.parent()?).arg("tests/clients/grpcio/client.py");
    Some(program)
}

fn grpc_go() -> Option<Command> {
    installed("clients/grpc-go/client").map(piped)
}

#[test]
fn grpcio_follows_the_instances() {
    check_client(grpcio);
}

#[test]
fn grpc_go_follows_the_instances() {
    check_client(grpc_go);
}

fn check_client(program: fn() -> Option<Command>) {
    let Some(first) = program() else { return };
    let (folder, address) = (Folder::new(), fresh_address());
    let agent = start_with_tls(&folder, address);
    let old = ["old1", "old2"].map(|name| Backend::start(&agent, name));
    let caller = Caller::start(first, &agent, &[], "web.service.consul");
    caller.wait_for(&["old1", "old2"]);

    // This client uses TLS, and the name is unknown. The call fails for lack of endpoints, not after a timeout.
    let authority = format!("-grpc-ca-file={}", folder.join("ca.pem").display());
    let secure = Caller::start(program().unwrap(), &agent, &[&authority], "new.web.service.consul");
    let error = wait_for("a failed call", || secure.lines().into_iter().next(), || secure.0.stderr());
    assert!(error.to_lowercase().contains("unavailable") && !error.contains("does not exist"), "{error}");

    for (enable, backends) in [(true, &["old2"][..]), (false, &["old1", "old2"])] {
        agent.put_ok(&format!("/v1/agent/service/maintenance/old1?enable={enable}"), "");
        caller.wait_for(backends);
    }

    let mut new = Vec::new();
    let steps = [("old1", "new1", ["new1", "old2"]), ("old2", "new2", ["new1", "new2"])];
    for (backend, (former, name, backends)) in old.into_iter().zip(steps) {
        new.push(Backend::start(&agent, name));
        agent.put_ok(&format!("/v1/agent/service/deregister/{former}"), "");
        caller.wait_for(&backends);
        drop(backend);
    }
    secure.wait_for(&["new1", "new2"]);
    drop(secure);

    // Without the split, the canary gets a third of the calls.
    let subset = |tag: &str| json!({"Filter": format!("{tag} in Service.Tags")});
    let resolver = json!({"Kind": "service-resolver", "Name": "web", "Meta": {"lictor-dns": "true"},
        "Subsets": {"new": subset("new"), "canary": subset("canary")}});
    let splits = json!([{"Weight": 90, "ServiceSubset": "new"}, {"Weight": 10, "ServiceSubset": "canary"}]);
    agent.put_ok("/v1/config", &resolver.to_string());
    agent.put_ok(
        "/v1/config",
        &json!({"Kind": "service-splitter", "Name": "web", "Splits": splits}).to_string(),
    );
    let _canary = Backend::start(&agent, "canary1");
    caller.wait_for(&["canary1", "new1", "new2"]);
    let canary_calls = caller.next_calls(1000).iter().filter(|line| *line == "canary1").count();
    println!("the canary got {canary_calls} of 1000 calls");
    // The limits are five standard deviations from the mean.
    assert!((53..=147).contains(&canary_calls), "{canary_calls}");

    assert_eq!(caller.lines().into_iter().find(|line| line.starts_with("error")), None);
    assert_eq!(agent.metric("lictor_grpc_rejections_total"), 0.0, "{}", agent.log());
}

/// Starts an agent that has both gRPC ports, and writes its authority to `ca.pem`.
fn start_with_tls(folder: &Folder, address: Ipv4Addr) -> Agent {
    let tls = Authority::new().write_agent_files(folder, address).replace("https {", "grpc {");
    Agent::start_at(address, &["-dev", "-grpc-tls-port=8503"], &[("tls.hcl", &tls)])
}

#[test]
fn bootstrap_says_what_to_do_if_it_cannot_work() {
    let acl = format!(
        r#"acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{ROOT}" }} }}"#
    );
    let [open, closed] =
        ["-grpc-port=8502", "-grpc-port=-1"].map(|port| Agent::start(&["-dev", "-hcl", &acl, port]));
    let (token, found) = (format!("-token={ROOT}"), format!(r#""server_uri":"{}:8502""#, open.address));
    for (agent, flag, code, expected) in [
        (&open, &*token, 0, &*found),
        (&open, "-token=", 0, &found),
        (&closed, &token, 1, "The agent has no gRPC port; add `ports { grpc = 8502 }`"),
        (&closed, "-token=", 1, "name it with -grpc-addr; otherwise add `ports { grpc = 8502 }`"),
        (&closed, "-grpc-addr=[::1]:1", 0, r#""server_uri":"[::1]:1""#),
        (&closed, "-grpc-addr=https://a:1", 1, "name its authority with -grpc-ca-file"),
    ] {
        let (output, errors, found_code) = run_cli(agent, &["grpc", "bootstrap", flag]);
        let text = if code == 0 { &output } else { &errors };
        assert!(found_code == code && text.contains(expected), "{flag}: {output}{errors}");
        assert!(code == 0 || output.is_empty(), "{flag}: {output}");
    }
}
