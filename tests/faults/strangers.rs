//! Tests what another host can do with an agent that was set up by hand. Each host has its own network namespace.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use crate::{
    network::Network,
    support::{Finished, Folder, Process, lictor_path, require, run, security, wait_for},
};

const OPEN: &str = "would be open to every host";

fn lictor(network: &Network, host: usize, words: &[&str]) -> Command {
    let mut command = network.command(host, Path::new(lictor_path()));
    command.args(words).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn start(command: &mut Command) -> Process {
    let agent = Process::start(command);
    agent.wait_for_log("agent running!");
    agent
}

#[track_caller]
fn assert_fails(finished: Finished, text: &str) {
    assert!(!finished.is_success() && finished.text().contains(text), "{finished:?}");
}

#[test]
fn open_server_starts_only_if_the_operator_trusts_the_network() {
    Network::isolate(|network| {
        let [address, _] = [1, 2].map(|host| network.add(host));
        let folder = Folder::new();
        let settings = format!(
            r#"server = true, bootstrap = true, data_dir = "{}/data", bind_addr = "{address}", client_addr = "{address}"
               acl {{ enabled = true }}"#,
            folder.display()
        );
        folder.write("agent.hcl", &settings);
        let files = folder.display().to_string();
        let validate = |flags: &[&str]| run(lictor(&network, 1, &["validate"]).args(flags).arg(&files));
        let agent = || lictor(&network, 1, &["agent", "-config-dir", &files]);

        assert_fails(run(&mut agent()), OPEN);
        assert!(!folder.join("data").exists());
        assert_fails(validate(&[]), OPEN);
        validate(&["-insecure"]).success();
        validate(&["-for-unit"]).success();

        folder.write("insecure.hcl", "insecure = true");
        validate(&[]).success();
        let _agent = start(&mut agent());
        let remote =
            |words: &[&str]| run(lictor(&network, 2, words).arg(format!("-http-addr={address}:8500")));
        remote(&["acl", "bootstrap"]).success();
        folder.write("insecure.hcl", "");
        assert_fails(remote(&["reload"]), OPEN);
    });
}

#[test]
fn stranger_gets_neither_the_first_token_nor_the_default_one() {
    Network::isolate(|network| {
        let [address, _] = [1, 2].map(|host| network.add(host));
        let folder = Folder::new();
        let [ca, certificate, key] = security::write_certificates(&folder, "server.dc1.consul");
        let settings = format!(
            r#"-hcl=acl {{ enabled = true, default_policy = "deny" }}
            tls {{ https {{ ca_file = {ca:?}, cert_file = {certificate:?}, key_file = {key:?}, verify_incoming = true }} }}"#
        );
        let flags =
            ["agent", "-server", "-bootstrap", "-bind=127.0.0.1", "-client=0.0.0.0", "-https-port=8501"];
        let data = Folder::new();
        let _agent = start(lictor(&network, 1, &flags).args([data.data_flag(), settings]));

        let bootstrap = |host| lictor(&network, host, &["acl", "bootstrap", "-format=json"]);
        assert_fails(
            run(bootstrap(2).arg(format!("-http-addr={address}:8500"))),
            "with a client certificate",
        );
        let mut with_certificate = bootstrap(2);
        with_certificate
            .arg(format!("-http-addr=https://{address}:8501"))
            .arg("-tls-server-name=server.dc1.consul");
        with_certificate
            .arg("-ca-file")
            .arg(ca)
            .arg("-client-cert")
            .arg(certificate)
            .arg("-client-key")
            .arg(key);
        let token: serde_json::Value = serde_json::from_str(&run(&mut with_certificate).success()).unwrap();
        assert_fails(run(&mut bootstrap(1)), "no longer allowed");

        let secret = token["SecretID"].as_str().unwrap();
        let set = |purpose| {
            run(&mut lictor(&network, 1, &["acl", "set-agent-token", "-token", secret, purpose, secret]))
        };
        assert_fails(set("default"), "every host that reaches");
        set("agent").success();
    });
}

#[test]
fn api_stays_closed_despite_a_lax_server_or_a_reload() {
    Network::isolate(|network| {
        let [address, _] = [1, 2].map(|host| network.add(host));
        let server =
            ["agent", "-dev", "-bind=127.0.0.2", "-client=127.0.0.2", "-node=oak", "-http-port=18500"];
        let _server = start(&mut lictor(&network, 1, &server));
        let [files, data] = [Folder::new(), Folder::new()];
        let configure = |client: &str, default: &str| {
            let acl = format!(
                r#"acl {{ enabled = true, default_policy = "deny", tokens {{ default = "{default}" }} }}"#
            );
            files.write("agent.hcl", &format!("{acl}\nclient_addr = {client:?}\nports {{ dns = -1 }}"));
        };
        configure("0.0.0.0", "");
        let flags = ["agent", "-bind=127.0.0.1", "-retry-join=127.0.0.2", "-node=ash", &data.data_flag()];
        let agent = start(lictor(&network, 1, &flags).arg(format!("-config-dir={}", files.display())));

        let put = |host, at: &str| {
            run(&mut lictor(&network, host, &["kv", "put", &format!("-http-addr={at}:8500"), "a", "1"]))
        };
        wait_for("a local write", || put(1, "127.0.0.1").is_success().then_some(()), || agent.log());
        assert_fails(put(2, &address.to_string()), "its servers need no token");

        // The agent keeps its listener until a restart.
        configure("127.0.0.1", "secret");
        agent.signal("HUP");
        agent.wait_for_log("HTTP at 0.0.0.0:8500 gives the agent's default token");
    });
}

#[test]
fn inherited_socket_does_not_open_the_api() {
    require!("systemd-socket-activate");
    Network::isolate(|network| {
        let address = network.add(1);
        let folder = Folder::new();
        let mut command = network.command(1, Path::new("systemd-socket-activate"));
        command.args(["--listen", &format!("{address}:8080"), "--fdname=http", lictor_path()]);
        command.args(["agent", "-bind=127.0.0.1", &folder.data_flag()]);
        let mut agent = Process::start(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
        wait_for("the socket", || std::net::TcpStream::connect((address, 8080)).ok(), || agent.log());
        agent.wait_for_log(&format!("HTTP at {address}:8080 needs neither"));
        assert_eq!(agent.exit_code(), Some(1));
    });
}
