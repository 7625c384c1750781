//! The watch of the type `status`, which sends a message when something has been wrong for a while, and when that ends.
//!
//! Each round turns the status into [`findings`]. The [`tracker`] decides when a [`message`] is due, and [`sender`] selects the
//! server that sends it.

mod failures;
mod findings;
mod message;
pub mod sender;
mod stored;
mod tracker;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::sync::{Mutex, watch};

use self::{
    findings::Observation,
    stored::OutageFile,
    tracker::{Duty, Tracker},
};
use super::{
    context::{Context, warn_if_hidden},
    handler::{self, HandlerError, Input},
};
use crate::client::{Client, Visibility};
use lictor_agent::TestWatches;
use lictor_catalog::Subscribe;
use lictor_check::Trust;
use lictor_client::{ClientError, Request, routes::WatchTest, status::Status};
use lictor_cluster::{Cluster, Identity, problems::Code};
use lictor_config::{Handler, Watch, WatchTarget};
use lictor_io::{clock::now, driver::Driver, pace::SLOW, supervisor::Job};

/// Maximum time for the program or the request of one message. The delivery has failed after that, and is retried.
const DELIVERY_LIMIT: Duration = Duration::from_secs(45);
/// Timeout of the request for the status. It counts as unreadable after that.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs one watch. It returns only on a client agent that has not opted in.
pub(super) async fn run(context: &Context, watch: &Watch, client: &Client) {
    let cluster = &context.cluster;
    if !is_active(watch, cluster.identity()) {
        return tracing::info!(
            "this client agent leaves a status watch to the servers, because it lacks on_client = true"
        );
    }
    let id = sender::id(&watch.handler);
    let mut file = OutageFile::open(context.data_dir.as_deref(), &id).await;
    let mut tracker = Tracker::restore(file.outages());
    let deliveries = cluster.supervisor().job(Code::NotificationFailed);
    let mut visibility = Visibility::Complete;

    let round = async || {
        client.use_token(&context.token(watch).0);
        let (observation, duty) = if context.is_server() {
            let status = read_status(client).await;
            warn_if_hidden(&watch.target, client.visibility(), &mut visibility);
            let observation = match &status {
                Ok(status) => Observation::of_status(status, &cluster.alias_targets().catalog()),
                Err(error) => Observation::unreadable(error),
            };
            (observation, sender::duty(cluster, &id, status.as_ref().ok()))
        } else if reaches_server(cluster, client).await {
            (Observation::default(), Duty::Sends)
        } else {
            let replica = cluster.replica().map(Subscribe::catalog).unwrap_or_default();
            (Observation::without_servers(&replica), Duty::Sends)
        };
        tracker.observe(observation, duty, now());
        send_due(&mut tracker, context, &watch.handler, &deliveries).await;
        file.save(tracker.reported()).await;
    };
    Driver::new(cluster.supervisor(), "watching the status").every(SLOW).run(round).await;
}

/// Reads the status with all failing services and nodes, even if its usual lists are too short for them.
async fn read_status(client: &Client) -> Result<Status, ClientError> {
    let request = || Request::get("/v1/agent/status").deadline(READ_TIMEOUT);
    let status: Status = client.read(request()).await?;
    let Status { service_health: services, nodes, .. } = &status;
    if status.unhealthy_services() <= services.items.len() && nodes.failing <= nodes.items.len() {
        return Ok(status);
    }
    client.read(request().with("limit", status.unhealthy_services().max(nodes.failing).to_string())).await
}

/// Returns the function with which the agent sends a test message through its status watches.
pub fn tester(identity: Identity, trust: Arc<Trust>, watches: watch::Receiver<Vec<Watch>>) -> TestWatches {
    let running = Arc::new(Mutex::new(()));
    Box::new(move || {
        let permit = running.clone().try_lock_owned();
        let mut active = watches.borrow().clone();
        active.retain(|watch| is_active(watch, &identity));
        let json = message::test(&identity.datacenter, &identity.node_name);
        let trust = trust.clone();
        Box::pin(async move {
            let _permit = permit.map_err(|_| "another test is still running")?;
            Ok(join_all(active.into_iter().map(|watch| test(watch.handler, json.clone(), &trust))).await)
        })
    })
}

async fn test(handler: Handler, json: String, trust: &Trust) -> WatchTest {
    let error = deliver(&handler, json, 1, trust).await.err().map(|error| error.with_output());
    WatchTest { receiver: handler.to_string(), error }
}

fn is_active(watch: &Watch, identity: &Identity) -> bool {
    matches!(watch.target, WatchTarget::Status { is_on_client } if identity.server || is_on_client)
}

/// Returns whether a server responds to this client agent. It sends no request while its replica is current.
async fn reaches_server(cluster: &Cluster, client: &Client) -> bool {
    let until = cluster.client().and_then(|client| client.connected_until());
    until.is_some_and(|until| until.into_std() > now())
        || client.ok(Request::get("/v1/status/leader").deadline(SLOW)).await.is_ok()
}

/// Sends the message that is due, if there is one, and records the result.
async fn send_due(tracker: &mut Tracker, context: &Context, handler: &Handler, deliveries: &Job) {
    let cluster = &context.cluster;
    if let Some(changes) = tracker.due(now()) {
        let identity = cluster.identity();
        let json = message::of_changes(&identity.datacenter, &identity.node_name, &changes);
        let index = cluster.alias_targets().catalog().index().max(1);
        let mut result = deliver(handler, json, index, &context.trust).await;
        // The receiver would refuse this content for ever, and so block all later messages.
        if let Err(error @ HandlerError::Status { code: 400 | 413, .. }) = &result {
            tracing::warn!(%error, "the receiver of a status watch refuses a message, so it gets only the title");
            result = deliver(handler, message::only_title(&changes), index, &context.trust).await;
        }
        match result {
            Ok(()) => {
                tracing::info!(receiver = %handler, "a status watch has sent a message");
                tracker.delivered(now());
            }
            Err(error) => {
                tracing::warn!(
                    error = error.with_output(),
                    "a status watch cannot deliver its message, and will retry"
                );
                deliveries.failed(error);
                tracker.failed(now());
            }
        }
    }
    if !tracker.has_changes() {
        deliveries.succeeded();
    }
}

async fn deliver(handler: &Handler, json: String, index: u64, trust: &Trust) -> Result<(), HandlerError> {
    let mut handler = handler.clone();
    if let Handler::Http { timeout, .. } = &mut handler {
        *timeout = DELIVERY_LIMIT.min(*timeout);
    }
    // Most redirects drop the body, so a sign-in page would look like a successful delivery.
    let input = Input { json, index, program_limit: DELIVERY_LIMIT, follows_redirects: false };
    handler::run(&handler, input, trust).await.map(drop)
}
