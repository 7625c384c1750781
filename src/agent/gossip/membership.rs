//! Membership of this agent in the gossip pool of its datacenter: joining, user events, network coordinates,
//! leaving. Servers decide what failed members mean for the catalog.

use std::{
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use imbl::ordmap::DiffItem;
use tokio::{
    sync::{broadcast::error::RecvError, watch},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use super::{
    events::Events,
    join::{join_again, join_until_success},
    members::http_member,
};
use crate::{history::History, sockets::port_conflict};
use lictor_admission::host::HostCredentials;
use lictor_api::http::{self, AgentEvent};
use lictor_catalog::{Coordinate, NodeCoordinate, Text, Topic, Watcher, fold, syntax::format_duration};
use lictor_cluster::{COMPATIBLE_VERSION, Cluster, Identity, join::JoinSettings, now, stored_datacenter_id};
use lictor_config::agent::{PoolSettings, Settings};
use lictor_gossip::{
    self as gossip, BindError, EndReason, Kind, Members, Pool, StartError, Status, Tags, UserEvent,
};
use lictor_io::{systemd, telemetry::Counter};
use lictor_local::Registrations;
use lictor_raft::Leadership;

/// This agent as a member of the gossip pool, with the user events that it received.
pub struct Membership {
    pub(crate) identity: Arc<Identity>,
    pub(crate) pool: Pool,
    pub(crate) events: watch::Sender<Events>,
    /// Recent events of the datacenter and of this agent.
    pub(crate) history: History,
    pub(crate) counters: MemberCounters,
    /// Cancelled when the agent begins to leave. It registers nothing from then on.
    pub(crate) leave_started: CancellationToken,
    /// Cancelled when the agent found no member to join and gave up.
    pub(crate) join_failed: CancellationToken,
    /// See [`HostCredentials::may_join`]. `None` unless this agent was invited.
    may_join: Option<CancellationToken>,
}

/// Counts of changes and events that this agent received from the pool.
#[derive(Debug, Default)]
pub struct MemberCounters {
    pub joined: Counter,
    pub left: Counter,
    pub failed: Counter,
    pub events: Counter,
    /// Events that were lost because they arrived faster than they were processed.
    pub events_lost: Counter,
}

/// A function that works like [`Pool::start`].
pub type StartPool = dyn Fn(
        gossip::PoolSettings,
        Option<gossip::Control>,
        CancellationToken,
    ) -> Result<(Pool, JoinHandle<EndReason>), StartError>
    + Sync;

/// Name of the internal event that a new leader sends to all agents.
const NEW_LEADER: &str = "consul:new-leader";
/// Maximum number of members in the pool. Further joins are rejected.
const MEMBERS_MAX: usize = 65_536;
/// Maximum size of an event's name and payload, as in Consul.
pub const EVENT_BYTES_MAX: usize = 512;
/// How long to wait until other members know that this agent leaves. After that they detect a failure
/// instead.
pub const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Number of coordinate updates per second that all nodes of a datacenter may cause together.
const COORDINATES_PER_SEC: f64 = 64.0;
/// An unchanged coordinate is sent again after this time, in case the catalog has lost it.
const COORDINATE_RESEND_AFTER: Duration = Duration::from_secs(600);
/// The only agent of a datacenter sends the origin again if the catalog still lacks its coordinate after this time.
const ORIGIN_RESEND_AFTER: Duration = Duration::from_secs(15);
/// Maximum number of log lines for members that changed at the same time. Further ones are only counted.
const LOG_LINES_MAX: usize = 20;

/// Starts gossip with this agent as the only member.
///
/// # Errors
/// Returns an error if an address cannot be bound or a file cannot be read.
pub fn start(
    identity: Arc<Identity>,
    settings: &Settings,
    data_dir: Option<&Path>,
    credentials: Option<&HostCredentials>,
    start_pool: &StartPool,
    stop: CancellationToken,
) -> Result<(Arc<Membership>, JoinHandle<EndReason>), String> {
    let mut settings = lan_settings(
        &settings.pool,
        &identity,
        settings.reloadable.http.coordinates,
        settings.encryption.clone(),
    );
    settings.journal = data_dir.map(|folder| folder.join("serf/local.snapshot"));
    if identity.server {
        // Other agents must not take a restarting server for one without data.
        let id = data_dir.and_then(stored_datacenter_id).map(|id| id.to_string());
        settings.node.tags.insert(gossip::DATACENTER_ID.into(), id.unwrap_or_default().into());
    }
    let (pool, task) =
        start_pool(settings, credentials.and_then(|credentials| credentials.control(Kind::Lan)), stop)
            .map_err(|error| explain_start_error(&error, "-bind, -serf-lan-bind or -serf-lan-port"))?;
    let membership = Membership {
        identity,
        pool,
        events: watch::channel(Events::default()).0,
        history: History::new(),
        counters: MemberCounters::default(),
        leave_started: CancellationToken::new(),
        join_failed: CancellationToken::new(),
        may_join: credentials.map(|credentials| credentials.may_join.clone()),
    };
    Ok((Arc::new(membership), task))
}

/// Returns the settings of this agent in the pool of its datacenter, without a journal.
pub(crate) fn lan_settings(
    pool: &PoolSettings,
    identity: &Identity,
    coordinates: bool,
    encryption: gossip::Encryption,
) -> gossip::PoolSettings {
    let mut tags = tags(identity, pool.advertise_reconnect_timeout);
    tags.extend(pool.server_tags.clone());
    tags.extend(systemd::is_in_sandbox().then(|| (systemd::SANDBOX_TAG.into(), "1".into())));
    let node = gossip::Settings {
        kind: Kind::Lan,
        name: identity.node_name.clone(),
        id: identity.node_id,
        datacenter: identity.datacenter.clone(),
        advertise: (identity.advertise, identity.serf_lan_port).into(),
        tags,
        timing: pool.timing.clone(),
        generation: 0,
        saved_state: gossip::SavedState::default(),
        members_max: MEMBERS_MAX,
        coordinates,
        event_bytes_max: EVENT_BYTES_MAX,
    };
    let (bind, allowed) = ((pool.bind, identity.serf_lan_port).into(), pool.allowed.clone());
    let rejoin_after_leave = pool.rejoin_after_leave;
    gossip::PoolSettings { node, bind, encryption, journal: None, allowed, rejoin_after_leave }
}

/// Says why a pool did not start. If its address is in use, the text names `flags`, which choose another one.
pub fn explain_start_error(error: &StartError, flags: &str) -> String {
    match error {
        StartError::Bind(BindError { address, error: source }) => {
            let conflict = port_conflict::explain(source, "TCP", *address);
            format!("{error}; choose another address with {flags}{conflict}")
        }
        _ => error.to_string(),
    }
}

/// Returns the gossip tags that describe this agent, except its ID and its datacenter. The names are
/// Consul's.
fn tags(identity: &Identity, reconnect_timeout: Option<Duration>) -> Tags {
    let mut tags = vec![
        ("build", format!("{COMPATIBLE_VERSION}:")),
        ("lictor", env!("CARGO_PKG_VERSION").into()),
        ("role", if identity.server { "consul" } else { "node" }.into()),
        ("segment", String::new()),
        ("vsn", "2".into()),
        ("vsn_max", "3".into()),
        ("vsn_min", "2".into()),
    ];
    if identity.server {
        tags.extend([
            ("acls", "0".to_string()),
            ("port", identity.server_port.to_string()),
            ("raft_vsn", "3".into()),
        ]);
        match identity.bootstrap_expect {
            0 => {}
            1 => tags.push(("bootstrap", "1".into())),
            servers => tags.push(("expect", servers.to_string())),
        }
        tags.extend(identity.is_read_replica.then(|| ("read_replica", "1".into())));
        tags.extend(identity.serf_wan_port.map(|port| ("wan_join_port", port.to_string())));
    } else {
        let timeout = reconnect_timeout.and_then(|timeout| i64::try_from(timeout.as_nanos()).ok());
        tags.extend(timeout.map(|nanos| ("rc_tm", format_duration(nanos))));
    }
    tags.into_iter().map(|(key, value)| (Text::from(key), Text::from(value))).collect()
}

/// Joins the pool and processes its events until `stop`. If [`Membership::leave`] was not called before, the other
/// members detect a failure. `http_settings` say whether network coordinates are enabled.
pub async fn run_gossip(
    membership: Arc<Membership>,
    cluster: Arc<Cluster>,
    registrations: Arc<Registrations>,
    http_settings: Arc<ArcSwap<http::Settings>>,
    settings: PoolSettings,
    task: JoinHandle<EndReason>,
    stop: CancellationToken,
) {
    let rest = async {
        tokio::join!(
            // It subscribes before this server can announce that it leads.
            membership.process_events(&cluster, &registrations),
            membership.announce_leader(&cluster),
            membership.announce_datacenter(&cluster),
            membership.join(&settings.joining, &cluster, &stop),
            membership.send_coordinates(&cluster, &http_settings, settings.coordinate_interval),
            log_changes(
                &membership.pool,
                &membership.identity.node_name,
                &membership.counters,
                Some(&membership.history),
                || {
                    // Servers may have removed the node of this agent.
                    if !membership.identity.server {
                        cluster.servers_changed();
                    }
                }
            ),
        )
    };
    tokio::join!(stop.run_until_cancelled(rest), log_end(task, "LAN"));
}

impl Membership {
    /// Joins the configured members. If no attempt succeeds, the agent is stopped. Joins them again while a client
    /// agent knows no living server, or a server no leader.
    async fn join(&self, joining: &JoinSettings, cluster: &Cluster, stop: &CancellationToken) {
        if joining.addresses.is_empty() {
            return;
        }
        if let Some(may_join) = &self.may_join {
            may_join.cancelled().await;
        }
        let own = self.address();
        let tried = || cluster.server().into_iter().for_each(|server| server.set_joining(false));
        if join_until_success(joining, &self.pool, "LAN", own, stop, tried).await.is_err() {
            tracing::error!(error = "agent: max join LAN retry exhausted, exiting", "Retry join failed");
            return self.join_failed.cancel();
        }
        let is_lost = || match self.identity.server {
            true => cluster.leader().is_none(),
            false => cluster.other_live_servers().is_empty(),
        };
        self.leave_started
            .run_until_cancelled(join_again(joining, &self.pool, "LAN", own, is_lost, |_| {}))
            .await;
    }

    /// Returns the gossip address of this agent.
    pub fn address(&self) -> SocketAddr {
        (self.identity.advertise, self.identity.serf_lan_port).into()
    }

    /// Returns this agent as a member.
    pub fn own_member(&self) -> http::Member {
        let members = self.pool.members();
        let own = members.borrow().get(&*fold(&self.identity.node_name)).map(|member| http_member(member));
        own.unwrap_or_else(|| http::Member {
            name: self.identity.node_name.clone(),
            ..http::Member::default()
        })
    }

    /// Reports the ID of the datacenter to the pool, which then refuses agents with another one.
    async fn announce_datacenter(&self, cluster: &Cluster) {
        let mut changes = cluster.datacenter_id();
        loop {
            let chosen = *changes.borrow_and_update();
            let id = cluster.raft().map_or(chosen, |raft| raft.datacenter_id());
            if let Ok(Err(error)) = self.pool.set_datacenter_id(id).await {
                tracing::error!(%error, "cannot announce the ID of the datacenter to other agents");
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Sends an event when this server begins to lead, and whenever a snapshot has replaced the catalog while it leads.
    /// All agents then compare their registrations with the catalog.
    async fn announce_leader(&self, cluster: &Cluster) {
        let Some(raft) = cluster.raft() else { return };
        let (mut leadership, mut announced) = (raft.leadership(), None);
        let mut restores = Watcher::new(raft, vec![Topic::Everything]);
        loop {
            let term = match *leadership.borrow_and_update() {
                Leadership::Leads { term } => Some(term),
                _ => None,
            };
            if term.is_some() && term != announced {
                self.announce().await;
            }
            announced = term;
            tokio::select! {
                changed = leadership.changed() => {
                    if changed.is_err() {
                        // Raft has ended.
                        return;
                    }
                }
                _ = restores.changed() => announced = None,
            }
        }
    }

    async fn announce(&self) {
        // The random number makes each event unique. Otherwise members ignore it as a duplicate.
        let payload = format!("{}\n{:016x}", self.identity.node_name, fastrand::u64(..));
        let sent = self.pool.fire(NEW_LEADER.into(), payload.into_bytes()).await;
        if !matches!(sent, Ok(Ok(_))) {
            tracing::warn!("failed to send the event that this server leads");
        }
    }

    /// Leaves the pool and waits until other members know. Returns `false` after a timeout. Nothing more is
    /// registered in the catalog, because servers remove this node.
    pub async fn leave(&self) -> bool {
        self.leave_started.cancel();
        let left = tokio::time::timeout(LEAVE_TIMEOUT, self.pool.leave()).await.is_ok();
        if !left {
            tracing::warn!("the others may not know that this agent left");
        }
        left
    }

    async fn process_events(&self, cluster: &Cluster, registrations: &Registrations) {
        let node = &self.identity.node_name;
        let (mut events, mut last_leader) = (self.pool.events(), None);
        loop {
            match events.recv().await {
                // The leader itself does not need its own event.
                Ok(UserEvent { name, payload, .. }) if &*name == NEW_LEADER => {
                    let leader = payload.split(|byte| *byte == b'\n').next();
                    if leader != Some(node.as_bytes()) {
                        cluster.servers_changed();
                    }
                    let leader = Text::from(String::from_utf8_lossy(leader.unwrap_or_default()));
                    // A leader repeats the event after the catalog was restored.
                    if last_leader.replace(leader.clone()).as_ref() != Some(&leader) {
                        let event = AgentEvent::new("leader", format!("{leader} is the leader now"));
                        self.history.add([AgentEvent { status: "passing", node: leader, ..event }]);
                    }
                }
                Ok(UserEvent { name, payload, time }) => {
                    self.counters.events.add(1);
                    let services = registrations.services();
                    // Wakes all waiting clients even if the event is not for this node, because some of them
                    // only wait for its Lamport time.
                    self.events.send_modify(|events| events.receive(&name, &payload, time, node, &services));
                }
                Err(RecvError::Lagged(lost)) => {
                    self.counters.events_lost.add(lost);
                    tracing::warn!(
                        lost,
                        "lost user events, because they arrived faster than they were processed"
                    );
                }
                // Gossip has ended; `log_end` logs the reason.
                Err(RecvError::Closed) => return,
            }
        }
    }

    /// Sends the network coordinate of this node to the servers when it is first known, and when it has changed
    /// enough. The only agent of a datacenter can measure nothing, so it sends the origin, for which clients wait.
    async fn send_coordinates(
        &self,
        cluster: &Cluster,
        http_settings: &ArcSwap<http::Settings>,
        interval_min: Duration,
    ) {
        let mut sent: Option<(Coordinate, Instant)> = None;
        let mut origin_sent_at: Option<Instant> = None;
        loop {
            let interval = interval_min
                .max(Duration::from_secs_f64(cluster.member_count() as f64 / COORDINATES_PER_SEC));
            tokio::time::sleep(interval + interval.mul_f64(fastrand::f64())).await;
            let coordinate = self.pool.coordinate();
            let is_measured = coordinate != Coordinate::origin();
            let is_due = match &sent {
                None if is_measured => true,
                None => {
                    origin_sent_at.is_none_or(|at| now() - at > ORIGIN_RESEND_AFTER)
                        && self.is_alone_without_coordinate(cluster)
                }
                Some((before, at)) => has_moved(before, &coordinate) || now() - *at > COORDINATE_RESEND_AFTER,
            };
            if is_due && coordinate.is_valid() && http_settings.load().coordinates {
                match is_measured {
                    true => sent = Some((coordinate.clone(), now())),
                    false => origin_sent_at = Some(now()),
                }
                let node = self.identity.node_name.clone();
                cluster.update_coordinate(NodeCoordinate { node, segment: "".into(), coordinate });
            }
        }
    }

    /// Returns whether this agent is the only member, and the catalog has its node without a coordinate. A restarted
    /// server thus keeps the coordinate that it has measured before.
    fn is_alone_without_coordinate(&self, cluster: &Cluster) -> bool {
        let catalog = cluster.read_source().catalog();
        let node = fold(&self.identity.node_name);
        self.identity.server
            && cluster.member_count() == 1
            && catalog.node(&node).is_some()
            && catalog.coordinates_of(&node).next().is_none()
    }
}

/// Logs and counts the members that joined, left or failed. `own` is the name of this agent in the pool. Calls
/// `renewed` if the other members believed that this agent had failed.
pub async fn log_changes(
    pool: &Pool,
    own: &str,
    counters: &MemberCounters,
    history: Option<&History>,
    renewed: impl Fn(),
) {
    // The generation grows each time that this agent refutes its own failure.
    let own_generation = |members: &Members| members.get(&*fold(own)).map(|own| own.generation);
    let (mut members, mut before) = (pool.members(), Members::new());
    loop {
        let after = members.borrow_and_update().clone();
        let (was, is) = (own_generation(&before), own_generation(&after));
        if was.is_some() && was < is {
            renewed();
        }
        let mut lines = 0;
        for item in before.diff(&after) {
            let forgotten = matches!(item, DiffItem::Remove(..));
            let message = match item {
                DiffItem::Add(_, member) => Some((member, describe_change(None, member.status))),
                DiffItem::Update { old: (_, old), new: (_, new) } if old.status != new.status => {
                    Some((new, describe_change(Some(old.status), new.status)))
                }
                DiffItem::Update { .. } => None,
                DiffItem::Remove(_, member) => {
                    Some((member, "was removed, because it failed or left long ago"))
                }
            };
            let Some((member, message)) = message else { continue };
            if !forgotten {
                counters.count(member.status);
            }
            lines += 1;
            if lines <= LOG_LINES_MAX && *member.name != *own {
                tracing::info!(member = &*member.name, address = %member.address, "a member {message}");
                let status = match member.status {
                    Status::Alive => "passing",
                    Status::Failed => "critical",
                    Status::Leaving | Status::Left => "",
                };
                let event = AgentEvent::new("member", format!("agent {} {message}", member.name));
                let event = AgentEvent { status, node: member.name.clone(), ..event };
                if let Some(history) = history.filter(|_| !forgotten) {
                    history.add([event]);
                }
            }
        }
        if lines > LOG_LINES_MAX {
            let more = lines - LOG_LINES_MAX;
            tracing::info!(members = more, "more members changed at the same time");
            let event = AgentEvent::new("member", format!("{more} more agents joined, left or failed"));
            if let Some(history) = history {
                history.add([event]);
            }
        }
        before = after;
        if members.changed().await.is_err() {
            return;
        }
    }
}

/// Returns whether a coordinate changed by more than its error, or became twice as precise. Smaller changes
/// are not written, so that an idle datacenter writes nothing.
fn has_moved(before: &Coordinate, after: &Coordinate) -> bool {
    const NOISE_SECS: f64 = 50e-6;
    let squares = before.vec.iter().zip(after.vec.iter()).map(|(a, b)| (a - b) * (a - b));
    let length = before.vec.iter().map(|part| part * part).sum::<f64>().sqrt() + before.height;
    let moved = squares.sum::<f64>().sqrt()
        + (before.height - after.height).abs()
        + (before.adjustment - after.adjustment).abs();
    let tolerance = before.error.max(after.error).clamp(0.1, 1.0);
    moved > NOISE_SECS + length * tolerance || after.error * 2.0 < before.error
}

impl MemberCounters {
    fn count(&self, status: Status) {
        match status {
            Status::Alive => self.joined.add(1),
            Status::Leaving => {}
            Status::Left => self.left.add(1),
            Status::Failed => self.failed.add(1),
        }
    }
}

fn describe_change(before: Option<Status>, after: Status) -> &'static str {
    match (before, after) {
        (None, Status::Alive) => "joined",
        (_, Status::Alive) => "is alive again",
        (_, Status::Leaving) => "is leaving",
        (_, Status::Left) => "left",
        (_, Status::Failed) => "failed: it does not respond",
    }
}

/// Logs why gossip ended. The agent keeps running without it and answers from what it knows.
pub async fn log_end(task: JoinHandle<EndReason>, cluster: &str) {
    match task.await {
        Ok(EndReason::Conflict(reason)) => {
            tracing::error!(
                cluster,
                reason,
                "gossip has stopped, because another agent has the same node name: other members see this agent as failed; change one of the names and restart"
            );
        }
        Ok(EndReason::Left | EndReason::Stopped) => {}
        Err(error) => {
            tracing::error!(cluster, %error, "gossip has stopped after a panic: restart this agent")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(first: f64, height: f64) -> Coordinate {
        let mut vec = [0.0; 8];
        vec[0] = first;
        Coordinate { vec: vec.into(), height, ..Coordinate::origin() }
    }

    #[test]
    fn small_changes_of_a_coordinate_are_not_sent() {
        let coordinate = |first: f64, height: f64, error: f64| Coordinate { error, ..at(first, height) };
        let near = coordinate(1e-3, 1e-4, 0.1);
        assert!(!has_moved(&near, &coordinate(1.05e-3, 1e-4, 0.1)));
        assert!(has_moved(&near, &coordinate(1.3e-3, 1e-4, 0.1)));
        assert!(!has_moved(&near, &coordinate(1.3e-3, 1e-4, 0.9)), "the new coordinate is imprecise");
        assert!(has_moved(&near, &coordinate(3e-3, 1e-4, 0.9)));
        assert!(has_moved(&near, &coordinate(1e-3, 1e-4, 0.04)), "the new coordinate is more precise");
        assert!(!has_moved(&coordinate(0.0, 1e-5, 0.2), &coordinate(0.0, 5e-5, 0.2)));
        assert!(has_moved(&coordinate(80e-3, 1e-4, 0.1), &coordinate(80e-3, 20e-3, 0.1)));
        assert!(has_moved(&near, &Coordinate { adjustment: 1e-3, ..near.clone() }));
    }

    #[test]
    fn tags_describe_the_agent() {
        let identity = Identity {
            node_name: "oak".into(),
            node_id: uuid::Uuid::nil(),
            datacenter: "north".into(),
            server: true,
            bootstrap_expect: 1,
            is_read_replica: false,
            advertise: [10, 0, 0, 1].into(),
            advertise_wan: [10, 0, 0, 1].into(),
            server_port: 8300,
            serf_lan_port: 8301,
            serf_wan_port: Some(8302),
        };
        let shown = |identity: &Identity| {
            let tags = tags(identity, Some(Duration::from_secs(86_400)));
            tags.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
        };
        let (both, own) = ("vsn=2,vsn_max=3,vsn_min=2", env!("CARGO_PKG_VERSION"));
        assert_eq!(
            shown(&identity),
            format!(
                "acls=0,bootstrap=1,build=1.16.4:,lictor={own},port=8300,raft_vsn=3,role=consul,segment=,{both},wan_join_port=8302"
            )
        );
        let one_of_three = shown(&Identity { bootstrap_expect: 3, ..identity.clone() });
        assert!(one_of_three.contains(",expect=3,") && !one_of_three.contains("bootstrap"), "{one_of_three}");
        let client = Identity { server: false, bootstrap_expect: 0, ..identity };
        assert_eq!(
            shown(&client),
            format!("build=1.16.4:,lictor={own},rc_tm=24h0m0s,role=node,segment=,{both}")
        );
    }
}
