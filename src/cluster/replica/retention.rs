//! Decides how long an agent keeps the replica that it had before the servers lost their data. It does no I/O.
//!
//! ```text
//! nothing kept ── the servers have another datacenter ID ──> kept
//!       ^──── ten minutes, a restore, or the former ID ───────┘
//! ```

use std::time::Duration;

use tokio::time::Instant;

use lictor_catalog::{Catalog, FormerCatalog, RowKey};

/// The former replica, and the time at which it expires.
#[derive(Default)]
pub struct Retention(Option<(FormerCatalog, Instant)>);

/// Time for which a former replica is used. Agents register their services again much sooner. An operator needs longer
/// to restore a snapshot.
pub const RETENTION_TIME: Duration = Duration::from_secs(600);

impl Retention {
    pub fn former(&self) -> Option<FormerCatalog> {
        self.0.as_ref().map(|(former, _)| former.clone())
    }

    pub fn expiry(&self) -> Option<Instant> {
        self.0.as_ref().map(|(_, expiry)| *expiry)
    }

    /// Keeps a replica whose datacenter does not exist any more. If the data is lost twice, the larger replica stays.
    pub fn keep(&mut self, replica: &Catalog, now: Instant) {
        if self.0.as_ref().is_none_or(|(former, _)| former.catalog().row_count() < replica.row_count()) {
            self.0 = Some((FormerCatalog::new(replica), now + RETENTION_TIME));
        }
    }

    /// Processes a version of the replica. `before` is the last version, and `changed` is `None` for a complete copy.
    pub fn update(&mut self, before: &Catalog, current: &Catalog, changed: Option<&[RowKey]>, now: Instant) {
        if before.datacenter_id().is_some_and(|id| Some(id) != current.datacenter_id()) {
            let is_back = self.is_over(current);
            if !is_back {
                self.keep(before, now);
            }
        }
        if self.is_over(current) {
            self.0 = None;
        }
        match (&mut self.0, changed) {
            (None, _) => {}
            (Some((former, _)), None) => former.replace_names(current, current.row_keys()),
            (Some((former, _)), Some(changed)) => former.replace_names(current, changed.iter().cloned()),
        }
    }

    /// Returns whether the servers have their data again.
    fn is_over(&self, current: &Catalog) -> bool {
        let former_id = self.0.as_ref().and_then(|(former, _)| former.catalog().datacenter_id());
        current.indexes().restore > 0 || former_id == current.datacenter_id()
    }

    /// Drops the former replica if its time is over. Returns whether that happened.
    pub fn expire(&mut self, now: Instant) -> bool {
        self.0.take_if(|(_, expiry)| *expiry <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use lictor_catalog::{Command, Node, Register, Restore, Service, Target};

    fn catalog(id: u128, services: &[&str]) -> Catalog {
        let mut catalog = Catalog::default();
        catalog.apply(Command::SetDatacenterId(Uuid::from_u128(id))).0.unwrap();
        services.iter().for_each(|name| drop(catalog.apply(register(name))));
        catalog
    }

    fn register(name: &str) -> Command {
        let node = Node { name: name.into(), ..Node::default() };
        let service = Some(Service { id: name.into(), name: name.into(), ..Service::default() });
        Command::Register(Box::new(Register { node, service, ..Register::default() }))
    }

    /// Returns the services that the former replica answers.
    fn answered(retention: &Retention) -> Vec<&'static str> {
        let is_answered = |name: &&str| {
            retention
                .former()
                .is_some_and(|former| former.is_only_source_of(&RowKey::Service((*name).into())))
        };
        ["api", "db", "web"].into_iter().filter(is_answered).collect()
    }

    #[test]
    fn former_replica_answers_for_ten_minutes_what_the_new_catalog_has_never_had() {
        let (mut retention, start) = (Retention::default(), Instant::now());
        let (old, mut new) = (catalog(1, &["api", "db", "web"]), catalog(2, &["api"]));
        retention.update(&Catalog::default(), &old, None, start);
        retention.update(&old, &old, None, start);
        assert!(retention.former().is_none(), "a complete copy of the same datacenter keeps nothing");
        retention.update(&old, &new, None, start);
        assert_eq!(answered(&retention), ["db", "web"]);
        for command in [register("web"), Command::Deregister { node: "web".into(), target: Target::Node }] {
            let (before, changes) = (new.clone(), new.apply(command).1);
            retention.update(&before, &new, Some(&changes.rows), start);
            assert_eq!(answered(&retention), ["db"]);
        }
        retention.update(&new, &catalog(3, &[]), None, start + Duration::from_secs(100));
        assert!(!retention.expire(start + Duration::from_secs(599)));
        assert_eq!(answered(&retention), ["db"], "the data was lost again");
        assert!(retention.expire(start + Duration::from_secs(600)));
        assert!(retention.former().is_none());
    }

    #[test]
    fn former_replica_ends_when_the_servers_have_data_again() {
        let (old, new, now) = (catalog(1, &["db", "web"]), catalog(2, &["api", "b", "c"]), Instant::now());
        let (mut restored, id) = (new.clone(), Uuid::from_u128(9));
        let rows: Vec<_> = catalog(1, &["db"]).rows().collect();
        let end = Restore::End { id, rows: rows.len() as u64 };
        for step in [Restore::Begin { id }, Restore::Rows { id, rows: rows.into() }, end] {
            restored.apply(Command::Restore(step)).0.unwrap();
        }
        for versions in [&[&old, &new, &restored][..], &[&old, &restored], &[&old, &new, &old]] {
            let mut retention = Retention::default();
            versions.windows(2).for_each(|pair| retention.update(pair[0], pair[1], None, now));
            assert!(retention.former().is_none());
        }
    }
}
