//! Decides which server handles a request about the datacenter: this one or the leader. Holds requests while there is
//! no leader, and repeats failed ones if that is safe.

use std::{
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout, timeout_at},
};
use uuid::Uuid;

use crate::servers::member::ServerAddresses;
use lictor_catalog::Subscribe;
use lictor_io::backoff::Backoff;
use lictor_raft::{Leadership, Raft};
use lictor_rpc::{CallError, Failure};

/// Finds the server for each request that a server receives.
pub struct Router {
    raft: Raft,
    leadership: watch::Receiver<Leadership>,
    addresses: Arc<ServerAddresses>,
    /// How long requests of clients are held while there is no leader.
    leader_wait: Duration,
    started: Instant,
    /// Until this time, this server handles no request as the leader.
    paused_until: OnceLock<Instant>,
    /// End of a second pause, which applies only while this server is the only voter.
    paused_alone_until: OnceLock<Instant>,
}

/// How current the catalog must be for a request. Writes need [`Consistency::Leader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// The leader answers while it has a valid lease.
    Leader,
    /// The leader answers after a majority has confirmed that it still leads.
    Consistent,
    /// Any server answers from its catalog, provided that it is not older than `max_age`.
    Stale { max_age: Duration },
}

/// The server that handles a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Here,
    /// The leader, which has this node ID and receives RPCs at this address.
    Leader {
        node_id: Uuid,
        address: SocketAddr,
    },
    /// Any server, because this is a client agent.
    AnyServer,
}

/// The sender of a request. It determines how long the request is held while there is no leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// A client of this agent, or the agent itself. Its requests are held for `rpc::Settings::leader_wait`.
    Client,
    /// A client agent. Its requests soon fail, so that it tries another server, which may know the leader.
    ClientAgent,
    /// Another server, which assumes that this one is the leader. The request is not forwarded again.
    Server,
}

/// When a request may be sent again after an attempt has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// Always, because executing it twice has the same effect as once.
    Always,
    /// Only if it was certainly not executed.
    IfNotExecuted,
    /// Never, because its body is a stream.
    Never,
}

/// Rules for one request.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub consistency: Consistency,
    pub sender: Sender,
    pub repeat: Repeat,
    /// Whether this is a blocking query. If its server fails after a long wait, the query is held again until there is
    /// a leader.
    pub waits: bool,
}

/// How up to date this server is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    pub has_leader: bool,
    /// Age of the catalog, see [`Raft::catalog_age`]. It is 0 on the leader itself.
    pub age: Duration,
}

/// What this server knows when it decides.
#[derive(Clone, Copy, Debug)]
struct Situation {
    leadership: Leadership,
    /// Whether this server is the leader and its lease is valid.
    may_read: bool,
    /// Age of the catalog if it can be used for stale reads. It is `Duration::MAX` if the catalog has never been
    /// complete since the start.
    catalog_age: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    At(Place),
    /// This server handles the request after a majority has confirmed that it leads.
    Confirm,
    /// The leader is not known.
    Wait,
    /// This server does not lead, and the server that forwarded the request must find the leader.
    Reject,
}

/// How long requests of other agents are held while there is no leader. An election usually takes less.
const AGENT_HOLD: Duration = Duration::from_secs(1);
/// How long a replaced leader may still answer a request that must not be repeated.
const REPLACED_WAIT: Duration = Duration::from_millis(200);
/// Time without a response to a forwarded request after which the leader must test whether it can commit.
const DOUBT_WAIT: Duration = Duration::from_millis(500);
/// Pauses between attempts. A change of the leader ends them early.
const RETRY: Backoff = Backoff::doubling(Duration::from_millis(20), Duration::from_millis(500));

/// Error text if the result of a write is unknown, as in Consul.
const LEADER_REPLACED: &str = "leadership lost while committing log";

impl Consistency {
    /// A read of a catalog of any age.
    pub const STALE: Consistency = Consistency::Stale { max_age: Duration::MAX };

    /// Returns the mode for another attempt after a server could not handle the request from its own catalog.
    pub fn not_stale(self) -> Consistency {
        if let Consistency::Stale { .. } = self { Consistency::Leader } else { self }
    }

    /// Returns Consul's name for this mode.
    pub fn as_str(self) -> &'static str {
        match self {
            Consistency::Leader => "leader",
            Consistency::Consistent => "consistent",
            Consistency::Stale { .. } => "stale",
        }
    }
}

