//! Tests that removed checks leave no file descriptor, child process or task, even if they are removed during a run.
//! Also tests checks in a process without free descriptors. Each test runs in a separate process, with fake versions of
//! `systemctl` and Docker.

#![cfg(target_os = "linux")]

use std::{
    collections::HashMap, env, fs, net::SocketAddr, os::unix::fs::PermissionsExt, path::Path, sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use hyper::{HeaderMap, Response};
use lictor_catalog::{Catalog, Subscribe, Subscription, Text, Topic, syntax::DurationText};
use lictor_check::{CheckSpec, CheckUpdate, Definition, Runner, Settings};
use lictor_io::shortage::Shortage;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket, UnixListener, UnixStream},
    runtime::Handle,
    sync::mpsc,
    time::timeout,
};

use crate::support::{DEADLINE, Folder, is_own_process};

/// Environment variable of the separate process, with the path of its directory.
const FOLDER: &str = "LICTOR_TEST_LEAKS";
/// Number of checks of each kind and result.
const OF_EACH: usize = 20;

#[test]
fn removed_checks_leave_no_resources() {
    in_own_process(add_and_remove_checks);
}

#[test]
fn probes_of_all_kinds_have_no_result_while_no_descriptor_is_free() {
    in_own_process(run_checks_without_descriptors);
}

fn in_own_process(test: impl AsyncFnOnce(&Path)) {
    if let Ok(folder) = env::var(FOLDER) {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        return runtime.block_on(test(Path::new(&folder)));
    }
    let folder = Folder::new();
    let systemctl = folder.join("systemctl");
    fs::write(
        &systemctl,
        "#!/bin/sh\necho LoadState=loaded; echo ActiveState=active; echo SubState=running\n",
    )
    .unwrap();
    fs::set_permissions(&systemctl, fs::Permissions::from_mode(0o755)).unwrap();
    is_own_process(&[
        (FOLDER, folder.display().to_string()),
        ("DOCKER_HOST", format!("unix://{}", folder.join("docker.sock").display())),
        ("PATH", format!("{}:{}", folder.display(), env::var("PATH").unwrap_or_default())),
    ]);
}

async fn add_and_remove_checks(folder: &Path) {
    let targets = Servers::start(folder).await;
    let word = format!("31536000.{}{:09}", std::process::id(), fastrand::u32(..1_000_000_000));
    // The runtime creates some descriptors once, for example for signals. They exist after this first round.
    rounds(&targets.definitions(&word, 1)).await;
    let before = wait_until_stable(None).await;
    let definitions = targets.definitions(&word, OF_EACH);
    assert!(definitions.len() > 300);
    rounds(&definitions).await;
    wait_until_stable(Some(before)).await;
    // Child processes of scripts may end a little later.
    let mut ticks = tokio::time::interval(Duration::from_millis(20));
    let gone = async {
        while processes(|_, arguments| arguments.contains(&word)) > 0 {
            ticks.tick().await;
        }
    };
    timeout(DEADLINE, gone).await.expect("child processes of scripts end");
}

async fn run_checks_without_descriptors(folder: &Path) {
    let targets = Servers::start(folder).await;
    let mut definitions = targets.definitions("1", 1);
    definitions.retain(|definition| definition.id.starts_with('p'));
    let by_name = Some(format!("localhost:{}", targets.http.port()));
    let by_name =
        CheckSpec { id: Some("name".into()), tcp: by_name, interval: span(1000), ..CheckSpec::default() };
    definitions.push(by_name.build().unwrap());
    let new_runner = |_| {
        let (sender, updates) = mpsc::channel(8);
        let settings = Settings { output_bytes_max: 100, discard_output: false };
        let runner = Runner::new(settings, sender, "own".into(), Arc::new(EmptyCatalog));
        let shortage = Shortage::default();
        runner.set_shortage(shortage.clone());
        (runner, shortage, updates)
    };
    let mut runners = Vec::from_iter(definitions.iter().map(new_runner));

    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 0, hard).unwrap();
    definitions.iter().zip(&mut runners).for_each(|(definition, (runner, ..))| runner.put(definition));
    let mut ticks = tokio::time::interval(Duration::from_millis(20));
    for (_, shortage, updates) in &mut runners {
        let noticed = async {
            while shortage.without_descriptors().is_none() {
                assert_eq!(updates.try_recv().ok(), None);
                ticks.tick().await;
            }
        };
        timeout(DEADLINE, noticed).await.expect("the runner notices that no descriptor is free");
    }

    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();
    for (runner, _, updates) in &mut runners {
        let first = timeout(DEADLINE, updates.recv()).await.expect("checks have results").unwrap();
        assert_eq!(first.status.as_str(), "passing", "{first:?}");
        runner.stop().await;
    }
}

