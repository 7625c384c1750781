//! What the zone transfers of a server share: the versions of the zone, their computed contents, and limits.

use std::{
    collections::VecDeque,
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwapOption;
use tokio::sync::Semaphore;

use super::{
    content::{Content, Difference},
    layout::{FORMAT, Layout},
};
use lictor_catalog::{Catalog, Text, ZoneSettings, ZoneVersion};
use lictor_io::mutex::lock;

/// This server as the primary DNS server of its zone.
pub struct Primary {
    /// The whole catalog, whatever the token for DNS may read. It has the versions.
    pub(super) catalog: Arc<ArcSwapOption<Catalog>>,
    /// Recent contents with their serials. The newest comes last. An unmarked one has no serial.
    contents: Mutex<VecDeque<(Option<u32>, Arc<Content>)>>,
    pub(super) permits: Arc<Semaphore>,
    /// Time of the last warning about a refused query, in seconds since 1970.
    warned_at_secs: AtomicU64,
}

/// Maximum number of transfers that run at the same time. Further ones wait.
const TRANSFERS_MAX: usize = 4;
/// Maximum number of contents in memory. Others are computed again from their versions.
const CONTENTS_MAX: usize = 8;
/// Shortest time between two warnings about refused queries, because any host can send such queries.
const WARNING_INTERVAL_SECS: u64 = 10;

impl Default for Primary {
    fn default() -> Self {
        Primary::new(Arc::default())
    }
}

impl Primary {
    pub fn new(catalog: Arc<ArcSwapOption<Catalog>>) -> Primary {
        let permits = Arc::new(Semaphore::new(TRANSFERS_MAX));
        Primary { catalog, contents: Mutex::default(), permits, warned_at_secs: AtomicU64::new(0) }
    }

    /// Returns whether a catalog has other records than a version. This may take long.
    pub fn has_changed(&self, version: &ZoneVersion, catalog: &Catalog) -> bool {
        version.settings.domains.iter().any(|domain| {
            let marked = self.content(version, domain);
            self.build(None, catalog, &version.settings, domain).since(&marked) != Difference::default()
        })
    }

    /// Frees the computed contents, unless a transfer is computing one.
    pub fn clear(&self) {
        if let Ok(mut contents) = self.contents.try_lock() {
            contents.clear();
        }
    }

    /// Returns the last version, if this server has it and can compute its content.
    pub(super) fn version(catalog: &Catalog) -> Option<&Arc<ZoneVersion>> {
        catalog.zone_version().filter(|version| (1..=FORMAT).contains(&version.settings.format))
    }

    /// Returns the content of a version in one of its domains. This may take long.
    pub(super) fn content(&self, version: &ZoneVersion, domain: &Text) -> Arc<Content> {
        self.build(Some(version.serial), &version.catalog, &version.settings, domain)
    }

    /// Logs why a query was refused.
    pub(super) fn log_refusal(&self, client: IpAddr, reason: &str, now_secs: u64) {
        if self.warned_at_secs.load(Ordering::Relaxed).abs_diff(now_secs) < WARNING_INTERVAL_SECS {
            return tracing::debug!(%client, reason, "refused a zone transfer or a signed DNS query");
        }
        self.warned_at_secs.store(now_secs, Ordering::Relaxed);
        tracing::warn!(%client, reason, "refused a zone transfer or a signed DNS query");
    }

    /// The lock is held during the work, because secondary DNS servers ask for the same version at the same time.
    fn build(
        &self,
        serial: Option<u32>,
        catalog: &Catalog,
        settings: &Arc<ZoneSettings>,
        domain: &Text,
    ) -> Arc<Content> {
        let mut contents = lock(&self.contents);
        let is_alike = |it: &Content| it.layout.domain == *domain && it.layout.settings == *settings;
        let mut alike = contents.iter().rev().filter(|(_, content)| is_alike(content));
        if let Some((_, known)) = alike.clone().find(|(own, _)| serial.is_some() && *own == serial) {
            return known.clone();
        }
        let base = alike.next().map(|(_, content)| &**content);
        let new_layout = || Arc::new(Layout::new(settings.clone(), domain.clone()));
        let content =
            Arc::new(Content::new(base.map_or_else(new_layout, |it| it.layout.clone()), catalog, base));
        contents.retain(|(serial, content)| serial.is_some() || content.layout.domain != *domain);
        if contents.len() >= CONTENTS_MAX {
            contents.pop_front();
        }
        contents.push_back((serial, content.clone()));
        content
    }
}
