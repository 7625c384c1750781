//! The files of the feeds. Each feed has one, which only this user can read. It contains no secret of a token.

use std::{fs, io, mem::take, path::Path, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use uuid::Uuid;

use super::{
    feed::Content,
    state::Mesh,
    subject::{Kind, Subject},
    table::{FeedKey, short_digest},
};
use lictor_catalog::msgpack;
use lictor_cluster::problems::Code;
use lictor_io::{atomic_file, mutex::lock, task::spawn_blocking};

#[derive(Serialize, Deserialize)]
enum StoredFeed {
    V1(FeedKey, Content),
}

/// Pause between two rounds of writes, so that frequent changes cause few of them.
const SAVE_PAUSE: Duration = Duration::from_millis(500);
/// Pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

impl Mesh {
    /// Has the file of a feed written, or removed if the feed does not exist any more.
    pub(super) fn save_later(&self, key: FeedKey) {
        if self.settings.folder.is_some() {
            lock(&self.unsaved).insert(key);
            self.has_unsaved.notify_one();
        }
    }

    /// Writes the changed feeds until the agent stops, and then the remaining ones.
    pub(super) async fn save_changes(&self) {
        let Some(folder) = &self.settings.folder else { return };
        let job = self.supervisor.job(Code::MeshDataNotSaved);
        loop {
            self.stop.run_until_cancelled(self.has_unsaved.notified()).await;
            let is_last = self.stop.is_cancelled();
            let saved = self.save_unsaved(folder).await;
            job.report(&saved);
            if is_last {
                return;
            }
            self.stop.run_until_cancelled(sleep(if saved.is_ok() { SAVE_PAUSE } else { RETRY_PAUSE })).await;
        }
    }

    /// Returns the first error if a file was not written.
    async fn save_unsaved(&self, folder: &Path) -> Result<(), String> {
        let keys = take(&mut *lock(&self.unsaved));
        let content = |key: &FeedKey| lock(&self.table).get(key)?.borrow().content().cloned();
        let changes: Vec<_> = keys.into_iter().map(|key| (content(&key), key)).collect();
        let folder = folder.to_owned();
        let save_all = move || {
            let failed = |(content, key)| save(&folder, &key, content).err().map(|error| (key, error));
            changes.into_iter().filter_map(failed).collect::<Vec<_>>()
        };
        let failures = spawn_blocking(save_all).await.unwrap_or_default();
        let Some((_, error)) = failures.first().cloned() else { return Ok(()) };
        tracing::warn!(
            error,
            "failed to store data of the mesh; after a restart, this agent needs a server for it"
        );
        failures.into_iter().for_each(|(key, _)| self.save_later(key));
        Err(error)
    }
}

/// Reads all files. One that cannot be used is removed, because servers have its data.
pub(super) fn load(folder: &Path) -> Vec<(FeedKey, Content)> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Vec::new(),
        Err(error) => {
            tracing::warn!(
                error = atomic_file::with_path(folder)(error),
                "failed to list the stored data of the mesh"
            );
            return Vec::new();
        }
    };
    let load_or_remove = |path: &Path| {
        let loaded = load_file(path).inspect_err(|error| {
            tracing::warn!(file = %path.display(), error, "removing a file with data of the mesh that cannot be used");
            let _is_gone = atomic_file::remove(path);
        });
        loaded.ok()
    };
    entries.flatten().filter_map(|entry| load_or_remove(&entry.path())).collect()
}

fn load_file(path: &Path) -> Result<(FeedKey, Content), String> {
    let bytes = atomic_file::read(path)?.unwrap_or_default();
    let (body, checksum) = bytes.split_last_chunk().ok_or("the file is too short")?;
    if crc32fast::hash(body) != u32::from_le_bytes(*checksum) {
        return Err("the checksum is wrong".into());
    }
    let StoredFeed::V1(key, content) = msgpack::decode(body)?;
    match path.ends_with(file_name(&key)) {
        true => Ok((key, content)),
        false => Err("the name of the file does not belong to its content".into()),
    }
}

fn save(folder: &Path, key: &FeedKey, content: Option<Content>) -> Result<(), String> {
    let path = folder.join(file_name(key));
    let remove = || {
        if path.exists() {
            atomic_file::remove(&path).and(atomic_file::sync_directory(folder))
        } else {
            Ok(())
        }
    };
    let Some(content) = content else { return remove() };
    let mut bytes = msgpack::encode(&StoredFeed::V1(key.clone(), content))?;
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    atomic_file::write(&path, &bytes).inspect_err(|_| {
        // After a restart, the old intentions could allow what the agent denies now.
        if matches!(key.subject.kind, Kind::Intentions | Kind::Proxy) {
            let _is_gone = remove();
        }
    })
}

/// Returns a name that contains no text of a client.
fn file_name(key: &FeedKey) -> String {
    let Subject { kind, name, datacenter, filter, only_passing, node, protocol, connect_timeout_ms, scope } =
        &key.subject;
    let mut bytes = vec![u8::from(*only_passing)];
    let (timeout, scope) = (connect_timeout_ms.to_le_bytes(), scope.map(Uuid::into_bytes));
    let mut parts = vec![name.as_bytes(), datacenter.as_bytes(), filter.as_bytes()];
    if matches!(kind, Kind::Proxy | Kind::Routes) || scope.is_some() {
        parts.extend([node.as_bytes(), protocol.as_bytes(), &timeout]);
        parts.extend(scope.as_ref().map(|scope| &scope[..]));
    }
    for part in parts {
        bytes.extend((part.len() as u64).to_le_bytes());
        bytes.extend(part);
    }
    bytes.extend(key.token.iter().flat_map(|token| token.as_bytes()));
    format!("{}-{}", kind.as_str(), short_digest(&bytes).simple())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Routes, Value};

    #[test]
    fn files_of_the_first_version_can_be_read() {
        let files = fs::read_dir("../../tests/formats/v5/mesh").unwrap();
        let feeds: Vec<_> = files.map(|file| load_file(&file.unwrap().path()).unwrap()).collect();
        let content =
            |kind| &feeds.iter().find(|(key, _)| key.subject.kind == kind).expect("a file of each kind").1;
        let [roots, leaf, intentions, .., proxy, routes, _] = Kind::ALL.map(content);
        let (Value::Proxy(proxy), Value::Routes(Routes::Chain(chain))) = (&proxy.value, &routes.value) else {
            panic!("the files have other values than their kinds");
        };
        assert!(proxy.registration.is_some() && proxy.intentions.decide("mail").is_allowed);
        assert_eq!((chain.routes.len(), chain.splits()[0].0.percent()), (2, 10.5));
        let active = roots.value.roots().unwrap().active().unwrap();
        assert_eq!(*leaf.leaf.as_ref().unwrap().authority_key_id, *active.signing_key_id);
        let intentions = intentions.value.intentions().unwrap();
        assert_eq!(["web", "mail"].map(|source| intentions.decide(source).is_allowed), [true, false]);
    }
}