impl Router {
    pub fn new(raft: Raft, addresses: Arc<ServerAddresses>, leader_wait: Duration) -> Router {
        Router {
            leadership: raft.leadership(),
            raft,
            addresses,
            leader_wait,
            started: Instant::now(),
            paused_until: OnceLock::new(),
            paused_alone_until: OnceLock::new(),
        }
    }

    /// Holds requests for this time, as if this server did not lead. Only the first call has an effect.
    pub(crate) fn pause_once(&self, time: Duration) {
        self.paused_until.get_or_init(|| Instant::now() + time);
    }

    /// Works like [`Router::pause_once`], but has an effect only while this server is the only voter.
    pub(crate) fn pause_alone_once(&self, time: Duration) {
        self.paused_alone_until.get_or_init(|| Instant::now() + time);
    }

    /// Returns the end of the only voter's pause while it lasts.
    pub(crate) fn pause_alone_end(&self) -> Option<Instant> {
        self.paused_alone_until
            .get()
            .copied()
            .filter(|end| Instant::now() < *end && self.raft.peers().len() <= 1)
    }

    /// Returns the end of the current pause of either kind.
    pub(crate) fn pause_end(&self) -> Option<Instant> {
        self.paused_until
            .get()
            .copied()
            .filter(|end| Instant::now() < *end)
            .or_else(|| self.pause_alone_end())
    }

    /// Returns which server handles a request, if this can be decided without waiting.
    pub fn place(&self, consistency: Consistency, sender: Sender) -> Option<Place> {
        match decide(consistency, sender, &self.situation(consistency)) {
            Decision::At(place) => Some(self.with_address(place)),
            Decision::Confirm | Decision::Wait | Decision::Reject => None,
        }
    }

    /// Handles a request with `attempt`, which gets the server that must execute it. Waits for a leader if there is
    /// none, and tries again if an attempt fails and `rules.repeat` allows it.
    ///
    /// # Errors
    /// Returns [`CallError::NoLeader`] if no leader could execute the request in time. Other errors are those of the
    /// last attempt.
    pub async fn handle<T, A>(
        &self,
        rules: Rules,
        mut attempt: impl FnMut(Place) -> A,
    ) -> Result<T, CallError>
    where
        A: Future<Output = Result<T, CallError>>,
    {
        let hold = self.hold(rules.sender);
        let (mut deadline, mut retries) = (Instant::now() + hold, 0);
        let mut consistency = rules.consistency;
        loop {
            let mut leadership = self.raft.leadership();
            let place = self.place_until(consistency, rules.sender, deadline).await?;
            consistency = consistency.not_stale();
            let start = Instant::now();
            let result = match place {
                Place::Leader { node_id, .. } => {
                    let response =
                        unless_replaced(node_id, leadership.clone(), hold, rules.repeat, attempt(place));
                    self.observe_leader(rules, pin!(response)).await
                }
                Place::Here | Place::AnyServer => attempt(place).await,
            };
            let error = match result {
                Err(error) if rules.repeat.is_allowed_after(&error) => error,
                result => return result,
            };
            let now = Instant::now();
            let has_leader = *self.leadership.borrow() != Leadership::None;
            if rules.waits && has_leader && now - start > hold {
                deadline = now + hold;
            }
            if now >= deadline {
                tracing::debug!(%error, "the leader did not handle a request in time");
                return Err(CallError::NoLeader);
            }
            wait_for_change(&mut leadership, deadline.min(now + RETRY.pause(retries))).await;
            retries += 1;
        }
    }

    /// Waits for the response of the leader, and reports to Raft if it is late or missing. The leader cannot notice by
    /// itself that requests do not reach it.
    async fn observe_leader<T>(
        &self,
        rules: Rules,
        mut response: Pin<&mut impl Future<Output = Result<T, CallError>>>,
    ) -> Result<T, CallError> {
        if rules.waits {
            return response.await;
        }
        let result = match timeout(DOUBT_WAIT, &mut response).await {
            Ok(result) => result,
            Err(_) => {
                self.raft.leader_is_slow();
                response.await
            }
        };
        let is_lost = |error: &&CallError| {
            matches!(
                error,
                CallError::Dial(_) | CallError::NotSent | CallError::Broken(_) | CallError::TimedOut
            )
        };
        self.raft.leader_called(result.as_ref().err().filter(is_lost).map(ToString::to_string));
        result
    }

