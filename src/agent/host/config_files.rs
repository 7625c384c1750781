//! Finds the configuration files that have changed since the agent read them.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{sync::Semaphore, time::timeout};

use lictor_config::{Flags, file_states};
use lictor_io::{file_watch::FileStates, mutex::lock, task::spawn_blocking};

/// The configuration files of an agent.
pub struct ConfigFiles {
    flags: Flags,
    /// Their state at the start, or at the last reload that succeeded.
    loaded: Mutex<FileStates>,
    /// Lets a disk that hangs block only one thread.
    readers: Arc<Semaphore>,
}

/// Time limit for listing the files. After it, they count as unchanged.
const LIST_WAIT: Duration = Duration::from_secs(1);

impl ConfigFiles {
    pub fn new(flags: Flags, loaded: FileStates) -> ConfigFiles {
        ConfigFiles { flags, loaded: Mutex::new(loaded), readers: Arc::new(Semaphore::new(1)) }
    }

    pub fn states(&self) -> FileStates {
        file_states(&self.flags)
    }

    /// Returns the directories among the configured paths. A path that is not a loaded file is one.
    pub fn directories(&self) -> Vec<PathBuf> {
        let loaded = lock(&self.loaded);
        let paths = self.flags.paths.iter().map(PathBuf::from).filter(|path| !loaded.contains_key(path));
        paths.filter_map(|path| std::path::absolute(path).ok()).collect()
    }

    pub fn set_loaded(&self, states: FileStates) {
        *lock(&self.loaded) = states;
    }

    /// Returns the files that were added, written or deleted since they were loaded.
    pub async fn changed(&self) -> Vec<String> {
        let flags = self.flags.clone();
        let list = async {
            let permit = self.readers.clone().acquire_owned().await.ok()?;
            let listed = spawn_blocking(move || {
                let _permit = permit;
                file_states(&flags)
            });
            listed.await.ok()
        };
        let Ok(Some(current)) = timeout(LIST_WAIT, list).await else { return Vec::new() };

        let loaded = lock(&self.loaded);
        let is_changed = |path: &&PathBuf| match (loaded.get(*path), current.get(*path)) {
            (Some(Some(former)), Some(Some(state))) => !state.has_content_of(former),
            _ => true,
        };
        let paths = BTreeSet::from_iter(loaded.keys().chain(current.keys()).filter(is_changed));
        paths.into_iter().map(|path| path.display().to_string()).collect()
    }
}
