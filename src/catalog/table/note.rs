//! A table that exists only in tests. It is the example of a new table, and shows that its declaration is sufficient.

use serde::{Deserialize, Serialize};

use super::{
    AnyRecord, Distribution, OnRestore, Origin, Reader, Record, RecordKey, ToReplicas, indexes_in_fields,
};
use crate::{
    Catalog, Command, Mismatch, Text,
    acl::{Operation, Resource, Right},
};

/// A text about a service. Only servers know its author.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    pub service: Text,
    pub text: Text,
    pub author: Text,
    pub created: u64,
    pub modified: u64,
}

impl Record for Note {
    type Key = Text;
    type Lookups = ();

    const NAME: &'static str = "Notes";
    const VERSION: u32 = 5;
    const READERS: &'static [Reader] = &[Reader::Each(Resource::Service)];
    const DISTRIBUTION: Distribution<Self> = Distribution {
        to_replicas: Some(ToReplicas {
            strip: |note| Note { author: Text::default(), ..note.clone() },
            digest: |note, fields| {
                fields.text(&note.service);
                fields.number(note.modified);
            },
        }),
        from_primary: Some(|_, _| Origin::Primary),
    };
    const ON_RESTORE: OnRestore<Self> = OnRestore::GoesBack;

    fn key(&self) -> Text {
        self.service.clone()
    }

    fn right(&self, operation: Operation) -> Option<Right<'_>> {
        Some(Right::new(Resource::Service, operation, &*self.service))
    }

    fn check(&self, _: &Catalog) -> Result<(), Mismatch> {
        if self.text.is_empty() { Err(Mismatch::Record("a note has no text".into())) } else { Ok(()) }
    }

    indexes_in_fields!();
}

impl Note {
    pub fn write(service: &str, text: &str) -> Command {
        let note =
            Note { service: service.into(), text: text.into(), author: "ann".into(), ..Note::default() };
        Command::Records { deleted: vec![], records: vec![AnyRecord::Notes(note.into())] }
    }

    pub fn delete(service: &str) -> Command {
        Command::Records { deleted: vec![RecordKey::Notes(service.into())], records: vec![] }
    }

    /// Returns the service, text and author of each note in a catalog.
    pub fn list(catalog: &Catalog) -> Vec<String> {
        catalog.notes.values().map(|note| format!("{}:{}:{}", note.service, note.text, note.author)).collect()
    }
}
