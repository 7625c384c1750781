//! The wait of a blocking query for a key prefix without keys.
//!
//! As in Consul, a write of another key ends this wait. Spring Cloud Consul depends on it, because it waits for its
//! prefixes one after the other, and most of them are empty. Only keys that the caller may read count. They end the
//! wait after [`PAUSE`] at the earliest, so that frequent writes do not keep such clients busy.

use std::time::Duration;

use tokio::time::Instant;

use lictor_catalog::{
    Authorization, Blob, Catalog, Topic, View,
    acl::{Operation, Resource, Right},
};
use lictor_cluster::{
    Cluster, Consistency,
    auth::Rights,
    watch::{Topics, Until, watch},
};
use lictor_rpc::Failure;

/// Time in which only the keys with the requested prefix end the wait.
const PAUSE: Duration = Duration::from_secs(1);

/// All keys with these prefixes, whether the caller may read them or not.
struct Prefixes(Vec<Blob>);

/// Returns whether the caller may read a key.
pub fn may_read(authorization: Option<&Authorization>, key: &[u8]) -> bool {
    authorization.is_none_or(|it| it.may(&Right::new(Resource::Key, Operation::Read, key)))
}

/// Waits for a change under an empty prefix, or of another key. Returns and fails as [`watch`] does.
pub async fn wait(
    cluster: &Cluster,
    rights: &mut Rights,
    prefix: &Blob,
    until: Until<'_>,
    consistency: Consistency,
) -> Result<View, Failure> {
    let Until { index, deadline, stop } = until;
    // The prefix may have had keys at the client's index, whose tombstones are gone.
    let is_behind = cluster.read_source().catalog().kv_index() > index;
    // The newest changes that were found to be hidden: under the prefix, and under all watched prefixes.
    let (mut own_index, mut all_index) = (index, index);
    let mut pause_end = Instant::now() + PAUSE;
    loop {
        let is_pause = Instant::now() < pause_end;
        let mut watched = Prefixes(vec![prefix.clone()]);
        let (known, end) = if is_pause {
            (&mut own_index, pause_end.min(deadline))
        } else {
            watched.0.extend(readable_prefixes(rights.authorization.as_ref()));
            (&mut all_index, deadline)
        };
        let until = Until { index: *known, deadline: end, stop };
        let view = watch(cluster, rights, &watched, until, consistency).await?;
        let (now, newest) = (Instant::now(), watched.index(view.unfiltered()));
        // The catalog was replaced, or this agent stops.
        let is_interrupted = now < end && newest <= *known;
        let is_due = now >= deadline || is_behind && now >= pause_end;
        if is_interrupted || is_due || watched.has_readable_change(&view, index) {
            return Ok(view);
        }
        *known = newest.max(*known);
        if !is_pause {
            pause_end = now + PAUSE;
        }
    }
}

/// Returns prefixes that include all keys that the caller may read.
fn readable_prefixes(authorization: Option<&Authorization>) -> Vec<Blob> {
    let prefixes = authorization.map_or(vec![""], |it| it.readable_prefixes(Resource::Key));
    prefixes.into_iter().map(Blob::from).collect()
}

impl Prefixes {
    /// Returns whether a key that the caller may read was written or deleted after `index`.
    fn has_readable_change(&self, view: &View, index: u64) -> bool {
        let (catalog, authorization) = (view.unfiltered(), view.authorization());
        if authorization.is_none_or(|it| it.may_all(Resource::Key, Operation::Read)) {
            return self.index(catalog) > index;
        }
        let mut changes = self.0.iter().flat_map(|prefix| catalog.key_changes(prefix));
        changes.any(|(key, changed)| changed > index && may_read(authorization, key))
    }
}

impl Topics for Prefixes {
    fn index(&self, catalog: &Catalog) -> u64 {
        if self.0.iter().any(|prefix| prefix.is_empty()) {
            return catalog.kv_index();
        }
        let changes = self.0.iter().flat_map(|prefix| catalog.key_changes(prefix));
        changes.map(|(_, changed)| changed).max().unwrap_or(0)
    }

    fn topics(&self, _: &Catalog) -> Vec<Topic> {
        self.0.iter().cloned().map(Topic::KvTree).collect()
    }
}
