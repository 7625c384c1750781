//! Decodes received calls and passes them to the [`Handler`].

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use hyper::{Request, Response, body::Incoming};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::timeout;
use tokio_stream::Stream;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tonic::{
    Code, Status, Streaming,
    body::Body,
    metadata::MetadataValue,
    server::{Grpc, ServerStreamingService, StreamingService, UnaryService},
};

use super::{
    accept::Permission,
    body_parts,
    codec::{Encoded, MESSAGE_BYTES_MAX, decode, encode},
    error_kind::ErrorKind,
    link::{LinkHead, LinkPeer, collect, pieces},
    message::{
        CoordinateRequest, Empty, Failure, Handler, LinkCall, NodeRequest, Pending, ProposeRequest,
        ProposeResponse, ServerIdentity, StreamList,
    },
    rows::{NodeResponse, Rows},
};
use lictor_catalog::COMMAND_VERSION;
use lictor_io::task::SpawnBoxed;

/// Does nothing. The response shows that the server's process runs.
pub const PING: &str = "/lictor.agents.v1/Ping";
pub const PROPOSE: &str = "/lictor.agents.v1/Propose";
pub const NODE: &str = "/lictor.agents.v1/Node";
pub const HTTP: &str = "/lictor.agents.v1/Http";
pub const DNS: &str = "/lictor.agents.v1/Dns";
pub const COORDINATE: &str = "/lictor.agents.v1/Coordinate";
pub const TOKEN: &str = "/lictor.agents.v1/Token";
pub const SIGN: &str = "/lictor.agents.v1/Sign";
pub const DESCRIBE: &str = "/lictor.agents.v1/Describe";
pub const STREAMS: &str = "/lictor.agents.v1/ProxyStreams";
pub const EVENTS: &str = "/lictor.agents.v1/ShareEvents";
pub const NAMES: &str = "/lictor.agents.v1/Names";
pub const SHARE_NAMES: &str = "/lictor.agents.v1/ShareNames";
pub const LINK: &str = "/lictor.agents.v1/Link";
pub const PROBE: &str = "/lictor.agents.v1/Probe";
pub const PROBLEMS: &str = "/lictor.agents.v1/Problems";
pub const FOLLOW: &str = "/lictor.agents.v1/FollowBootstrap";

/// A response of several messages. It is a type of its own because tonic needs one without lifetimes.
struct Parts(Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>);

impl Stream for Parts {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(cx)
    }
}

/// Time limit for the first message of a streamed request.
const HEAD_WAIT: Duration = Duration::from_secs(10);

