//! Runs the real API server of Kubernetes with its etcd. There is no kubelet, so tests set the status of pods.

use std::{
    fs,
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde_json::{Value, json};

use super::{DEADLINE, Folder, Process, certificate, fresh_address, installed, piped, system, wait_for};

/// Token of a user who may do everything. This user is not a service account.
pub const ADMIN_TOKEN: &str = "admin-token-of-the-test";
const PORT: u16 = 6443;
const CA_FILE: &str = "consul-agent-ca.pem";
const CERTIFICATE_FILE: &str = "dc1-server-consul-0.pem";
/// The key of the certificate, which also signs the tokens of service accounts.
const KEY_FILE: &str = "dc1-server-consul-0-key.pem";

/// A cluster on its own loopback address. Its programs are killed when this is dropped.
pub struct Kubernetes {
    pub address: Ipv4Addr,
    /// URL of the API server.
    pub url: String,
    /// The authority of the API server's certificate, in PEM.
    pub ca: String,
    programs: PathBuf,
    tls: Arc<ClientConfig>,
    slice_controller: Option<Process>,
    api_server: Option<Process>,
    etcd: Process,
    folder: Folder,
}

impl Kubernetes {
    /// Starts a cluster, which takes up to 20 s. Returns `None` and skips the test if the programs are not installed.
    pub fn start() -> Option<Kubernetes> {
        let programs = installed("clients/kubernetes/bin")?;
        let address = fresh_address();
        let folder = certificate::create(&[&format!("-server -additional-ipaddress={address}")]);
        folder.write("tokens.csv", &format!("{ADMIN_TOKEN},admin,admin,system:masters\n"));
        let ca = fs::read_to_string(folder.join(CA_FILE)).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(ca.as_bytes()).unwrap()).unwrap();
        let tls = ClientConfig::builder_with_provider(lictor_io::net::tls::provider());
        let tls = tls.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let flags = format!(
            "--data-dir=etcd --listen-client-urls=http://{address}:2379 --advertise-client-urls=http://{address}:2379
             --listen-peer-urls=http://{address}:2380 --initial-advertise-peer-urls=http://{address}:2380
             --initial-cluster=default=http://{address}:2380"
        );
        let mut cluster = Kubernetes {
            address,
            url: format!("https://{address}:{PORT}"),
            ca,
            tls: tls.with_no_client_auth().into(),
            slice_controller: None,
            api_server: None,
            etcd: start_program(&programs.join("etcd"), &flags, &folder),
            programs,
            folder,
        };
        cluster.start_api_server();
        Some(cluster)
    }

    /// Starts the API server with the same data, port and certificate as before, and waits until it is ready.
    pub fn start_api_server(&mut self) {
        assert!(self.api_server.is_none(), "the API server is running already");
        let address = self.address;
        // The plugin ServiceAccount would reject pods, because no controller creates the default account.
        let flags = format!(
            "--etcd-servers=http://{address}:2379 --bind-address={address} --advertise-address={address}
             --secure-port={PORT} --tls-cert-file={CERTIFICATE_FILE} --tls-private-key-file={KEY_FILE}
             --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/16,fd00:96::/112
             --service-account-issuer=https://kubernetes.default.svc --service-account-key-file={KEY_FILE}
             --service-account-signing-key-file={KEY_FILE} --token-auth-file=tokens.csv
             --client-ca-file={CA_FILE} --authorization-mode=RBAC --disable-admission-plugins=ServiceAccount"
        );
        let server = start_program(&self.programs.join("kube-apiserver"), &flags, &self.folder);
        for path in ["/readyz", "/api/v1/namespaces/default"] {
            let is_ready = || {
                // Each attempt needs a TLS handshake, which would slow down the start.
                system::thread::park_timeout(Duration::from_millis(100));
                self.exchange("GET", path, "").ok().filter(|(status, _)| *status == 200)
            };
            wait_for("the API server", is_ready, || format!("{}\n{}", self.etcd.log(), server.log()));
        }
        self.api_server = Some(server);
    }

    /// Kills the API server. Its data stays in etcd.
    pub fn stop_api_server(&mut self) {
        self.api_server.take().expect("the API server is running");
    }

    /// Starts the controller that writes the EndpointSlices of Services, and waits until it works. It leaves out a pod
    /// unless `spec.nodeName` names a Node that exists.
    pub fn start_slice_controller(&mut self) {
        let config = self.kubeconfig(ADMIN_TOKEN);
        let flags = format!(
            "--controllers=endpointslice --kubeconfig={} --leader-elect=false --secure-port=0",
            config.file_name().unwrap().display()
        );
        let controller = start_program(&self.programs.join("kube-controller-manager"), &flags, &self.folder);
        controller.wait_for_log("Caches are synced");
        self.slice_controller = Some(controller);
    }

    /// Stops or continues the controller, so that the slices are older than their Services.
    pub fn pause_slice_controller(&self, is_paused: bool) {
        let controller = self.slice_controller.as_ref().expect("the controller is running");
        controller.signal(if is_paused { "STOP" } else { "CONT" });
    }

    /// Writes a kubeconfig file for this cluster and a token, and returns its path.
    pub fn kubeconfig(&self, token: &str) -> PathBuf {
        let name = format!("kubeconfig-{}.yaml", fastrand::u32(..));
        let text = format!(
            "apiVersion: v1
kind: Config
current-context: test
clusters:
- name: test
  cluster:
    server: {}
    certificate-authority: {}
contexts:
- name: test
  context:
    cluster: test
    user: test
users:
- name: test
  user:
    token: {token}
",
            self.url,
            self.folder.join(CA_FILE).display()
        );
        self.folder.write(&name, &text);
        self.folder.join(name)
    }

    /// Writes a kubeconfig file in JSON that contains all certificates, and returns its path. Its user is `server.dc1.consul`.
    pub fn kubeconfig_with_certificate(&self) -> PathBuf {
        let data = |file: &str| STANDARD.encode(fs::read(self.folder.join(file)).unwrap());
        let user =
            json!({"client-certificate-data": data(CERTIFICATE_FILE), "client-key-data": data(KEY_FILE)});
        let file = json!({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority-data": data(CA_FILE)}}],
            "users": [{"name": "test", "user": user}],
        });
        self.folder.write("kubeconfig.json", &format!("{file:#}"));
        self.folder.join("kubeconfig.json")
    }

    /// Sends a request as the administrator, and returns the status and body of the response. `Value::Null` sends no
    /// body, and PATCH sends a merge patch. A response that is not JSON is returned as a string.
    pub fn request(&self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (status, text) =
            self.exchange(method, path, &body).unwrap_or_else(|error| panic!("{method} {path}: {error}"));
        (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    /// Creates an object in the collection at `path`, and returns it.
    #[track_caller]
    pub fn create(&self, path: &str, object: Value) -> Value {
        let (status, created) = self.request("POST", path, object);
        assert_eq!(status, 201, "POST {path}: {created}");
        created
    }

    /// Returns a new token of a service account. The namespace and the account are created if they are missing.
    pub fn service_account_token(&self, namespace: &str, name: &str) -> String {
        let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
        for (path, name) in [("/api/v1/namespaces", namespace), (&accounts, name)] {
            let (status, body) = self.request("POST", path, json!({"metadata": {"name": name}}));
            assert!(matches!(status, 201 | 409), "POST {path}: {body}");
        }
        let created = self.create(&format!("{accounts}/{name}/token"), json!({"spec": {}}));
        created["status"]["token"].as_str().expect("the response has a token").into()
    }

    /// Sends a request with HTTP/1.0, so that the response is not chunked.
    fn exchange(&self, method: &str, path: &str, body: &str) -> io::Result<(u16, String)> {
        let stream = TcpStream::connect((self.address, PORT))?;
        stream.set_read_timeout(Some(DEADLINE))?;
        stream.set_nodelay(true)?;
        let tls = ClientConnection::new(self.tls.clone(), self.address.into()).map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(tls, stream);
        let kind = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let request = format!(
            "{method} {path} HTTP/1.0\r\nAuthorization: Bearer {ADMIN_TOKEN}\r\nContent-Type: application/{kind}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        Ok((status.ok_or(io::ErrorKind::InvalidData)?, body.into()))
    }
}

/// Starts a program without environment variables, so that it uses no proxy and no cluster of the developer.
fn start_program(program: &Path, flags: &str, folder: &Path) -> Process {
    Process::start(piped(program).args(flags.split_whitespace()).current_dir(folder).env_clear())
}
