//! Tests of TLS with the programs that users have: openssl and curl.

use std::{
    fs::{self, Permissions},
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    os::fd::OwnedFd,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
};

use http_body_util::{BodyExt, Empty};
use hyper::{Request, StatusCode, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use lictor_io::net::tls::{AuthorityFiles, IdentityFiles, TrustedServers, client_config, provider};
use rustls::{DEFAULT_VERSIONS, pki_types::ServerName};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::support::{
    self, Agent, DEADLINE, ExampleCluster, Folder, Process, certificate, examples, fresh_address,
    lictor_path, piped, require, until, wait_for,
};

/// Runs a program in a directory and returns its output. The program must succeed.
fn run(folder: &Path, line: &str) -> String {
    let (succeeded, text) = try_run(folder, line);
    assert!(succeeded, "{line}: {text}");
    text
}

/// Runs a program in a directory. Returns whether it succeeded, and its output.
fn try_run(folder: &Path, line: &str) -> (bool, String) {
    let (program, arguments) = line.split_once(' ').unwrap();
    let program = if program == "lictor" { lictor_path() } else { program };
    let output = support::run(piped(program).args(arguments.split(' ')).current_dir(folder));
    (output.is_success(), output.text())
}

/// A directory with an authority and the certificates that it has signed. It is deleted when the test ends.
struct Certificates(Folder);

impl Certificates {
    fn create(kinds: &[&str]) -> Certificates {
        Certificates(certificate::create(kinds))
    }

    fn run(&self, line: &str) -> String {
        run(&self.0, line)
    }

    fn copy(&self, from: &str, to: &str) {
        fs::copy(self.0.join(from), self.0.join(to)).unwrap();
    }

    /// Returns the configuration of an agent with HTTPS and the first certificate of a server.
    fn hcl(&self, more: &str) -> String {
        let folder = self.0.display();
        format!(
            r#"ports {{ https = 8501 }}
            tls {{
              defaults {{
                ca_file = "{folder}/consul-agent-ca.pem"
                cert_file = "{folder}/dc1-server-consul-0.pem"
                key_file = "{folder}/dc1-server-consul-0-key.pem"
              }}
              {more}
            }}"#
        )
    }

    /// Sends a request to the HTTPS port with curl. Returns status, HTTP version and body, or the error of curl.
    fn curl(&self, agent: &Agent, flags: &str) -> Result<String, String> {
        let address = agent.address;
        let line = format!(
            "curl -sS --max-time 30 --connect-to localhost:8501:{address}:8501 --cacert consul-agent-ca.pem -w |%{{http_code}}|%{{http_version}} https://localhost:8501/v1/status/leader{flags}"
        );
        let (succeeded, text) = try_run(&self.0, &line);
        if succeeded { Ok(text) } else { Err(text) }
    }

    /// Connects to the HTTPS port with the certificate of a client.
    async fn connect(&self, agent: &Agent, protocol: &str) -> TlsStream<tokio::net::TcpStream> {
        self.connect_to((agent.address, 8501).into(), protocol).await
    }

    async fn connect_to(&self, address: SocketAddr, protocol: &str) -> TlsStream<tokio::net::TcpStream> {
        let file = |name: &str| self.0.join(name);
        let authorities = AuthorityFiles::File(file("consul-agent-ca.pem")).read().unwrap();
        let key = IdentityFiles {
            certificate: file("dc1-client-consul-0.pem"),
            key: file("dc1-client-consul-0-key.pem"),
        };
        let trusted = TrustedServers::Of(authorities.into());
        let key = Some(key.read().unwrap());
        let mut config = client_config(trusted, key, provider(), DEFAULT_VERSIONS).unwrap();
        config.alpn_protocols = vec![protocol.into()];
        let stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap()
    }

    /// Returns the properties of the certificate that the HTTPS port presents.
    async fn presented(&self, agent: &Agent) -> String {
        self.presented_at((agent.address, 8501).into()).await
    }

    async fn presented_at(&self, address: SocketAddr) -> String {
        let stream = self.connect_to(address, "h2").await;
        certificate::describe(&stream.get_ref().1.peer_certificates().unwrap()[0])
    }
}

const CLIENT: &str = " --cert dc1-client-consul-0.pem --key dc1-client-consul-0-key.pem";
const CLI: &str = " --cert dc1-cli-consul-0.pem --key dc1-cli-consul-0-key.pem";
const VERIFY: &str = "https { verify_incoming = true }";

#[test]
fn commands_of_the_example_work() {
    require!("curl", "kdig");
    check_example("secured-by-hand");
}

#[test]
fn commands_of_the_example_with_invitations_work() {
    require!("curl", "dig");
    check_example("secured");
}

fn check_example(name: &str) {
    let cluster = ExampleCluster::new(name);
    let (readme, folder) = (cluster.readme(), examples().join(name));
    // The test uses another directory than `data`, and prints the exit code of each command.
    let mut script = format!("PATH={}:$PATH\n", Path::new(lictor_path()).parent().unwrap().display());
    let mut commands = Vec::new();
    for block in readme.split("```\n").skip(1).step_by(2) {
        for line in block.lines() {
            let line = line.replace("127.0.5", &cluster.net);
            let line = line.replace("cd data", "cd \"$LICTOR_DATA\"").replace("cd ..", "cd \"$EXAMPLE\"");
            // The agent notices missing and new rights with a short delay. Shortly after its start, it answers DNS queries
            // with its own instances before the leader has them. It logs a failed handshake after the client has seen it.
            let waits = ["dig @", "grep ", "/v1/health"].iter().any(|part| line.contains(part));
            let command = match waits {
                true => format!(
                    "for _ in $(seq 300); do found=$({line}); case $found in '' | '[]') sleep 0.1 ;; *) break ;; esac; done; echo \"$found\""
                ),
                false => line.clone(),
            };
            script += &format!("{command}; echo \"|$?|\"\n");
            commands.push(line);
        }
    }
    let mut command = Command::new("bash");
    command
        .args(["-c", &script])
        .current_dir(&folder)
        .env("EXAMPLE", &folder)
        .env("LICTOR_NET", &cluster.net);
    command.env("LICTOR_DATA", &cluster.data).env("LICTOR", lictor_path());
    let output =
        Process::start(command.stdout(Stdio::piped()).stderr(Stdio::null())).finish(4 * DEADLINE).stdout;
    let outputs: Vec<&str> = output.split("|\n").collect();
    assert_eq!(outputs.len(), commands.len() + 1, "{output}\n{}", cluster.logs());
    for (line, output) in commands.iter().zip(outputs) {
        let has_no_certificate = line.contains("/v1/catalog/nodes");
        assert_ne!(output.ends_with("|0"), has_no_certificate, "{line}: {output}\n{}", cluster.logs());
        if line.contains("/v1/kv") {
            assert!(output.contains("lacks permission 'key:write'"), "{line}: {output}");
        }
        if line.starts_with("grep ") {
            assert!(output.contains("TLS handshake error"), "{line}: {output}");
        }
        if line.contains("dig @") || line.contains("/v1/health") {
            assert!(output.contains(&format!("{}.4", cluster.net)), "{line}: {output}");
        }
    }
    assert!(commands.len() > 10, "{} commands in the README", commands.len());
}

#[test]
fn openssl_accepts_certificates_and_keys() {
    require!("openssl");
    let folder = Folder::new();
    for line in
        ["ca create -name-constraint", "cert create -server", "cert create -client", "cert create -cli"]
    {
        run(&folder, &format!("lictor tls {line}"));
    }
    let verify = "openssl verify -x509_strict -CAfile consul-agent-ca.pem";
    for (kind, purpose) in [
        ("server", " -purpose sslserver -verify_hostname server.dc1.consul"),
        ("server", " -purpose sslclient"),
        ("client", " -purpose sslclient -verify_ip 127.0.0.1"),
        ("cli", ""),
    ] {
        let file = format!("dc1-{kind}-consul-0");
        assert_eq!(run(&folder, &format!("{verify}{purpose} {file}.pem")), format!("{file}.pem: OK\n"));
        let of_key = run(&folder, &format!("openssl ec -in {file}-key.pem -pubout"));
        let of_certificate = run(&folder, &format!("openssl x509 -in {file}.pem -noout -pubkey"));
        assert!(of_key.contains(&of_certificate), "{of_key}\n{of_certificate}");
    }
}

/// Operators may have an authority that another program created.
#[test]
fn authority_of_openssl_can_sign_certificates() {
    require!("openssl");
    let folder = Folder::new();
    for key in ["rsa:2048", "ec -pkeyopt ec_paramgen_curve:P-384", "ed25519"] {
        run(
            &folder,
            &format!(
                "openssl req -x509 -newkey {key} -nodes -keyout ca-key.pem -out ca.pem -days 9 -subj /C=US/O=Example/CN=Root -addext keyUsage=keyCertSign"
            ),
        );
        let created = run(&folder, "lictor tls cert create -client -ca ca.pem -key ca-key.pem");
        let file = created.lines().find_map(|line| line.strip_prefix("==> Saved ")).unwrap();
        assert_eq!(run(&folder, &format!("openssl verify -CAfile ca.pem {file}")), format!("{file}: OK\n"));
        run(&folder, &format!("lictor tls cert renew -days 5 -ca ca.pem -key ca-key.pem {file}"));
        assert_eq!(run(&folder, &format!("openssl verify -CAfile ca.pem {file}")), format!("{file}: OK\n"));
    }
}

#[test]
fn renewal_replaces_only_the_first_certificate_of_a_file() {
    let certificates = Certificates::create(&["-server"]);
    let read = |name: &str| fs::read_to_string(certificates.0.join(name)).unwrap();
    let [old, authority, key] =
        ["dc1-server-consul-0.pem", "consul-agent-ca.pem", "dc1-server-consul-0-key.pem"].map(read);
    let file = certificates.0.join("all.pem");
    fs::write(&file, format!("{key}# server\n{old}{authority}")).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    certificates.run("lictor tls cert renew all.pem");
    let renewed = read("all.pem");
    let new = renewed.strip_prefix(&format!("{key}# server\n")).unwrap().strip_suffix(&authority).unwrap();
    assert_ne!(new, old);
    assert_eq!(certificate::describe_pem(new.as_bytes()), certificate::describe_pem(old.as_bytes()));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn key_is_deleted_if_its_certificate_cannot_be_written() {
    let folder = Folder::new();
    symlink("nope/ca.pem", folder.join("consul-agent-ca.pem")).unwrap();
    let (succeeded, text) = try_run(&folder, "lictor tls ca create");
    assert!(!succeeded && text.contains("Error writing consul-agent-ca.pem"), "{text}");
    assert!(!folder.join("consul-agent-ca-key.pem").exists());
}

#[test]
fn https_requires_client_certificates_if_configured() {
    require!("curl");
    let certificates = Certificates::create(&["-server", "-client", "-cli"]);
    let agent = Agent::start(&["-dev", "-hcl", &certificates.hcl(VERIFY)]);
    certificates.curl(&agent, "").unwrap_err();
    agent.wait_for_log("HTTPS: TLS handshake error: the client has sent no certificate");
    let leader = format!("\"{}:8300\"", agent.address);
    for (flags, expected) in [
        (CLIENT.to_string(), "\n|200|2"),
        (format!("{CLI} --http1.1"), "\n|200|1.1"),
        (format!("{CLIENT} --tls-max 1.2"), "\n|200|2"),
    ] {
        assert_eq!(certificates.curl(&agent, &flags), Ok(format!("{leader}{expected}")), "{flags}");
    }
    assert_eq!(agent.get("/v1/status/leader").to_string(), leader, "the plain port stays open");
    let other = Certificates::create(&["-client"]);
    let with_other = format!(
        " --cert {0}/dc1-client-consul-0.pem --key {0}/dc1-client-consul-0-key.pem",
        other.0.display()
    );
    certificates.curl(&agent, &with_other).unwrap_err();
    agent.wait_for_log("certificate signed by unknown authority");
}

/// systemd can bind port 443 for an agent without privileges.
#[test]
fn inherited_socket_is_used_for_https() {
    require!("curl");
    let certificates = Certificates::create(&["-server"]);
    let address = fresh_address();
    let socket = TcpListener::bind((address, 8501)).unwrap();
    let script = "export LISTEN_PID=$$ LISTEN_FDS=1 LISTEN_FDNAMES=https; exec 3<&0; exec \"$@\"";
    let mut command = Command::new("sh");
    command.args(["-c", script, "sh", lictor_path()]).stdin(OwnedFd::from(socket));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let hcl = certificates.hcl("").replace("https = 8501", "https = -1");
    let agent = Agent::launch(command, address, &["-dev", "-hcl", &hcl], &[]).running();
    assert!(certificates.curl(&agent, "").unwrap().ends_with("|200|2"));
}

#[test]
fn only_safe_versions_and_cipher_suites_are_accepted() {
    require!("openssl");
    let certificates = Certificates::create(&["-server"]);
    let suites = r#"https { tls_cipher_suites = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384" }"#;
    let agent = Agent::start(&["-dev", "-hcl", &certificates.hcl(suites)]);
    let connect = |flags: &str| {
        let line = format!("openssl s_client -connect {}:8501 {flags}", agent.address);
        let (succeeded, text) = try_run(&certificates.0, &line);
        succeeded.then_some(text)
    };
    // Without this security level, openssl itself would refuse to use old versions.
    for version in ["-tls1", "-tls1_1"] {
        assert_eq!(connect(&format!("{version} -cipher ALL:@SECLEVEL=0")), None, "{version}");
    }
    assert!(connect("-tls1_3").unwrap().contains("TLSv1.3"));
    assert!(connect("-tls1_2").unwrap().contains("ECDHE-ECDSA-AES256-GCM-SHA384"));
    assert_eq!(connect("-tls1_2 -cipher ECDHE-ECDSA-AES128-GCM-SHA256"), None);
}

#[test]
fn commands_connect_over_https() {
    let certificates = Certificates::create(&["-server", "-cli"]);
    let agent = Agent::start(&["-dev", "-hcl", &certificates.hcl(VERIFY)]);
    let members = format!("lictor members -http-addr https://{}:8501", agent.address);
    let with_ca = format!("{members} -ca-file consul-agent-ca.pem");
    let key = "-client-cert dc1-cli-consul-0.pem -client-key dc1-cli-consul-0-key.pem";
    assert!(certificates.run(&format!("{with_ca} {key} -tls-server-name localhost")).contains("alive"));
    for (line, expected) in [
        (members.clone(), "certificate signed by unknown authority"),
        (with_ca.clone(), "certificate not valid for name"),
        (format!("{with_ca} -tls-server-name localhost"), "the server requires a client certificate"),
        (
            format!("{with_ca} -client-cert dc1-cli-consul-0.pem"),
            "both client cert and client key must be provided",
        ),
        (
            format!("{members} -ca-file nope.pem"),
            "Error loading from nope.pem: open nope.pem: no such file or directory",
        ),
        (members.replace("8501", "8500"), "does not look like a TLS handshake"),
    ] {
        let (succeeded, text) = try_run(&certificates.0, &line);
        assert!(!succeeded && text.contains(expected), "{line}: {text}");
    }
    let with_variables = |variables: &[(&str, &str)]| {
        let mut command = Command::new(lictor_path());
        command.arg("members").current_dir(&certificates.0);
        command.env("CONSUL_HTTP_ADDR", format!("{}:8501", agent.address)).env("CONSUL_HTTP_SSL", "true");
        command.env("CONSUL_CLIENT_CERT", "dc1-cli-consul-0.pem");
        command.env("CONSUL_CLIENT_KEY", "dc1-cli-consul-0-key.pem").envs(variables.iter().copied());
        command.status().unwrap().success()
    };
    assert!(!with_variables(&[]));
    assert!(with_variables(&[("CONSUL_HTTP_SSL_VERIFY", "false")]));
    let with_scheme = format!("http://{}:8501", agent.address);
    assert!(with_variables(&[("CONSUL_HTTP_SSL_VERIFY", "false"), ("CONSUL_HTTP_ADDR", &with_scheme)]));
    assert!(!with_variables(&[("CONSUL_HTTP_SSL_VERIFY", "perhaps")]));
    let name = ("CONSUL_TLS_SERVER_NAME", "localhost");
    assert!(with_variables(&[("CONSUL_CACERT", "consul-agent-ca.pem"), name]));
    fs::create_dir_all(certificates.0.join("authorities/more")).unwrap();
    certificates.copy("consul-agent-ca.pem", "authorities/more/ca.pem");
    assert!(with_variables(&[("CONSUL_CAPATH", "authorities"), name]));
}

#[tokio::test]
async fn reload_replaces_certificates_only_if_all_are_valid() {
    require!("curl");
    let certificates = Certificates::create(&["-server", "-server -days 30", "-client"]);
    let file = |more: &str| certificates.hcl(more);
    let first = format!("log_level = \"DEBUG\"\n{}", file(VERIFY));
    let agent = Agent::start_with(&["-dev"], &[("tls.hcl", &first)]);
    assert!(agent.log().contains(", client certificates for HTTPS\n"), "{}", agent.log());
    let open = certificates.connect(&agent, "h2").await;
    assert!(certificates.presented(&agent).await.contains("days 365\n"));
    certificates.copy("dc1-server-consul-1.pem", "dc1-server-consul-0.pem");
    certificates.copy("dc1-server-consul-1-key.pem", "dc1-server-consul-0-key.pem");
    let reload = format!("lictor reload -http-addr {}:8500", agent.address);
    assert_eq!(certificates.run(&reload), "Configuration reload triggered\n");
    assert!(certificates.presented(&agent).await.contains("days 30\n"));

    certificates.copy("dc1-client-consul-0-key.pem", "dc1-server-consul-0-key.pem");
    fs::write(agent.folder.join("tls.hcl"), format!("log_level = \"ERROR\"\n{}", file(VERIFY))).unwrap();
    let (succeeded, text) = try_run(&certificates.0, &reload);
    let expected = "Error reloading: Unexpected response code: 500 (Failed reloading tls configuration: Failed to load cert/key pair: tls: private key does not match public key";
    assert!(!succeeded && text.starts_with(expected), "{text}");
    assert!(certificates.presented(&agent).await.contains("days 30\n"));
    agent.get("/v1/status/leader?after-failed-reload");
    agent.wait_for_log("/v1/status/leader?after-failed-reload");

    certificates.copy("dc1-server-consul-1-key.pem", "dc1-server-consul-0-key.pem");
    certificates.curl(&agent, "").unwrap_err();
    fs::write(agent.folder.join("tls.hcl"), file("")).unwrap();
    certificates.run(&reload);
    assert!(certificates.curl(&agent, "").unwrap().ends_with("|200|2"));
    assert!(get(open, &agent, "/v1/status/leader").await.0.is_success(), "open connections stay open");
}

/// The port stays open until the next start.
#[test]
fn https_stays_secure_if_its_settings_are_removed() {
    require!("curl");
    let certificates = Certificates::create(&["-server", "-client"]);
    let agent = Agent::start_with(&["-dev"], &[("tls.hcl", &certificates.hcl(VERIFY))]);
    fs::write(agent.folder.join("tls.hcl"), "").unwrap();
    certificates.run(&format!("lictor reload -http-addr {}:8500", agent.address));
    certificates.curl(&agent, "").unwrap_err();
    assert!(certificates.curl(&agent, CLIENT).unwrap().ends_with("|200|2"));
}

#[tokio::test]
async fn port_for_grpc_verifies_clients_and_follows_a_reload() {
    require!("curl");
    let certificates = Certificates::create(&["-server", "-server -days 30", "-client"]);
    let agent = Agent::start(&[
        "-dev",
        "-grpc-tls-port=8503",
        "-hcl",
        &certificates.hcl("grpc { verify_incoming = true }"),
    ]);
    let address = SocketAddr::from((agent.address, 8503));
    let tags = &agent.get("/v1/agent/members")[0]["Tags"];
    assert_eq!((&tags["use_tls"], &tags["grpc_tls_port"]), (&"1".into(), &"8503".into()), "{tags}");
    let call = format!(
        "curl -sSi --max-time 30 --connect-to localhost:8503:{address} --cacert consul-agent-ca.pem -H content-type:application/grpc -X POST https://localhost:8503/dataplane.DataplaneService/GetSupportedDataplaneFeatures"
    );
    assert!(!try_run(&certificates.0, &call).0, "a client without a certificate is rejected");
    agent.wait_for_log("gRPC: TLS handshake error: the client has sent no certificate");
    let response = certificates.run(&format!("{call}{CLIENT}"));
    assert!(response.starts_with("HTTP/2 200") && response.contains("grpc-status: 12"), "{response}");
    let compressed = certificates.run(&format!("{call} -H grpc-encoding:gzip{CLIENT}"));
    assert!(compressed.contains("grpc-status: 12") && compressed.contains("compression"), "{compressed}");

    assert!(certificates.presented_at(address).await.contains("days 365\n"));
    certificates.copy("dc1-server-consul-1.pem", "dc1-server-consul-0.pem");
    certificates.copy("dc1-server-consul-1-key.pem", "dc1-server-consul-0-key.pem");
    certificates.run(&format!("lictor reload -http-addr {}:8500", agent.address));
    assert!(certificates.presented_at(address).await.contains("days 30\n"));
}

#[tokio::test]
async fn changed_certificates_are_loaded_without_a_reload() {
    let certificates = Certificates::create(&["-server -days 400", "-client"]);
    let agent = Agent::start(&["-dev", "-hcl", &certificates.hcl("")]);
    fs::write(certificates.0.join("dc1-server-consul-0.pem"), "").unwrap();
    agent.wait_for_log("the changed certificates for TLS cannot be used; the old ones stay in use");
    assert!(certificates.presented(&agent).await.contains("days 400\n"));
    fs::remove_file(certificates.0.join("dc1-server-consul-0.pem")).unwrap();
    fs::remove_file(certificates.0.join("dc1-server-consul-0-key.pem")).unwrap();
    certificates.run("lictor tls cert create -server -days 6");
    agent.wait_for_log("the certificates for TLS have changed and are used for new connections");
    assert!(certificates.presented(&agent).await.contains("days 6\n"));
    agent.wait_for_log("dc1-server-consul-0.pem expires in 5 days; renew it with `lictor tls cert renew ");
    let (_, metrics) = agent.request("GET", "/v1/agent/metrics", "");
    assert!(metrics.contains("agent.tls.cert.expiry"), "{metrics}");
}

/// Sends a request over HTTP/2 and returns the status and the body.
async fn get(stream: TlsStream<tokio::net::TcpStream>, agent: &Agent, path: &str) -> (StatusCode, String) {
    let mut sender = http2(stream).await;
    send(&mut sender, agent, path).await
}

async fn http2(stream: TlsStream<tokio::net::TcpStream>) -> http2::SendRequest<Empty<&'static [u8]>> {
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

fn send(
    sender: &mut http2::SendRequest<Empty<&'static [u8]>>,
    agent: &Agent,
    path: &str,
) -> impl Future<Output = (StatusCode, String)> + use<> {
    let request = Request::get(format!("https://{}:8501{path}", agent.address)).body(Empty::new()).unwrap();
    let response = sender.send_request(request);
    async move {
        let response = response.await.unwrap();
        let status = response.status();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8_lossy(&body).into_owned())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_of_one_http2_connection_count_as_connections() {
    let certificates = Certificates::create(&["-server", "-client"]);
    let limit = "limits { http_max_conns_per_client = 3 }";
    let agent = Agent::start(&["-dev", "-hcl", &certificates.hcl(""), "-hcl", limit]);
    let mut sender = http2(certificates.connect(&agent, "h2").await).await;
    let (head, _) = support::exchange(agent.http(), "GET", "/v1/kv/missing", "").unwrap();
    let index = head.lines().find_map(|line| line.strip_prefix("x-consul-index: ")).unwrap();
    let wait = format!("/v1/kv/missing?index={index}&wait=10m");
    // Blocking queries that are rejected end at once, so that only those within the limit keep waiting.
    // A closed connection may count a little longer, so one rejection does not show that the queries fill the limit.
    let are_rejected = async || {
        tokio::spawn(send(&mut sender, &agent, &wait));
        let (of_connection, _) =
            tokio::task::block_in_place(|| agent.request("GET", "/v1/status/leader", ""));
        let (of_request, _) = send(&mut sender, &agent, "/v1/status/leader").await;
        of_connection == 429 && of_request == StatusCode::TOO_MANY_REQUESTS
    };
    until("the rejection of a connection and of a request", are_rejected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_agent_fails_only_the_wait_for_checks_by_state_over_http2() {
    let certificates = Certificates::create(&["-server", "-client"]);
    let agent = Agent::start(&["-dev", "-hcl", &certificates.hcl("")]);
    let mut sender = http2(certificates.connect(&agent, "h2").await).await;
    let waiting = || tokio::task::block_in_place(|| agent.metric("lictor_watch_waiting"));
    let before = waiting();
    let checks = tokio::spawn(send(&mut sender, &agent, "/v1/health/state/any?index=9999"));
    let nodes = tokio::spawn(send(&mut sender, &agent, "/v1/catalog/nodes?index=9999"));
    until("both queries wait", async || waiting() >= before + 2.0).await;
    agent.signal("TERM");
    assert_eq!(checks.await.unwrap().0, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(nodes.await.unwrap().0, StatusCode::OK);
}

#[tokio::test]
async fn unfinished_handshakes_do_not_delay_other_clients() {
    require!("curl");
    let certificates = Certificates::create(&["-server", "-client"]);
    let limits = r#"limits { https_handshake_timeout = "6s" http_max_conns_per_client = 60 }"#;
    let agent = Agent::start(&["-dev", "-hcl", &certificates.hcl(""), "-hcl", limits]);
    let connect = || TcpStream::connect((agent.address, 8501)).unwrap();
    let mut silent: Vec<TcpStream> = (0..50).map(|_| connect()).collect();
    connect().write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    assert!(certificates.curl(&agent, "").unwrap().ends_with("|200|2"));
    agent.wait_for_log("the other side does not use TLS on this port");
    for stream in &mut silent {
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        assert_eq!(stream.read(&mut [0; 16]).unwrap(), 0, "the agent closes the connection");
    }
    agent.wait_for_log("the client did not complete the handshake in time");
}

#[test]
fn connections_beyond_the_limit_get_a_response_over_tls() {
    require!("curl");
    let certificates = Certificates::create(&["-server"]);
    let limits = "limits { http_max_conns_per_client = 2 }";
    let agent = Agent::start(&["-dev", "-hcl", &certificates.hcl(""), "-hcl", limits]);
    let _idle = [8500, 8500].map(|port| TcpStream::connect((agent.address, port)).unwrap());
    let rejected = || certificates.curl(&agent, "").ok().filter(|text| text.ends_with("|429|1.1"));
    wait_for("the rejection", rejected, || agent.log());
}

/// The check would fail without the certificate, because the checked server requires one.
#[test]
fn health_checks_can_use_the_certificate_of_the_agent() {
    let certificates = Certificates::create(&["-server"]);
    let server = Agent::start(&["-dev", "-hcl", &certificates.hcl(VERIFY)]);
    let check = |more: &str| {
        let url = format!("https://{}:8501/v1/status/leader", server.address);
        let check = format!(r#"check {{ id = "a" name = "a" http = "{url}" interval = "1s" }} {more}"#);
        Agent::start(&["-dev", "-hcl", &certificates.hcl(""), "-hcl", &check])
    };
    let wait_for_status = |agent: &Agent, status: &str, output: &str| {
        let checks = || agent.get("/v1/agent/checks")["a"].clone();
        let is_expected = || {
            let check = checks();
            (check["Status"] == status && check["Output"].as_str()?.contains(output)).then_some(())
        };
        wait_for(status, is_expected, || checks().to_string());
    };
    wait_for_status(&check(""), "critical", "UnknownIssuer");
    let options = r#"enable_agent_tls_for_checks = true server_name = "localhost""#;
    wait_for_status(&check(options), "passing", "200 OK");
}

#[test]
fn agent_does_not_start_with_files_that_cannot_be_used() {
    let certificates = Certificates::create(&["-server"]);
    let folder = certificates.0.display();
    let ca = format!("{folder}/consul-agent-ca.pem");
    fs::create_dir_all(certificates.0.join("empty")).unwrap();
    let key = fs::read_to_string(certificates.0.join("consul-agent-ca-key.pem")).unwrap();
    fs::write(certificates.0.join("one-line.pem"), key.replace('\n', "")).unwrap();
    for (tls, expected) in [
        (
            format!(r#"internal_rpc {{ verify_incoming = true ca_file = "{ca}" }}"#),
            "VerifyIncoming requires either a Cert and Key pair in the configuration file, or auto_encrypt/auto_config be enabled",
        ),
        (
            r#"defaults { ca_file = "/nope.pem" }"#.into(),
            "==> Error loading from /nope.pem: open /nope.pem: no such file or directory",
        ),
        (r#"defaults { ca_path = "/nope" }"#.into(), "==> lstat /nope: no such file or directory"),
        (
            format!(r#"defaults {{ ca_path = "{folder}/empty" }}"#),
            "==> Error loading from CAPath: no CAs found",
        ),
        (
            format!(r#"defaults {{ ca_file = "{folder}/consul-agent-ca-key.pem" }}"#),
            "==> failed to parse PEM in ",
        ),
        (
            format!(r#"defaults {{ ca_file = "{folder}/one-line.pem" }}"#),
            "one-line.pem: the PEM data is invalid",
        ),
        (
            format!(r#"https {{ cert_file = "{folder}/one-line.pem" key_file = "{ca}" }}"#),
            "one-line.pem: the PEM data is invalid",
        ),
        (
            r#"defaults { cert_file = "/nope.pem" key_file = "/nope.pem" }"#.into(),
            "==> Failed to load cert/key pair: open /nope.pem: no such file or directory",
        ),
        (
            format!(r#"https {{ cert_file = "{ca}" key_file = "{folder}/dc1-server-consul-0-key.pem" }}"#),
            "==> Failed to load cert/key pair: tls: private key does not match public key",
        ),
        (
            format!(r#"https {{ cert_file = "{ca}" key_file = "{ca}" }}"#),
            "==> Failed to load cert/key pair: tls: failed to find any PEM data in key input",
        ),
    ] {
        let mut agent = Agent::spawn(&["-dev", "-hcl", &format!("tls {{ {tls} }}")], &[]);
        assert_eq!(agent.exit_code(), Some(1));
        agent.wait_for_log(expected);
        assert!(!agent.log().contains(key.lines().nth(1).unwrap()), "private keys are never printed");
    }
}