/// Runs the checks until each has a few results. Half of them are removed and added again meanwhile.
async fn rounds(definitions: &[Definition]) {
    let (sender, mut updates) = mpsc::channel(8);
    let settings = Settings { output_bytes_max: 100, discard_output: false };
    let mut runner = Runner::new(settings, sender, "own".into(), Arc::new(EmptyCatalog));
    definitions.iter().for_each(|definition| runner.put(definition));
    let mut runs: HashMap<Text, usize> = HashMap::new();
    let mut half_is_gone = false;
    let least = |runs: &HashMap<Text, usize>| {
        // Alias and TTL checks do not repeat their results.
        let looked_at = definitions.iter().filter(|check| !["alias", "ttl"].contains(&check.kind.name()));
        looked_at.map(|definition| runs.get(&definition.id).copied().unwrap_or(0)).min()
    };
    while least(&runs) < Some(4) || !half_is_gone {
        let CheckUpdate { id, status, output, .. } =
            timeout(DEADLINE, updates.recv()).await.expect("checks have results").unwrap();
        assert!(status.as_str().starts_with(&id[..1]), "{id}: {output}");
        *runs.entry(id).or_default() += 1;
        if !half_is_gone && least(&runs) >= Some(2) {
            half_is_gone = true;
            let half = || definitions.iter().step_by(2);
            half().for_each(|definition| runner.remove(&definition.id));
            half().for_each(|definition| runner.put(definition));
        }
    }
    // A removed check stops at once. A stopping runner would let running scripts continue.
    definitions.iter().for_each(|definition| runner.remove(&definition.id));
    runner.stop().await;
}

/// Resources that this process uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Resources {
    descriptors: usize,
    children: usize,
    tasks: usize,
}

impl Resources {
    fn now() -> Resources {
        let own = std::process::id();
        Resources {
            descriptors: fs::read_dir("/proc/self/fd").unwrap().count(),
            children: processes(|parent, _| parent == own),
            tasks: Handle::current().metrics().num_alive_tasks(),
        }
    }
}

/// Waits until there is no child process, and the other resources are at most as many as `expected`. Without
/// `expected`, it waits until they no longer change.
async fn wait_until_stable(expected: Option<Resources>) -> Resources {
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    let mut last = Resources::now();
    let calm = async {
        loop {
            ticks.tick().await;
            let now = Resources::now();
            let is_calm = match expected {
                Some(before) => now.descriptors <= before.descriptors && now.tasks <= before.tasks,
                None => now == last,
            };
            if is_calm && now.children == 0 {
                return now;
            }
            last = now;
        }
    };
    let calm = timeout(DEADLINE, calm).await;
    calm.unwrap_or_else(|_| panic!("resources before: {expected:?}; after: {:?}", Resources::now()))
}

/// Counts processes by parent and arguments, including zombies.
fn processes(is_meant: impl Fn(u32, &str) -> bool) -> usize {
    let folders = fs::read_dir("/proc").unwrap().flatten().map(|folder| folder.path());
    let meant = folders.filter(|folder| {
        let Ok(stat) = fs::read_to_string(folder.join("stat")) else { return false };
        let parent = stat.rsplit(") ").next().and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
        let arguments = fs::read(folder.join("cmdline")).unwrap_or_default();
        parent.is_some_and(|parent| is_meant(parent, &String::from_utf8_lossy(&arguments)))
    });
    meant.count()
}

/// Addresses of targets for all kinds of checks.
struct Servers {
    http: SocketAddr,
    h2: SocketAddr,
    silent: SocketAddr,
    closed: SocketAddr,
    udp: SocketAddr,
    silent_udp: SocketAddr,
    deaf_udp: SocketAddr,
    _held: (socket2::Socket, UdpSocket, UdpSocket),
}