    /// Returns once there has been no leader for so long that requests fail. Blocking queries then end, because this
    /// server may be cut off and miss changes.
    pub async fn leader_lost(&self, sender: Sender) {
        lost(self.leadership.clone(), self.hold(sender)).await;
    }

    /// Checks that this server may still answer a read from its catalog. Call this after a wait, and then read the
    /// catalog.
    ///
    /// # Errors
    /// Returns [`Failure::NoLeader`] if only the leader may answer, and this server does not lead.
    pub async fn check_read(&self, consistency: Consistency) -> Result<(), Failure> {
        match decide(consistency, Sender::Client, &self.situation(consistency)) {
            Decision::At(Place::Here) => Ok(()),
            // Boxed, because each waiting query has the memory for this future.
            Decision::Confirm => {
                Box::pin(self.raft.confirm_leadership()).await.map_err(|_| Failure::NoLeader)
            }
            Decision::At(_) | Decision::Wait | Decision::Reject => Err(Failure::NoLeader),
        }
    }

    /// Returns the address of the leader. `None` if there is none, or if this server was just elected and has not
    /// applied its log yet.
    pub fn leader(&self) -> Option<SocketAddr> {
        // `Raft::leader` borrows this value, too. Two borrows at once deadlock if Raft publishes a change between them.
        let leadership = *self.leadership.borrow();
        match leadership {
            Leadership::Follows { node_id, address, .. } => {
                Some(self.addresses.get(node_id).unwrap_or(address))
            }
            Leadership::None | Leadership::Leads { .. } => self.raft.leader(),
        }
    }

    /// Returns how up to date this server's catalog is.
    pub fn contact(&self) -> Contact {
        let has_leader = *self.leadership.borrow() != Leadership::None;
        // A catalog that was never complete is at least as old as this process.
        let age = self.raft.catalog_age().unwrap_or_else(|| self.started.elapsed());
        Contact { has_leader, age }
    }

    /// Replaces the address from the Raft configuration by that from gossip, because the leader may have moved.
    fn with_address(&self, place: Place) -> Place {
        match place {
            Place::Leader { node_id, address } => {
                Place::Leader { node_id, address: self.addresses.get(node_id).unwrap_or(address) }
            }
            Place::Here | Place::AnyServer => place,
        }
    }

    /// Returns how long requests are held while there is no leader.
    fn hold(&self, sender: Sender) -> Duration {
        match sender {
            Sender::Client => self.leader_wait,
            Sender::ClientAgent | Sender::Server => self.leader_wait.min(AGENT_HOLD),
        }
    }

    fn situation(&self, consistency: Consistency) -> Situation {
        let may_be_stale = matches!(consistency, Consistency::Stale { .. });
        let mut leadership = *self.leadership.borrow();
        if leadership.leads() && self.pause_end().is_some() {
            leadership = Leadership::None;
        }
        Situation {
            leadership,
            may_read: leadership.leads() && self.raft.may_read(),
            catalog_age: if may_be_stale { self.catalog_age() } else { None },
        }
    }

    /// Returns the age of the catalog if it can be used for stale reads. While this server applies its log after a
    /// start, it asks the leader instead, because services would be missing.
    fn catalog_age(&self) -> Option<Duration> {
        let is_usable = self.raft.is_complete() || Instant::now() >= self.usable_from();
        let has_data = is_usable && self.raft.catalog().index() > 0;
        has_data.then(|| self.raft.catalog_age().unwrap_or(Duration::MAX))
    }

    /// Returns the time from which stale reads may use a catalog that lacks a part of the log, if there is still no
    /// leader.
    fn usable_from(&self) -> Instant {
        self.started + self.leader_wait
    }

