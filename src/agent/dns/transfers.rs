//! Keeps the versions of the DNS zone current on a server with zone transfers.
//!
//! The leader marks a version when the content of the zone has changed, and notifies the secondary DNS servers. A
//! follower asks for a mark if it lacks the catalog of the last one.
//!
//! The leader also asks the secondaries for their serial. A newer one means that the servers have lost marks, and any
//! serial before the first mark means that they have lost all data.

use std::{
    future::pending,
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use arc_swap::ArcSwap;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use lictor_catalog::{
    Command, ReadRules, Subscribe, Table, TokenError, Topic, Watcher, ZoneSettings, ZoneWrite,
    is_newer_serial,
};
use lictor_cluster::{
    Cluster, RETENTION_TIME, Rights, Sender, Server, TokenScope, problems::Code, unix_nanos,
};
use lictor_dns::{self as dns, Notifier, Primary};
use lictor_io::task::spawn_blocking;
use lictor_raft::{Leadership, Proposer};
use lictor_rpc::Attribution;

/// The task of one server.
pub struct Marker {
    pub cluster: Arc<Cluster>,
    pub server: Arc<Server>,
    pub settings: Arc<ArcSwap<dns::Settings>>,
    pub primary: Arc<Primary>,
    /// The addresses of the DNS listeners.
    pub listeners: Vec<IpAddr>,
    /// Whether the catalog is stored. If not, its loss is no accident.
    pub is_durable: bool,
    /// The time until which the secondaries keep the zone from before a loss of data. Empty at the start.
    pub former_zone_expiry: OnceLock<Instant>,
    /// The newest serial of a secondary when they were last asked. `None` at the start.
    pub secondary_serial: watch::Sender<Option<u32>>,
}

/// Shortest time between two marks, so that serials do not run ahead of the clock. Changes of the settings and of the
/// token are noticed within this time, too.
const INTERVAL: Duration = Duration::from_secs(1);
/// Pause before a follower asks for a mark again.
const REQUEST_PAUSE: Duration = Duration::from_secs(5);
/// Number of intervals without any version after which a follower warns.
const INTERVALS_UNTIL_WARNING: u32 = 10;
/// Interval at which the leader asks the secondary DNS servers for their serial.
const PROBE_INTERVAL: Duration = Duration::from_secs(20);

const FORMER_ZONE: &str = "the servers have lost their data, so the secondaries keep their zone for 10 minutes, or until a snapshot is restored";

impl Marker {
    pub async fn run(mut self) {
        let advertised = self.cluster.identity().advertise;
        self.listeners.sort_by_key(|ip| *ip != advertised);
        let mut leadership = self.server.raft().leadership();
        loop {
            let current = *leadership.borrow_and_update();
            let work = async {
                match current {
                    Leadership::Leads { term } => {
                        tokio::join!(self.lead(term), self.probe_regularly());
                    }
                    Leadership::Follows { .. } => self.follow().await,
                    Leadership::None => pending().await,
                }
            };
            let has_changed = async { leadership.wait_for(|now| *now != current).await.is_ok() };
            tokio::select! {
                () = work => {}
                has_changed = has_changed => if !has_changed { return },
            }
        }
    }

    async fn lead(&self, term: u64) {
        let raft = self.server.raft();
        if raft.catalog().zone_serial().is_none() {
            // The cluster that this one replaces may have used the current second as a serial.
            sleep(INTERVAL).await;
        }
        let topics = vec![
            Topic::Nodes,
            Topic::Services,
            Topic::Checks,
            Table::ConfigEntries.topic(),
            Topic::ZoneVersions,
        ];
        let (mut notifier, mut watcher) = (Notifier::new(self.listeners.clone()), Watcher::new(raft, topics));
        // The settings for which the last version is known to be current, and the last logged problem.
        let (mut checked, mut problem) = (None, None);
        let job = self.cluster.supervisor().job(Code::ZoneTransfersStalled);
        loop {
            let settings = self.settings.load_full();
            let wanted = self.zone_settings(&settings).await;
            let zone = wanted.clone().unwrap_or_default().map(Arc::new);
            let must_check = zone.is_none() || zone != checked || self.newer_serial().is_some();
            let result = if must_check { self.update(term, zone.clone()).await } else { Ok(()) };
            checked = zone.filter(|_| result.is_ok());
            let error = wanted.err().or(result.err());
            if let Some(error) = error.as_ref().filter(|_| error != problem) {
                tracing::warn!(error, "secondary DNS servers receive no changes of the zone");
            }
            job.report(&error.as_ref().map_or(Ok(()), Err));
            problem = error;
            if let (Some(version), Some(transfer)) = (raft.catalog().zone_version(), &settings.transfer) {
                notifier.report(version, transfer);
            }
            if must_check {
                sleep(INTERVAL).await;
            }
            if checked.is_some() && timeout(INTERVAL, watcher.changed()).await.is_ok() {
                checked = None;
            }
        }
    }

    async fn probe_regularly(&self) {
        loop {
            sleep(PROBE_INTERVAL).await;
            self.probe().await;
        }
    }

    async fn probe(&self) -> Option<u32> {
        let serial = dns::serial_of_secondaries(&self.settings.load_full(), &self.listeners).await;
        self.secondary_serial.send_replace(serial);
        serial
    }

    /// Returns the serial of a secondary DNS server that would ignore the last version.
    fn newer_serial(&self) -> Option<u32> {
        let own = self.server.raft().catalog().zone_serial();
        self.secondary_serial.borrow().filter(|serial| own.is_none_or(|own| is_newer_serial(*serial, own)))
    }

    /// Asks the secondaries for their serial, before a mark that follows no other.
    ///
    /// # Errors
    /// If they must keep their zone, as client agents keep their former replica.
    async fn prepare_first_mark(&self) -> Result<(), String> {
        let is_new = || {
            let catalog = self.server.raft().catalog();
            self.is_durable && !catalog.has_had_zone() && catalog.indexes().restore == 0
        };
        let is_kept = || self.former_zone_expiry.get().is_some_and(|at| Instant::now() < *at) && is_new();
        if !is_kept() && self.probe().await.is_some() && is_new() {
            self.former_zone_expiry.get_or_init(|| Instant::now() + RETENTION_TIME);
        }
        if is_kept() { Err(FORMER_ZONE.into()) } else { Ok(()) }
    }

    /// Returns the settings for the next mark. `None` if this server has no transfers.
    ///
    /// # Errors
    /// If the rights of the token for DNS are unknown.
    async fn zone_settings(&self, settings: &dns::Settings) -> Result<Option<ZoneSettings>, String> {
        if settings.transfer.is_none() {
            return Ok(None);
        }
        let token = self.cluster.tokens().dns();
        let readable = match self.cluster.token_resolver().authorize(&token, TokenScope::Catalog).await {
            Ok(None) => None,
            Ok(Some(authorization)) if !authorization.is_unchecked() => ReadRules::of(&authorization),
            // The last known rights remain valid while the primary datacenter does not respond.
            Ok(Some(_)) | Err(TokenError::Lookup(_)) => match self.server.raft().catalog().zone_version() {
                Some(version) => version.settings.readable.clone(),
                None => return Err("the primary datacenter does not describe the token for DNS".into()),
            },
            Err(error) => return Err(format!("the token for DNS of the leader is invalid: {error}")),
        };
        let catalog = self.server.raft().catalog();
        Ok(settings.for_zone(readable).map(|zone| dns::with_format_for(zone, &catalog)))
    }

    /// Marks a version unless the last one is current. Without settings, the servers discard their versions.
    async fn update(&self, term: u64, settings: Option<Arc<ZoneSettings>>) -> Result<(), String> {
        let catalog = self.server.raft().catalog();
        let write = match settings {
            None if catalog.zone_serial().is_none() => return Ok(()),
            None => {
                self.primary.clear();
                ZoneWrite::Stop
            }
            Some(settings) => {
                if catalog.zone_serial().is_none() {
                    self.prepare_first_mark().await?;
                }
                let newer = self.newer_serial();
                let last = catalog
                    .zone_version()
                    .filter(|last| last.settings == settings && newer.is_none())
                    .cloned();
                if let Some(last) = last.filter(|_| !catalog.is_zone_mark_requested()) {
                    let primary = self.primary.clone();
                    let has_changed = spawn_blocking(move || primary.has_changed(&last, &catalog)).await;
                    if !has_changed.map_err(|error| error.to_string())? {
                        return Ok(());
                    }
                }
                let now_secs = unix_nanos().unwrap_or(0) / 1_000_000_000;
                let ahead = newer.filter(|serial| !is_newer_serial(now_secs as u32, *serial));
                ZoneWrite::Mark {
                    unix_secs: ahead.map_or(now_secs, |serial| u64::from(serial) + 1),
                    settings,
                }
            }
        };
        let reply = self.server.raft().propose(Command::Zone(write), Proposer::Leader { term }).await;
        reply.map_err(|error| error.to_string())?.map(drop).map_err(|refusal| refusal.to_string())
    }

    async fn follow(&self) {
        let mut intervals_without_version = 0_u32;
        let job = self.cluster.supervisor().job(Code::ZoneTransfersStalled);
        loop {
            sleep(INTERVAL).await;
            let (serial, has_version) = {
                let catalog = self.server.raft().catalog();
                (catalog.zone_serial(), catalog.zone_version().is_some())
            };
            if !has_version {
                self.primary.clear();
            }
            if has_version || self.settings.load().transfer.is_none() || self.server.lags_behind_leader() {
                intervals_without_version = 0;
                job.succeeded();
            } else if serial.is_some() {
                job.failed("this server lacks the last version, and the leader marks no new one");
                let request = Command::Zone(ZoneWrite::RequestMark);
                let write = self.server.propose_via_leader(
                    Sender::Client,
                    request,
                    Rights::Unchecked,
                    Attribution::default(),
                );
                if let Err(error) = write.await {
                    tracing::debug!(%error, "cannot ask the leader for a new version of the DNS zone");
                }
                sleep(REQUEST_PAUSE).await;
            } else {
                job.failed("the leader marks no versions");
                intervals_without_version = intervals_without_version.saturating_add(1);
                if intervals_without_version == INTERVALS_UNTIL_WARNING {
                    tracing::warn!(
                        "this server refuses zone transfers, because the leader marks no versions: set lictor.dns.transfer on all servers, and see the log of the leader"
                    );
                }
            }
        }
    }
}
