//! Keeps the versions of the DNS zone current on a server with zone transfers.
//!
//! The leader marks a version when the content of the zone has changed, and notifies the secondary DNS servers. A
//! follower asks for a mark if it lacks the catalog of the last one.

use std::{future::pending, net::IpAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use tokio::time::{sleep, timeout};

use lictor_catalog::{
    Command, ReadRules, Subscribe, Table, TokenError, Topic, Watcher, ZoneSettings, ZoneWrite,
};
use lictor_cluster::{Cluster, Sender, Server, TokenScope, unix_nanos};
use lictor_dns::{self as dns, Notifier, Primary};
use lictor_io::task::spawn_blocking;
use lictor_raft::Leadership;

/// The task of one server.
pub struct Marker {
    pub cluster: Arc<Cluster>,
    pub server: Arc<Server>,
    pub settings: Arc<ArcSwap<dns::Settings>>,
    pub primary: Arc<Primary>,
    /// The addresses of the DNS listeners.
    pub listeners: Vec<IpAddr>,
}

/// Shortest time between two marks, so that serials do not run ahead of the clock. Changes of the settings and of the
/// token are noticed within this time, too.
const INTERVAL: Duration = Duration::from_secs(1);
/// Pause before a follower asks for a mark again.
const REQUEST_PAUSE: Duration = Duration::from_secs(5);
/// Number of intervals without any version after which a follower warns.
const INTERVALS_UNTIL_WARNING: u32 = 10;

impl Marker {
    pub async fn run(mut self) {
        let advertised = self.cluster.identity().advertise;
        self.listeners.sort_by_key(|ip| *ip != advertised);
        let mut leadership = self.server.raft().leadership();
        loop {
            let current = *leadership.borrow_and_update();
            let work = async {
                match current {
                    Leadership::Leads { term } => self.lead(term).await,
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
        loop {
            let settings = self.settings.load_full();
            let wanted = self.zone_settings(&settings).await;
            let zone = wanted.clone().unwrap_or_default().map(Arc::new);
            let must_check = zone.is_none() || zone != checked;
            let result = if must_check { self.update(term, zone.clone()).await } else { Ok(()) };
            checked = zone.filter(|_| result.is_ok());
            let error = wanted.err().or(result.err());
            if let Some(error) = error.as_ref().filter(|_| error != problem) {
                tracing::warn!(error, "secondary DNS servers receive no changes of the zone");
            }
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
        Ok(settings.for_zone(readable))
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
                let last = catalog.zone_version().filter(|last| last.settings == settings).cloned();
                if let Some(last) = last.filter(|_| !catalog.is_zone_mark_requested()) {
                    let primary = self.primary.clone();
                    let has_changed = spawn_blocking(move || primary.has_changed(&last, &catalog)).await;
                    if !has_changed.map_err(|error| error.to_string())? {
                        return Ok(());
                    }
                }
                ZoneWrite::Mark { unix_secs: unix_nanos().unwrap_or(0) / 1_000_000_000, settings }
            }
        };
        let reply = self.server.raft().propose_in(term, Command::Zone(write)).await;
        reply.map_err(|error| error.to_string())?.map(drop).map_err(|refusal| refusal.to_string())
    }

    async fn follow(&self) {
        let mut intervals_without_version = 0_u32;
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
            } else if serial.is_some() {
                let request = Command::Zone(ZoneWrite::RequestMark);
                if let Err(error) = self.server.propose_for(Sender::Client, request, None).await {
                    tracing::debug!(%error, "cannot ask the leader for a new version of the DNS zone");
                }
                sleep(REQUEST_PAUSE).await;
            } else {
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
