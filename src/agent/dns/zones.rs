//! Loads the static zone files at start, after a reload, and when they have changed.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use arc_swap::ArcSwap;
use tokio::{sync::Notify, time};

use lictor_cluster::problems::Code;
use lictor_dns::{Settings, StaticZones, ZoneFiles, ZoneLoadEvent};
use lictor_io::{
    mutex::lock,
    supervisor::{Cause, Supervisor},
    task::spawn_blocking,
};

/// Interval at which the files are checked. A change is loaded by the second check that sees it, so that the
/// file is complete.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Zones {
    pub published: Arc<ArcSwap<StaticZones>>,
    files: Mutex<ZoneFiles>,
    /// The first error of each file. Separate from `files`, which is locked while they are read.
    errors: Mutex<Vec<(String, String)>>,
    reloaded: Notify,
}

impl Zones {
    /// Reads all files that the settings name.
    pub fn read(&self, settings: &ArcSwap<Settings>) {
        self.update(settings, true);
        self.reloaded.notify_one();
    }

    /// Reads all files on a blocking thread.
    pub async fn read_in_background(self: &Arc<Self>, settings: Arc<ArcSwap<Settings>>) {
        let zones = self.clone();
        run_blocking(move || zones.read(&settings)).await;
    }

    /// Reads the changed files on a blocking thread.
    async fn read_changed_in_background(self: &Arc<Self>, settings: Arc<ArcSwap<Settings>>) {
        let zones = self.clone();
        run_blocking(move || zones.update(&settings, false)).await;
    }

    fn update(&self, settings: &ArcSwap<Settings>, all: bool) {
        let mut files = lock(&self.files);
        // Load the settings only after locking, because they may have changed during the wait.
        let settings = settings.load_full();
        files.configure(&settings);
        if !all && !files.have_changed(&settings.zones) {
            return;
        }
        for message in files.read(&settings.zones, &settings.domains(), all) {
            match message {
                ZoneLoadEvent::Warning(_) => tracing::warn!("{message}"),
                _ if message.is_fault() => tracing::error!("{message}"),
                _ => tracing::info!("{message}"),
            }
        }
        *lock(&self.errors) = files.errors();
        // With recursors, the built-in zones for private addresses are not needed: the recursors answer for
        // them.
        let builtin = settings.recursion.recursors.is_empty();
        self.published.store(Arc::new(files.zones(builtin)));
    }
}

/// Reloads changed zone files.
pub async fn watch(zones: Arc<Zones>, settings: Arc<ArcSwap<Settings>>, supervisor: Supervisor) {
    let job = supervisor.job(Code::ZoneFileInvalid);
    loop {
        job.set(lock(&zones.errors).iter().map(|(file, error)| (file.clone(), Cause::new(error))).collect());
        let none = settings.load().zones.is_empty() && settings.load().zone_files.is_empty();
        tokio::select! {
            () = zones.reloaded.notified() => continue,
            () = time::sleep(CHECK_INTERVAL), if !none => {}
        }
        zones.read_changed_in_background(settings.clone()).await;
    }
}

async fn run_blocking(work: impl FnOnce() + Send + 'static) {
    if let Err(error) = spawn_blocking(work).await {
        tracing::error!(%error, "reading the zone files panicked");
    }
}
