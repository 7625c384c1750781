//! The command that changes one source of a destination, and leaves the others as they are.

use serde::{Deserialize, Serialize};

use super::{IntentionSource, ServiceIntentions};
use crate::{
    Answer, OwnedRight, Refusal, Text,
    acl::{Operation, Resource},
    command::write::Write,
    config_entry::{ConfigEntry, EntryBody, EntryChange, EntryKind},
};

/// Changes one intention. Two clients that change different sources of a destination do not overwrite each other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IntentionWrite {
    /// Name of this datacenter, for which the entry is checked.
    pub datacenter: Text,
    pub destination: Text,
    pub change: SourceChange,
}

/// A change of the sources of a destination. New sources are normalized.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SourceChange {
    /// Adds a source, or replaces the one with its name.
    Put(Box<IntentionSource>),
    /// Deletes the source with this name, if it exists.
    Delete(Text),
    /// Adds a source with an ID. All other sources must have one, too.
    CreateWithId(Box<IntentionSource>),
    /// Replaces the source with the same ID.
    UpdateById(Box<IntentionSource>),
    DeleteById(Text),
}

impl IntentionWrite {
    pub(crate) fn right(&self) -> OwnedRight {
        OwnedRight::new(Resource::Intention, Operation::Write, &*self.destination)
    }

    pub fn only_deletes(&self) -> bool {
        matches!(self.change, SourceChange::Delete(_) | SourceChange::DeleteById(_))
    }
}

impl Write<'_> {
    /// Applies a change. The entry is deleted with its last source.
    pub(crate) fn change_intention(&mut self, write: IntentionWrite) -> Result<Answer, Refusal> {
        let IntentionWrite { datacenter, destination, change } = write;
        let new =
            || ConfigEntry::new(destination.clone(), EntryBody::Intentions(ServiceIntentions::default()));
        let mut entry =
            self.catalog.config_entry(EntryKind::Intentions, &destination).cloned().unwrap_or_else(new);
        let EntryBody::Intentions(intentions) = &mut entry.body else {
            unreachable!("the entry for {destination} is of the kind for intentions")
        };
        intentions.change(change, &destination).map_err(Refusal::Record)?;
        let change = match intentions.sources.is_empty() {
            true => EntryChange::delete(EntryKind::Intentions, &destination),
            false => EntryChange::put(entry),
        };
        self.change_entries(datacenter, vec![change])
    }
}

impl ServiceIntentions {
    fn change(&mut self, change: SourceChange, destination: &str) -> Result<(), String> {
        let named = |name: &Text| self.sources.iter().position(|source| source.name == *name);
        let with_id = |id: &Text| {
            let found = self.sources.iter().position(|source| source.legacy_id == *id);
            found.ok_or_else(|| format!("Cannot modify non-existent intention: '{id}'"))
        };
        let duplicate = |name: &Text| format!("duplicate intention found: {name:?} => {destination:?}");
        let (at, source) = match change {
            SourceChange::Delete(name) => (named(&name), None),
            SourceChange::DeleteById(id) => (Some(with_id(&id)?), None),
            SourceChange::Put(mut source) => {
                let at = named(&source.name);
                // The client that has created the intention still finds it by its ID.
                if let Some(former) = at.map(|at| self.sources[at].clone()) {
                    (source.legacy_id, source.legacy_meta) = (former.legacy_id, former.legacy_meta);
                    source.legacy_create_time = former.legacy_create_time;
                    source.legacy_update_time = former.legacy_update_time;
                }
                (at, Some(source))
            }
            SourceChange::CreateWithId(_) if self.sources.iter().any(|it| it.legacy_id.is_empty()) => {
                return Err(format!(
                    "cannot use legacy intention API to edit intentions with a destination of {destination:?} after editing them via a service-intentions config entry"
                ));
            }
            SourceChange::CreateWithId(source) if named(&source.name).is_some() => {
                return Err(duplicate(&source.name));
            }
            SourceChange::CreateWithId(source) => (None, Some(source)),
            SourceChange::UpdateById(mut source) => {
                let at = with_id(&source.legacy_id)?;
                if named(&source.name).is_some_and(|other| other != at) {
                    return Err(duplicate(&source.name));
                }
                source.legacy_create_time = self.sources[at].legacy_create_time.clone();
                (Some(at), Some(source))
            }
        };
        let is_deletion = source.is_none();
        let end = self.sources.len();
        self.sources.splice(at.map_or(end..end, |at| at..at + 1), source.map(|source| *source));
        self.sort();
        if is_deletion { Ok(()) } else { self.check_size() }
    }
}
