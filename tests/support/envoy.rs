//! Starts real Envoys with `lictor connect envoy`, and small services behind them.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    ops::{Deref, DerefMut},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU16, Ordering},
    },
    thread,
    time::Duration,
};

use super::{DEADLINE, Process, cli, installed, request, try_request, wait_for};

/// The requirement of a test that starts Envoy.
pub const ENVOY: &str = r#"test -x "${LICTOR_INSTALLED:-target}/clients/envoy/envoy/_bin/envoy""#;

/// A running Envoy. It is killed when this is dropped.
pub struct Envoy {
    process: Process,
    pub admin_addr: SocketAddr,
}

/// A service that stops when this is dropped.
pub struct Backend {
    pub addr: SocketAddr,
    is_stopped: Arc<AtomicBool>,
}

/// Returns the path of the program. The test must have required [`ENVOY`].
pub fn envoy_program() -> PathBuf {
    installed("clients/envoy/envoy/_bin/envoy").expect("Envoy is installed")
}

impl Envoy {
    /// Runs `lictor connect envoy` with these flags for the agent at `http`. The admin interface listens at `address`.
    pub fn start(http: impl ToString, address: Ipv4Addr, flags: &[&str]) -> Envoy {
        static NEXT_PORT: AtomicU16 = AtomicU16::new(19000);
        let admin_addr = SocketAddr::from((address, NEXT_PORT.fetch_add(1, Ordering::Relaxed)));
        let mut command = cli(http.to_string().parse().unwrap(), &["connect", "envoy"]);
        command
            .arg(format!("-admin-bind={admin_addr}"))
            .arg("-envoy-binary")
            .arg(envoy_program())
            .args(flags);
        command.args((!flags.contains(&"--")).then_some("--")).args([
            "--concurrency",
            "1",
            "--log-level",
            "warn",
        ]);
        Envoy { process: Process::start(command.env_remove("CONSUL_GRPC_ADDR")), admin_addr }
    }

    /// Waits until Envoy has its first whole configuration, and listens.
    pub fn wait_until_ready(&self) {
        let get = |path| try_request(self.admin_addr, "GET", path, "").unwrap_or_default();
        let is_ready = || {
            let is_live = get("/ready").0 == 200;
            (is_live && get("/stats?filter=workers_started").1.trim_end().ends_with(": 1")).then_some(())
        };
        wait_for("Envoy to be ready", is_ready, || format!("{}\n{}", get("/init_dump").1, self.log()));
    }

    /// Returns a page of the admin interface.
    pub fn admin(&self, path: &str) -> String {
        request(self.admin_addr, "GET", path, "").1
    }

    /// Asserts that Envoy has rejected no resource, and has found nothing deprecated in one.
    #[track_caller]
    pub fn assert_accepted_all(&self) {
        let counters = self.admin("/stats?filter=update_rejected|deprecated_feature_use");
        let is_zero = counters.lines().all(|line| line.ends_with(": 0"));
        assert!(is_zero && counters.contains("lds.update_rejected"), "{counters}\n{}", self.log());
    }
}

impl Deref for Envoy {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Envoy {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

impl Backend {
    /// Starts an HTTP service whose responses have `name` as their body.
    ///
    /// The header `x-seen` has the target of the request, followed by the headers that its header `x-show` names. A path
    /// that ends with `/slow` gets no response. If it ends with `/flaky`, every second response has the status 503.
    /// After its response to an upgrade, it returns each line until `bye`. It refuses the upgrade at `/plain`.
    pub fn start(address: Ipv4Addr, name: &str) -> Backend {
        let (name, fails) = (name.to_string(), AtomicBool::new(true));
        Backend::listen(address, Arc::new(move |stream: &TcpStream| respond(stream, &name, &fails)))
    }

    /// Starts a TCP service that sends a line to each client without waiting for its data.
    pub fn greeting(address: Ipv4Addr, line: &'static str) -> Backend {
        Backend::listen(address, Arc::new(move |mut stream: &TcpStream| writeln!(stream, "{line}")))
    }

    fn listen(address: Ipv4Addr, serve: Arc<Serve>) -> Backend {
        let listener = TcpListener::bind((address, 0)).unwrap();
        let backend = Backend { addr: listener.local_addr().unwrap(), is_stopped: Arc::default() };
        let is_stopped = backend.is_stopped.clone();
        thread::spawn(move || {
            for stream in listener.incoming().take_while(|_| !is_stopped.load(Ordering::Relaxed)).flatten() {
                let serve = serve.clone();
                thread::spawn(move || serve(&stream));
            }
        });
        backend
    }
}

type Serve = dyn Fn(&TcpStream) -> io::Result<()> + Send + Sync;

impl Drop for Backend {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let _wakes_the_thread = TcpStream::connect(self.addr);
    }
}

/// Responds to one request, which has no body.
fn respond(mut stream: &TcpStream, name: &str, fails: &AtomicBool) -> io::Result<()> {
    stream.set_read_timeout(Some(DEADLINE))?;
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    let Some(target) = head.first().and_then(|line| line.split(' ').nth(1)) else { return Ok(()) };
    if target.ends_with("/slow") {
        lines.for_each(drop);
        return Ok(());
    }
    let headers = || head.iter().filter_map(|line| line.split_once(": "));
    let values = |name: &str| {
        headers()
            .filter(|(other, _)| other.eq_ignore_ascii_case(name))
            .map(|(_, value)| value)
            .collect::<Vec<_>>()
    };
    if !values("upgrade").is_empty() {
        let accepted = "101 -\r\nconnection: upgrade\r\nupgrade: websocket";
        let status = if target == "/plain" { "200 -\r\ncontent-length: 999" } else { accepted };
        stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes())?;
        if target == "/plain" {
            stream.set_read_timeout(Some(Duration::from_millis(300)))?;
        }
        return lines
            .take_while(|line| line != "bye")
            .try_for_each(|line| writeln!(stream, "{name}: {line}"));
    }
    let shown = values("x-show").into_iter().flat_map(|names| names.split(',')).flat_map(values);
    let seen = [target].into_iter().chain(shown).collect::<Vec<_>>().join(" ");
    let status =
        if target.ends_with("/flaky") && fails.fetch_xor(true, Ordering::Relaxed) { 503 } else { 200 };
    let head = format!(
        "HTTP/1.1 {status} -\r\nconnection: close\r\nx-seen: {seen}\r\ncontent-length: {}",
        name.len()
    );
    stream.write_all(format!("{head}\r\n\r\n{name}").as_bytes())
}