/// Answers a call. The result runs in the task of the connection, so work that may take long starts a task in `tasks`.
/// `peer` is `None` unless the caller has the certificate of a server.
pub fn answer(
    handler: Arc<dyn Handler>,
    permission: &Permission,
    peer: Option<&LinkPeer>,
    request: Request<Incoming>,
    tasks: &TaskTracker,
) -> Pending<Response<Body>> {
    if let Err(reason) = permission
        .check(matches!(request.uri().path(), DESCRIBE | EVENTS | FOLLOW | PROBE | SHARE_NAMES | STREAMS))
    {
        return Box::pin(std::future::ready(Status::permission_denied(reason).into_http()));
    }
    if let Err(status) = check_datacenter(&*handler, &request) {
        return Box::pin(std::future::ready(status.into_http()));
    }
    let work = match request.uri().path() {
        PING => return unary(request, |Empty {}| Box::pin(std::future::ready(Ok(Empty {})))),
        PROPOSE => {
            let is_from_server = permission.check(true).is_ok();
            unary(request, move |request: ProposeRequest| {
                let response = handler.clone().propose(ProposeRequest { is_from_server, ..request });
                Box::pin(async move { Ok(ProposeResponse { reply: Some(response.await?) }) })
            })
        }
        DNS => unary(request, move |request| handler.clone().dns(request)),
        COORDINATE => unary(request, move |request: CoordinateRequest| {
            let CoordinateRequest { coordinate, token } = request;
            let handler = handler.clone();
            Box::pin(async move {
                if let Some(coordinate) = coordinate {
                    handler.coordinate(coordinate, token).await?;
                }
                Ok(Empty {})
            })
        }),
        TOKEN => unary(request, move |request| handler.clone().token(request)),
        SIGN => unary(request, move |request| handler.clone().sign(request)),
        DESCRIBE => unary(request, move |Empty {}| handler.clone().describe()),
        FOLLOW => unary(request, move |request| handler.clone().follow(request)),
        STREAMS => unary(request, move |known: StreamList| {
            Box::pin(std::future::ready(Ok(handler.proxy_streams(known.version))))
        }),
        EVENTS => {
            unary(request, move |received| Box::pin(std::future::ready(Ok(handler.share_events(received)))))
        }
        NAMES => unary(request, move |names| {
            let stored = handler.clone().names(names);
            Box::pin(async move { stored.await.map(|()| Empty {}) })
        }),
        SHARE_NAMES => {
            unary(request, move |shared| Box::pin(std::future::ready(Ok(handler.share_names(shared)))))
        }
        PROBE => unary(request, move |request| handler.clone().probe(request)),
        PROBLEMS => unary(request, move |report| {
            Box::pin(std::future::ready(handler.problems(report).map(|()| Empty {})))
        }),
        NODE => {
            let method: Method<Bytes, Parts> =
                Method(Box::new(move |request| Box::pin(node(handler.clone(), request))));
            Box::pin(async move { grpc().server_streaming(method, request).await })
        }
        LINK => {
            let peer = peer.cloned();
            let method: Method<Streaming<Bytes>, Parts> =
                Method(Box::new(move |request| Box::pin(link(handler.clone(), peer.clone(), request))));
            Box::pin(async move { grpc().streaming(method, request).await })
        }
        HTTP => {
            let tasks = tasks.clone();
            let method: Method<Streaming<Bytes>, Parts> =
                Method(Box::new(move |request| Box::pin(http(handler.clone(), request, tasks.clone()))));
            return Box::pin(async move { grpc().streaming(method, request).await });
        }
        other => {
            let unknown = Status::unimplemented(format!("{other}: this server does not support this method"));
            Box::pin(std::future::ready(unknown.into_http()))
        }
    };
    let response = in_own_task(tasks, work);
    Box::pin(async { response.await.unwrap_or_else(Status::into_http) })
}

/// Checks that this server belongs to the datacenter for which a request is meant.
fn check_datacenter(handler: &dyn Handler, request: &Request<Incoming>) -> Result<(), Status> {
    let Some(header) = request.headers().get(ServerIdentity::HEADER) else { return Ok(()) };
    match (handler.identity(), request.uri().path()) {
        // Servers of other datacenters may ask who this server is, so that both can report the mistake.
        (_, DESCRIBE) => Ok(()),
        (Some(own), _) => own.check(header).map_err(Status::permission_denied),
        // These requests would wait for a leader, which may be that of a new, empty datacenter.
        (None, HTTP | LINK | NODE | PROPOSE | SIGN | TOKEN) => Err(Failure::NoLeader.into()),
        (None, _) => Ok(()),
    }
}

/// Starts a task, which is cancelled with its call.
fn in_own_task<T: Send + 'static>(
    tasks: &TaskTracker,
    work: Pending<T>,
) -> impl Future<Output = Result<T, Status>> + use<T> {
    let task = AbortOnDropHandle::new(tasks.spawn_boxed(work));
    async { task.await.map_err(|_| Status::unknown("stream closed")) }
}

fn unary<Q: DeserializeOwned, A: Serialize + 'static>(
    request: Request<Incoming>,
    mut method: impl FnMut(Q) -> Pending<Result<A, Failure>> + Send + 'static,
) -> Pending<Response<Body>> {
    let method = Method(Box::new(move |request: Bytes| {
        let response = decode(&request).map(&mut method);
        Box::pin(async move { encode(&response?.await?) })
    }));
    unary_encoded(request, method)
}

/// Answers a call with one message in each direction. All such methods share this code.
fn unary_encoded(request: Request<Incoming>, method: Method<Bytes, Bytes>) -> Pending<Response<Body>> {
    Box::pin(async move { grpc().unary(method, request).await })
}