    /// Waits until it is known which server handles a request.
    async fn place_until(
        &self,
        consistency: Consistency,
        sender: Sender,
        deadline: Instant,
    ) -> Result<Place, CallError> {
        let mut retries = 0;
        loop {
            let mut leadership = self.raft.leadership();
            let pause_end = self.pause_end().unwrap_or(deadline);
            let decision = decide(consistency, sender, &self.situation(consistency));
            let now = Instant::now();
            let until = match decision {
                Decision::At(place) => return Ok(self.with_address(place)),
                Decision::Reject => return Err(CallError::NoLeader),
                _ if now >= deadline => return Err(CallError::NoLeader),
                Decision::Confirm => {
                    if let Ok(Ok(())) = timeout_at(deadline, self.raft.confirm_leadership()).await {
                        return Ok(Place::Here);
                    }
                    retries += 1;
                    Instant::now() + RETRY.pause(retries)
                }
                Decision::Wait if now < self.usable_from() => self.usable_from(),
                Decision::Wait => deadline,
            };
            wait_for_change(&mut leadership, until.min(deadline).min(pause_end)).await;
        }
    }
}

/// Decides which server handles a request.
fn decide(consistency: Consistency, sender: Sender, situation: &Situation) -> Decision {
    if let Consistency::Stale { max_age } = consistency
        && situation.catalog_age.is_some_and(|age| age <= max_age)
    {
        return Decision::At(Place::Here);
    }
    match situation.leadership {
        Leadership::Leads { .. } if situation.may_read && consistency != Consistency::Consistent => {
            Decision::At(Place::Here)
        }
        Leadership::Leads { .. } => Decision::Confirm,
        Leadership::Follows { .. } if sender == Sender::Server => Decision::Reject,
        Leadership::Follows { node_id, address, .. } => Decision::At(Place::Leader { node_id, address }),
        Leadership::None => Decision::Wait,
    }
}

impl Repeat {
    /// Returns whether a request may be sent again after this error.
    fn is_allowed_after(self, error: &CallError) -> bool {
        match (self, error) {
            // The server has responded, so another one would respond with the same.
            (_, error) if error.is_refusal() => false,
            (_, CallError::Forbidden(_)) => false,
            (Repeat::Never, _) => false,
            (Repeat::Always, _) => true,
            (Repeat::IfNotExecuted, error) => !error.may_be_executed(),
        }
    }
}

/// Waits for the response of the leader with this node ID. If another server becomes the leader in the meantime, or if
/// there is none for `hold`, the old one may never respond. The request then fails at once if it may be repeated, and
/// otherwise after [`REPLACED_WAIT`].
async fn unless_replaced<T>(
    leader: Uuid,
    leadership: watch::Receiver<Leadership>,
    hold: Duration,
    repeat: Repeat,
    response: impl Future<Output = Result<T, CallError>>,
) -> Result<T, CallError> {
    let is_other = |leadership: &Leadership| match *leadership {
        Leadership::None => false,
        Leadership::Follows { node_id, .. } => node_id != leader,
        Leadership::Leads { .. } => true,
    };
    let replaced = || CallError::Broken(LEADER_REPLACED.into());
    tokio::pin!(response);
    tokio::select! {
        biased;
        response = &mut response => return response,
        () = until(leadership.clone(), is_other) => {}
        () = lost(leadership, hold) => {}
    }
    match repeat {
        Repeat::Always => Err(replaced()),
        _ => timeout(REPLACED_WAIT, response).await.unwrap_or_else(|_| Err(replaced())),
    }
}

/// Waits for a change of the leader, until `deadline` at most.
async fn wait_for_change(leadership: &mut watch::Receiver<Leadership>, deadline: Instant) {
    if let Ok(Err(_)) = timeout_at(deadline, leadership.changed()).await {
        // Raft has stopped.
        sleep_until(deadline).await;
    }
}

/// Returns once the leadership has this property. Never returns if Raft has stopped.
async fn until(mut leadership: watch::Receiver<Leadership>, has_property: impl FnMut(&Leadership) -> bool) {
    if leadership.wait_for(has_property).await.is_err() {
        std::future::pending().await
    }
}