impl Servers {
    async fn start(folder: &Path) -> Servers {
        let here = "127.0.0.1:0";
        let (http, h2) = (TcpListener::bind(here).await.unwrap(), TcpListener::bind(here).await.unwrap());
        let (silent, udp) = (TcpListener::bind(here).await.unwrap(), UdpSocket::bind(here).await.unwrap());
        let (silent_udp, deaf_udp) =
            (UdpSocket::bind(here).await.unwrap(), UdpSocket::bind(here).await.unwrap());
        // A connected socket only accepts packets of its peer. Other senders get a "port unreachable" error.
        deaf_udp.connect(silent_udp.local_addr().unwrap()).await.unwrap();
        let closed = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        closed.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let servers = Servers {
            http: http.local_addr().unwrap(),
            h2: h2.local_addr().unwrap(),
            silent: silent.local_addr().unwrap(),
            closed: closed.local_addr().unwrap().as_socket().unwrap(),
            udp: udp.local_addr().unwrap(),
            silent_udp: silent_udp.local_addr().unwrap(),
            deaf_udp: deaf_udp.local_addr().unwrap(),
            _held: (closed, silent_udp, deaf_udp),
        };
        let docker = UnixListener::bind(folder.join("docker.sock")).unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = docker.accept().await {
                tokio::spawn(serve_docker(stream));
            }
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = http.accept().await {
                tokio::spawn(serve_http(stream));
            }
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = h2.accept().await {
                tokio::spawn(serve_http2(stream));
            }
        });
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = silent.accept().await {
                tokio::spawn(async move { stream.read_to_end(&mut vec![]).await });
            }
        });
        tokio::spawn(async move {
            while let Ok((_, from)) = udp.recv_from(&mut [0; 1]).await {
                let _gone = udp.send_to(&[], from).await;
            }
        });
        servers
    }

    /// The first letter of an ID is the first letter of the expected status.
    fn definitions(&self, word: &str, of_each: usize) -> Vec<Definition> {
        let Servers { http, h2, silent, closed, udp, silent_udp, deaf_udp, .. } = self;
        let target = |address: &SocketAddr| Some(address.to_string());
        let url = |address: &SocketAddr| Some(format!("http://{address}/"));
        let program = |program: &str| Some(["/bin/sh", "-c", program].map(String::from).to_vec());
        let container = || Some("web".to_string());
        let none = CheckSpec::default;
        let hangs = || CheckSpec { timeout: span(200), ..CheckSpec::default() };
        let specs = [
            ("p", CheckSpec { http: url(http), ..none() }),
            ("c", CheckSpec { http: url(silent), ..hangs() }),
            ("c", CheckSpec { http: url(closed), ..none() }),
            ("p", CheckSpec { tcp: target(http), ..none() }),
            ("c", CheckSpec { tcp: target(silent), tcp_use_tls: Some(true), ..hangs() }),
            ("p", CheckSpec { udp: target(udp), ..none() }),
            ("p", CheckSpec { udp: target(silent_udp), ..hangs() }),
            ("c", CheckSpec { udp: target(deaf_udp), ..none() }),
            ("p", CheckSpec { grpc: target(h2), ..none() }),
            ("c", CheckSpec { grpc: target(silent), ..hangs() }),
            ("p", CheckSpec { h2ping: target(h2), h2ping_use_tls: Some(false), ..none() }),
            ("c", CheckSpec { h2ping: target(silent), ..hangs() }),
            ("p", CheckSpec { docker_container_id: container(), args: program("up"), ..none() }),
            ("c", CheckSpec { docker_container_id: container(), args: program("hang"), ..hangs() }),
            ("p", CheckSpec { args: program("exit 0"), ..none() }),
            ("c", CheckSpec { args: program(&format!("sleep {word} & wait")), ..hangs() }),
            ("p", CheckSpec { os_service: Some("web".into()), ..none() }),
            ("c", CheckSpec { alias_service: Some("x".into()), ..none() }),
            ("c", CheckSpec { ttl: span(3_600_000), ..none() }),
        ];
        let each = specs.into_iter().enumerate().flat_map(|(kind, (status, spec))| {
            (0..of_each).map(move |at| (format!("{status}-{kind}-{at}"), spec.clone()))
        });
        let built = each.map(|(id, spec)| CheckSpec {
            id: Some(id),
            interval: span(1000).filter(|_| spec.ttl.is_none()),
            timeout: spec.timeout.or(span(20_000)),
            ..spec
        });
        built.map(|spec| spec.build().unwrap()).collect()
    }
}

fn span(millis: i64) -> Option<DurationText> {
    Some(DurationText { nanos: millis * 1_000_000, text: format!("{millis}ms") })
}

async fn serve_http(mut stream: TcpStream) {
    if stream.read(&mut [0; 1024]).await.is_ok_and(|length| length > 0) {
        let _gone = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nfine").await;
    }
}

async fn serve_http2(stream: TcpStream) {
    let Ok(mut connection) = h2::server::handshake(stream).await else { return };
    while let Some(Ok((_, mut respond))) = connection.accept().await {
        let Ok(mut body) = respond.send_response(Response::new(()), false) else { return };
        let _gone = body.send_data(Bytes::from_static(b"\0\0\0\0\x02\x08\x01"), false);
        let ok = [("grpc-status".parse().unwrap(), "0".parse().unwrap())];
        let _gone = body.send_trailers(HeaderMap::from_iter(ok));
    }
}

async fn serve_docker(mut stream: UnixStream) {
    let mut bytes = [0; 1024];
    let length = stream.read(&mut bytes).await.unwrap_or(0);
    let request = String::from_utf8_lossy(&bytes[..length]).into_owned();
    let json = |body: &str| format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let answer = match request.split(' ').nth(1) {
        Some("/containers/web/exec") if request.contains("hang") => json(r#"{"Id":"hang"}"#),
        Some("/containers/web/exec") => json(r#"{"Id":"e"}"#),
        Some("/exec/e/start") => "HTTP/1.1 200 OK\r\n\r\n\x01\0\0\0\0\0\0\x04fine".into(),
        Some("/exec/e/json") => json(r#"{"Running":false,"ExitCode":0}"#),
        _ => {
            let _gone = stream.read_to_end(&mut vec![]).await;
            return;
        }
    };
    let _gone = stream.write_all(answer.as_bytes()).await;
}

/// A catalog that is empty and never changes.
struct EmptyCatalog;

impl Subscribe for EmptyCatalog {
    fn catalog(&self) -> Arc<Catalog> {
        Arc::default()
    }

    fn subscribe(&self, _: Vec<Topic>) -> Subscription {
        Box::pin(std::future::pending())
    }
}
