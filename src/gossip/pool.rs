//! Handle of a gossip pool: members, events, and requests such as join and leave. The work is done by one
//! task, see [`super::driver`].

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc};

use tokio::{
    sync::{broadcast, mpsc, oneshot, watch},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use super::{
    Control, Counters, EndReason, IsReturned, JoinOutcome, Key, Members, Operation, PingOutcome, Report,
    StartError, Tags, TooLarge, Traffic, UnknownMember, UserEvent,
    driver::{
        self,
        interface::{Request, Settings, Shared},
    },
};
use lictor_catalog::{Coordinate, Text};
use lictor_io::{mutex::lock, supervisor::Supervisor, threads::ReservedThread};

/// Handle of a running pool. The pool keeps running if all handles are dropped.
#[derive(Clone)]
pub struct Pool {
    pub(crate) requests: mpsc::Sender<Request>,
    pub(crate) shared: Arc<Shared>,
}

/// Error returned if the pool has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the pool has ended")]
pub struct PoolEnded;

/// Maximum number of waiting requests; further callers wait.
const REQUESTS_MAX: usize = 256;

impl Pool {
    /// Binds the sockets and starts the pool's task, which runs until the pool is stopped or left. The task has a
    /// thread of its own, so that a busy agent still responds to probes.
    /// `control` is applied before the first packet.
    ///
    /// # Errors
    /// If the address is in use or the keyring cannot be loaded.
    pub fn start(
        settings: Settings,
        control: Option<Control>,
        stop: CancellationToken,
    ) -> Result<(Pool, JoinHandle<EndReason>), StartError> {
        let keyring =
            driver::load_keyring(&settings.encryption, control.is_some()).map_err(StartError::Keyring)?;
        let (requests, received) = mpsc::channel(REQUESTS_MAX);
        let thread = ReservedThread::start("gossip").map_err(StartError::Thread)?;
        let bind = || driver::Driver::new(settings, keyring, control, received, stop);
        let (driver, shared) = thread.executor().enter(bind)?;
        let task = thread.spawn_last(driver.run());
        Ok((Pool { requests, shared }, task))
    }

    pub fn members(&self) -> watch::Receiver<Members> {
        self.shared.members.clone()
    }

    /// Returns the names of the members whose hosts are silent, in lower case. They are suspected, or have just failed.
    /// In a small pool, this member examines only those for which `is_returned` holds. It runs on the thread of gossip.
    pub async fn silent_hosts(
        &self,
        is_returned: IsReturned,
    ) -> watch::Receiver<BTreeSet<lictor_catalog::Key>> {
        let _has_ended = self.requests.send(Request::SetReturnedHosts(is_returned)).await;
        self.shared.silent_hosts.subscribe()
    }

    /// Returns whether the other members have accepted this one. This is false while it has met none, and after they
    /// have refused its name or node ID.
    pub fn admitted(&self) -> watch::Receiver<bool> {
        self.shared.admitted.clone()
    }

    /// Returns whether a member responds to a ping over TCP within the probe interval. It may be a failed member.
    /// The timeout is shorter if the member has just failed, and the last pings of this server have timed out.
    pub async fn ping(&self, name: Text) -> PingOutcome {
        self.request(|reply| Request::Ping { name, reply }).await.unwrap_or_default()
    }

    /// Subscribes to user events from now on.
    pub fn events(&self) -> broadcast::Receiver<UserEvent> {
        self.shared.events.subscribe()
    }

    /// Returns why the pool ended, once it has.
    pub fn ended(&self) -> watch::Receiver<Option<EndReason>> {
        self.shared.ended.clone()
    }

    /// Returns the address on which the pool listens.
    pub fn local(&self) -> SocketAddr {
        self.shared.local
    }

    pub fn coordinate(&self) -> Coordinate {
        lock(&self.shared.coordinate).clone()
    }

    /// Returns the coordinates of all members of the pool between datacenters that have been measured. Empty if the
    /// pool has ended.
    pub async fn all_coordinates(&self) -> Vec<(Text, Coordinate)> {
        self.request(|reply| Request::Coordinates { reply }).await.unwrap_or_default()
    }

    /// Returns whether the keyring has keys.
    pub fn is_encrypted(&self) -> bool {
        *self.shared.encrypted.borrow()
    }

    pub fn counters(&self) -> &Arc<Counters> {
        &self.shared.counters
    }

    /// Returns the supervisor that reports failures to save the members.
    pub fn supervisor(&self) -> &Supervisor {
        &self.shared.supervisor
    }

    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.shared.traffic
    }

    /// Asks each address to let this node join. Returns for each the number of members, or the error.
    pub async fn join(&self, addresses: Vec<SocketAddr>) -> Vec<JoinOutcome> {
        let requested = addresses.clone();
        let outcome = self.request(|reply| Request::Join { addresses, reply }).await;
        outcome.unwrap_or_else(|error| requested.into_iter().map(|to| (to, Err(error.to_string()))).collect())
    }

    /// Leaves the pool, and returns when the other members know it or the timeout has passed.
    pub async fn leave(&self) {
        let mut ended = self.ended();
        if self.requests.send(Request::Leave).await.is_ok() {
            let _ended = ended.wait_for(Option::is_some).await;
        }
    }

    /// Marks a failed member as left. With `prune`, the member is also removed from the list.
    ///
    /// # Errors
    /// If no member has this name.
    pub async fn force_leave(&self, name: &str, prune: bool) -> Result<Result<(), UnknownMember>, PoolEnded> {
        let name = name.into();
        self.request(|reply| Request::ForceLeave { name, prune, reply }).await
    }

    /// Sends a user event to all members, and returns its Lamport time.
    ///
    /// # Errors
    /// If the event is too large.
    pub async fn fire(&self, name: Text, payload: Vec<u8>) -> Result<Result<u64, TooLarge>, PoolEnded> {
        self.request(|reply| Request::Fire { name, payload, reply }).await
    }

    /// Replaces the tags of this member.
    ///
    /// # Errors
    /// If the tags are too large.
    pub async fn set_tags(&self, tags: Tags) -> Result<Result<(), TooLarge>, PoolEnded> {
        self.request(|reply| Request::SetTags { tags, reply }).await
    }

    /// Sets or removes one tag of this member, and keeps the others.
    ///
    /// # Errors
    /// If the tags become too large.
    pub async fn set_tag(&self, name: Text, value: Option<Text>) -> Result<Result<(), TooLarge>, PoolEnded> {
        self.request(|reply| Request::SetTag { name, value, reply }).await
    }

    /// Sets the ID of this member's datacenter. Pools whose living servers have different IDs refuse each other.
    ///
    /// # Errors
    /// If the tags of a server become too large.
    pub async fn set_datacenter_id(&self, id: Option<uuid::Uuid>) -> Result<Result<(), TooLarge>, PoolEnded> {
        self.request(|reply| Request::SetDatacenterId { id, reply }).await
    }

    /// Replaces the [`Control`] of this member.
    pub async fn set_control(&self, control: Option<Control>) {
        let _has_ended = self.requests.send(Request::SetControl(control)).await;
    }

    /// Returns the TCP connections that begin with [`KEYLESS`](crate::KEYLESS). They need no key. Only the first caller gets them.
    pub fn keyless_connections(&self) -> mpsc::Receiver<(lictor_io::net::Stream, SocketAddr)> {
        let (sender, keyless_connections) = mpsc::channel(REQUESTS_MAX);
        let _has_other_receiver = self.shared.keyless_connections.set(sender);
        keyless_connections
    }

    /// Returns whether only the host of a member can change its tags, because it must sign them.
    pub async fn requires_proofs(&self) -> bool {
        self.request(Request::RequiresProofs).await.unwrap_or(false)
    }

    /// Runs a keyring operation on every member, or with `local_only` on this one, and returns the results.
    ///
    /// # Errors
    /// If the pool has ended.
    pub async fn keyring(&self, operation: Operation, local_only: bool) -> Result<Report, PoolEnded> {
        self.request(|reply| Request::Keyring { operation, local_only, reply }).await
    }

    /// Sends a member a request that is encrypted with a key of the keyring. Returns `false` if the member responds, or if it
    /// accepts no connection. The caller sets the time limit.
    pub async fn may_lack_key(&self, to: SocketAddr, key: Key) -> bool {
        let Ok(test) = self.request(|reply| Request::TestKey { to, key, reply }).await else { return true };
        test.await
    }

    async fn request<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> Result<T, PoolEnded> {
        let (reply, result) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_| PoolEnded)?;
        result.await.map_err(|_| PoolEnded)
    }
}