/// Returns once there has been no leader for `wait`.
async fn lost(leadership: watch::Receiver<Leadership>, wait: Duration) {
    loop {
        until(leadership.clone(), |leadership| *leadership == Leadership::None).await;
        let found = until(leadership.clone(), |leadership| *leadership != Leadership::None);
        if timeout(wait, found).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follows(term: u64) -> Leadership {
        let address = ([10, 0, 0, 2], 8300).into();
        Leadership::Follows { term, node_id: Uuid::from_u128(term.into()), address }
    }

    #[test]
    fn requests_are_handled_by_the_leader_unless_they_may_be_stale() {
        use Consistency::{Consistent, Leader};
        let (follows, node_id) = (follows(2), Uuid::from_u128(2));
        let at_leader = Decision::At(Place::Leader { node_id, address: ([10, 0, 0, 2], 8300).into() });
        let here = Decision::At(Place::Here);
        let leads = Leadership::Leads { term: 2 };
        let recent = Consistency::Stale { max_age: Duration::from_secs(5) };
        let stale = Consistency::STALE;
        let (none, now, old) = (None, Some(Duration::ZERO), Some(Duration::from_secs(6)));
        let unknown = Some(Duration::MAX);
        let table = [
            // Leadership, valid lease, age of a usable catalog; consistency, sender; decision.
            (leads, true, now, Leader, Sender::Client, here),
            (leads, true, now, Leader, Sender::Server, here),
            (leads, false, now, Leader, Sender::Client, Decision::Confirm),
            (leads, true, now, Consistent, Sender::Client, Decision::Confirm),
            (leads, false, now, stale, Sender::Client, here),
            (follows, false, now, Leader, Sender::Client, at_leader),
            (follows, false, now, Consistent, Sender::ClientAgent, at_leader),
            (follows, false, now, Leader, Sender::Server, Decision::Reject),
            (follows, false, now, stale, Sender::Client, here),
            (follows, false, now, recent, Sender::Client, here),
            (follows, false, old, recent, Sender::Client, at_leader),
            (follows, false, old, stale, Sender::Client, here),
            (follows, false, none, stale, Sender::Client, at_leader),
            (Leadership::None, false, old, stale, Sender::Client, here),
            (Leadership::None, false, unknown, stale, Sender::Client, here),
            (Leadership::None, false, unknown, recent, Sender::Client, Decision::Wait),
            (Leadership::None, false, none, stale, Sender::Client, Decision::Wait),
            (Leadership::None, false, now, Leader, Sender::Client, Decision::Wait),
            (Leadership::None, false, now, Leader, Sender::Server, Decision::Wait),
        ];
        for (leadership, may_read, catalog_age, consistency, sender, expected) in table {
            let situation = Situation { leadership, may_read, catalog_age };
            let decision = decide(consistency, sender, &situation);
            assert_eq!(decision, expected, "{consistency:?} from {sender:?} in {situation:?}");
        }
    }

    #[test]
    fn requests_are_repeated_only_if_that_is_safe() {
        let (broken, refused) = (CallError::Broken("x".into()), CallError::Refused("x".into()));
        let table = [
            // The error, and whether each kind of request is repeated after it: Always, IfNotExecuted, Never.
            (CallError::NoLeader, [true, true, false]),
            (CallError::NoServers, [true, true, false]),
            (CallError::TimedOut, [true, false, false]),
            (broken, [true, false, false]),
            (refused, [false, false, false]),
        ];
        for (error, expected) in table {
            let repeats = [Repeat::Always, Repeat::IfNotExecuted, Repeat::Never];
            assert_eq!(repeats.map(|repeat| repeat.is_allowed_after(&error)), expected, "{error:?}");
        }
    }

    /// A frozen leader never responds. Another one is elected in the meantime.
    #[tokio::test(start_paused = true)]
    async fn requests_at_a_replaced_leader_fail_soon() {
        let (leadership, known) = watch::channel(follows(2));
        let never = || std::future::pending::<Result<(), CallError>>();
        let hold = Duration::from_secs(7);
        let replaced = Err(CallError::Broken(LEADER_REPLACED.into()));
        let (start, leader) = (Instant::now(), Uuid::from_u128(2));
        let read = unless_replaced(leader, known.clone(), hold, Repeat::Always, never());
        let write = unless_replaced(leader, known.clone(), hold, Repeat::IfNotExecuted, never());
        let late = tokio::time::sleep(REPLACED_WAIT / 2);
        let answered = unless_replaced(leader, known, hold, Repeat::IfNotExecuted, async {
            late.await;
            Ok(())
        });
        leadership.send_replace(Leadership::None);
        tokio::task::yield_now().await;
        leadership.send_replace(follows(3));
        assert_eq!(read.await, replaced);
        assert_eq!(start.elapsed(), Duration::ZERO);
        assert_eq!(answered.await, Ok(()), "the old leader may still respond for a moment");
        assert_eq!(write.await, replaced);
    }
}
