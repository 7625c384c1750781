//! Requests to the API of Docker, which podman also has.

use std::{
    collections::{BTreeSet, HashMap},
    env, io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bollard::{
    API_DEFAULT_VERSION, BollardRequest, Docker,
    errors::Error,
    query_parameters::{EventsOptions, ListContainersOptions},
};
use futures_util::{StreamExt, stream::BoxStream};
use hyper::{Request, header::HOST};
use tokio::{io::AsyncReadExt, net::UnixStream, time::timeout};

use super::{container::Container, settings::Socket, tracker::Event};
use lictor_io::{
    clock,
    net::{
        AnyStream, Stream,
        http1::{self, Connection},
        reason,
    },
};

/// Time limit for a request to a container engine.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a response of a container engine. A larger one is an error, and a stream of events starts again.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;
/// How old the first events may be. Only they show which containers of Docker have got their stop signal.
const REPLAY_TIME: Duration = Duration::from_secs(15 * 60);

pub struct Engine {
    pub socket: Socket,
    docker: Docker,
    is_podman: Arc<AtomicBool>,
}

impl Engine {
    /// Selects the socket. It does not connect yet.
    pub fn new(configured: Option<&Socket>) -> Result<Engine, String> {
        let socket = configured.cloned().map_or_else(usual_socket, Ok)?;
        let is_podman = Arc::<AtomicBool>::default();
        let shared = (socket.clone(), is_podman.clone());
        let transport = move |request: BollardRequest| {
            let (socket, is_podman) = shared.clone();
            let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
            let request = Request::get(path).header(HOST, "docker").body(Default::default());
            async move {
                let mut connection = Connection::open(connect(&socket).await?).await?;
                let response = connection.send(request?).await?;
                is_podman.store(response.headers().contains_key("libpod-api-version"), Relaxed);
                Ok(response)
            }
        };
        let address = Some("http://docker");
        let docker =
            Docker::connect_with_custom_transport(transport, address, TIMEOUT.as_secs(), API_DEFAULT_VERSION);
        Ok(Engine { socket, docker: docker.map_err(describe)?, is_podman })
    }

    pub fn is_podman(&self) -> bool {
        self.is_podman.load(Relaxed)
    }

    /// Returns the IDs of the running and paused containers.
    pub async fn list(&self) -> Result<BTreeSet<String>, String> {
        let filters = Some(HashMap::from([("status".into(), vec!["running".into(), "paused".into()])]));
        let options = ListContainersOptions { all: true, filters, ..Default::default() };
        let containers = in_time(self.docker.list_containers(Some(options))).await.map_err(describe)?;
        Ok(containers.into_iter().filter_map(|container| container.id).collect())
    }

    /// Returns a container. `None` if it has ended.
    pub async fn inspect(&self, id: &str) -> Result<Option<Container>, String> {
        match in_time(self.docker.inspect_container(id, None)).await {
            Ok(details) => Ok(Container::new(details)),
            Err(Error::DockerResponseServerError { status_code: 404, .. }) => Ok(None),
            Err(error) => Err(describe(error)),
        }
    }

    /// Returns the recent and all further events of containers.
    pub fn events(&self) -> BoxStream<'_, Result<Option<Event>, String>> {
        let filters = HashMap::from([("type".into(), vec!["container".into(), "network".into()])]);
        let since = Some(clock::since_1970().saturating_sub(REPLAY_TIME).as_secs().to_string());
        let events = self.docker.events(Some(EventsOptions { filters: Some(filters), since, until: None }));
        events.map(|event| event.map(|event| Event::new(event, clock::utc())).map_err(describe)).boxed()
    }
}

/// Returns the socket that Docker's own client would use, or else one of podman.
fn usual_socket() -> Result<Socket, String> {
    if let Some(host) = env::var("DOCKER_HOST").ok().filter(|host| !host.is_empty()) {
        return host.parse().map_err(|error| format!("DOCKER_HOST: {error}"));
    }
    let folders = [Some("/var/run".into()), env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from)];
    let files = |folder: PathBuf| ["docker.sock", "podman/podman.sock"].map(|file| folder.join(file));
    let paths: Vec<PathBuf> = folders.into_iter().flatten().flat_map(files).collect();
    let found = paths.iter().find(|path| path.exists()).map(|path| Socket::Unix(path.clone()));
    found.ok_or_else(|| format!("none of the sockets {paths:?} exists"))
}

async fn connect(socket: &Socket) -> io::Result<AnyStream> {
    let stream: AnyStream = match socket {
        Socket::Unix(path) => Box::new(UnixStream::connect(path).await?),
        Socket::Tcp { host, port } => {
            let stream = Stream::connect_to_host(host, *port).await.map_err(io::Error::other)?;
            stream.close_if_peer_dies()?;
            Box::new(stream)
        }
    };
    let (read, write) = tokio::io::split(stream);
    Ok(Box::new(tokio::io::join(read.take(RESPONSE_BYTES_MAX), write)))
}

async fn in_time<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(TIMEOUT, request).await.unwrap_or(Err(Error::RequestTimeoutError))
}

fn describe(error: Error) -> String {
    match error {
        Error::IOError { err } if err.kind() == io::ErrorKind::PermissionDenied => {
            "permission denied: the user of this agent must be in the group of the socket".into()
        }
        Error::IOError { err } => reason(&err),
        Error::RequestTimeoutError => format!("no response within {TIMEOUT:?}"),
        error => http1::describe(&error),
    }
}
