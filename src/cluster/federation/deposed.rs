//! Saves the data of a deposed primary datacenter before the first copy replaces it, and lists the writes that are lost.

use std::path::{self, Path};

use super::link::{Link, LinkError};
use crate::restore::name_of;
use lictor_catalog::{
    AnyRecord, Catalog, Subscribe,
    federation::{GlobalData, LostWrite, LostWrites, WriteKind},
};
use lictor_io::{atomic_file, clock, task::spawn_blocking};
use lictor_raft::{ArchiveHead, write_archive};

/// The folder for these backups in the data directory.
pub const DEPOSED_FOLDER: &str = "deposed";
/// Maximum number of lost writes that a deposed primary datacenter lists. Further ones are only counted.
const LISTED_MAX: usize = 100;

impl Link {
    /// Saves a backup if this copy replaces data that this datacenter has written. Returns `None` if no write is lost.
    pub(super) async fn save_own_data(&self, data: &GlobalData) -> Result<Option<LostWrites>, LinkError> {
        let catalog = self.raft.catalog();
        if !catalog.federation().is_some_and(|federation| federation.has_own_data()) {
            return Ok(None);
        }
        let lost = data.lost_writes(&catalog);
        if lost.is_empty() && !data.origin.role.is_forced {
            return Ok(None);
        }

        let data_dir =
            self.data_dir.as_ref().ok_or_else(|| LinkError::Backup("there is no data directory".into()))?;
        let role = &data.origin.role;
        let folder = path::absolute(data_dir).unwrap_or(data_dir.clone()).join(DEPOSED_FOLDER);
        let file = folder.join(format!("before-move-{}-{}.snap", role.epoch, role.moved_at / 1_000_000_000));
        let backup = format!("{} on {}", file.display(), self.identity.node_name);
        // After an interrupted copy, the first file has the complete data.
        if !file.exists() {
            let status = self.raft.status();
            let id =
                format!("{}-{}-{}", status.last_term, status.applied_index, clock::utc().timestamp_millis());
            let head = ArchiveHead { id, term: status.last_term, index: status.applied_index };
            let saved = spawn_blocking(move || {
                atomic_file::create_directory(&folder).and_then(|()| save(&file, &head, &catalog))
            })
            .await;
            saved.map_err(|error| error.to_string()).flatten().map_err(LinkError::Backup)?;
            tracing::warn!(
                backup,
                lost_writes = lost.len(),
                "another datacenter has taken the primary role from this one"
            );
        }

        let first = lost.iter().take(LISTED_MAX).map(describe).collect();
        Ok((!lost.is_empty()).then_some(LostWrites { backup, count: lost.len(), first }))
    }
}

fn save(file: &Path, head: &ArchiveHead, catalog: &Catalog) -> Result<(), String> {
    let mut archive = Vec::new();
    write_archive(&mut archive, head, catalog).map_err(atomic_file::with_path(file))?;
    atomic_file::write(file, &archive)
}

fn describe(write: &LostWrite) -> String {
    let verb = match write.kind {
        WriteKind::Creation => "created",
        WriteKind::Change => "changed",
        WriteKind::Deletion => "deleted",
    };
    let noun = match &write.record {
        AnyRecord::AclTokens(token) => match &token.host {
            Some(host) => {
                let verb = if host.is_removed { "removed" } else { verb };
                return format!("{verb} the host {} in {}", host.node, host.datacenter);
            }
            None => "token",
        },
        AnyRecord::Invitations(invitation) => return format!("revoked the invitation {}", invitation.id),
        AnyRecord::AclPolicies(_) => "policy",
        AnyRecord::AclRoles(_) => "role",
        AnyRecord::AclAuthMethods(_) => "auth method",
        AnyRecord::AclBindingRules(_) => "binding rule",
        _ => "config entry",
    };
    format!("{verb} the {noun} {}", name_of(&write.record))
}