fn grpc() -> Grpc<Encoded> {
    Grpc::new(Encoded)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Sends the rows of a node, or reports that their digest equals the client's.
async fn node(handler: Arc<dyn Handler>, request: Bytes) -> Result<Parts, Status> {
    let NodeRequest { node, known, token, wants_sessions } = decode(&request)?;
    let entry = handler.clone().node(node.clone(), token.clone()).await?;
    let parts = match Rows::digest(entry.as_deref()) == known {
        _ if wants_sessions => {
            let session_checks = handler.session_checks(node, token).await;
            vec![NodeResponse { session_checks, ..NodeResponse::default() }]
        }
        true => vec![NodeResponse { same: true, ..NodeResponse::default() }],
        false => Rows::parts(entry.as_deref()),
    };
    let parts =
        parts.into_iter().map(move |part| encode(&NodeResponse { command_version: COMMAND_VERSION, ..part }));
    Ok(Parts(Box::pin(tokio_stream::iter(parts))))
}

async fn http(
    handler: Arc<dyn Handler>,
    request: Streaming<Bytes>,
    tasks: TaskTracker,
) -> Result<Parts, Status> {
    let received = timeout(HEAD_WAIT, body_parts::split(request)).await;
    let (head, body) =
        received.map_err(|_| Status::deadline_exceeded("Http: received no head in time"))??;
    let head = head.ok_or_else(|| Status::from(Failure::Other("Http: no head".into())))?;
    let is_quick = handler.is_quick(&head);
    let work = handler.http(head, body);
    let (response, pieces) = if is_quick { work.await? } else { in_own_task(&tasks, work).await?? };
    Ok(Parts(Box::pin(body_parts::join(response, pieces))))
}

async fn link(
    handler: Arc<dyn Handler>,
    peer: Option<LinkPeer>,
    request: Streaming<Bytes>,
) -> Result<Parts, Status> {
    let LinkPeer { key: peer_key, closing } =
        peer.ok_or_else(|| Status::permission_denied("only servers with a certificate may do this"))?;
    let receive = async {
        let (head, body) = body_parts::split::<LinkHead>(request).await?;
        Ok::<_, Status>(LinkCall {
            peer_key,
            forwarded_key: head.and_then(|head| head.forwarded_key),
            body: collect(body).await?,
        })
    };
    let call = timeout(HEAD_WAIT, receive)
        .await
        .map_err(|_| Status::deadline_exceeded("Link: received no request in time"))??;
    let reply = closing.run_until_cancelled(handler.link(call)).await.ok_or(Failure::NoLeader)??;
    Ok(Parts(Box::pin(body_parts::join(LinkHead::default(), pieces(reply.body)))))
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Status {
        let code = match failure {
            Failure::NoLeader => Code::FailedPrecondition,
            _ if failure.kind().is_forbidden() => Code::Unauthenticated,
            _ => Code::Aborted,
        };
        let mut status = Status::new(code, failure.to_string());
        status.metadata_mut().insert(ErrorKind::HEADER, MetadataValue::from_static(failure.kind().as_str()));
        status
    }
}

/// A function as a service of tonic.
struct Method<Q, A>(Box<dyn FnMut(Q) -> Pending<Result<A, Status>> + Send>);

type MethodFuture<A> = Pending<Result<tonic::Response<A>, Status>>;

impl<Q, A: Send + 'static> Method<Q, A> {
    fn start(&mut self, request: tonic::Request<Q>) -> MethodFuture<A> {
        let done = (self.0)(request.into_inner());
        Box::pin(async move { Ok(tonic::Response::new(done.await?)) })
    }
}

impl UnaryService<Bytes> for Method<Bytes, Bytes> {
    type Response = Bytes;
    type Future = MethodFuture<Bytes>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        self.start(request)
    }
}

impl ServerStreamingService<Bytes> for Method<Bytes, Parts> {
    type Response = Bytes;
    type ResponseStream = Parts;
    type Future = MethodFuture<Parts>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        self.start(request)
    }
}

impl StreamingService<Bytes> for Method<Streaming<Bytes>, Parts> {
    type Response = Bytes;
    type ResponseStream = Parts;
    type Future = MethodFuture<Parts>;

    fn call(&mut self, request: tonic::Request<Streaming<Bytes>>) -> Self::Future {
        self.start(request)
    }
}
