//! Reads the block `config_entries`, which has the entries that a leader writes if they are missing.
//!
//! Earlier versions ignored this block, so nothing in it is an error. An entry that cannot be used may be one that
//! restricts access. It therefore causes a warning and leaves the whole mesh off.

use std::collections::BTreeMap;

use crate::input::{
    reader::{Diagnostics, Fields},
    sources::unwrap_blocks,
};
use lictor_catalog::{
    config_entry::ConfigEntry,
    fold,
    syntax::{Diagnostic, Kind, Member, Value},
};

pub const KEY: &str = "config_entries";

/// Removes the block from all trees, because merging them would mix entries. Of two entries with the same kind and
/// name, the later one is used. Returns `None` if the mesh must stay off.
pub fn take(trees: &mut [Vec<Member>], diagnostics: &Diagnostics) -> Option<Vec<ConfigEntry>> {
    let is_block = |member: &mut Member| member.key.eq_ignore_ascii_case(KEY);
    let members: Vec<Member> = trees.iter_mut().flat_map(|tree| tree.extract_if(.., is_block)).collect();
    let (faults, mut entries) = (Diagnostics::default(), BTreeMap::new());
    for mut block in Fields::top(&members, &faults).blocks(KEY) {
        let items = block.take_all("bootstrap").into_iter().flat_map(|value| match &value.kind {
            Kind::List(items) => items,
            _ => std::slice::from_ref(value),
        });
        for item in items {
            match read_entry(item) {
                Ok(entry) => {
                    if let Err(error) = lictor_mesh::xds::check_entry(&entry) {
                        let text = format!("{KEY}.bootstrap: {} {:?}: {error}", entry.kind(), entry.name);
                        diagnostics.warn(item.location.clone(), text);
                    }
                    for warning in entry.warnings(|_| true) {
                        diagnostics.warn(item.location.clone(), format!("{KEY}.bootstrap: {warning}"));
                    }
                    entries.insert((entry.kind(), fold(&entry.name).into_owned()), entry);
                }
                Err(errors) => faults.errors.borrow_mut().extend(errors),
            }
        }
        block.finish();
    }
    let faults = faults.errors.into_inner();
    for Diagnostic { location, text } in &faults {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        diagnostics
            .warn(location.clone(), format!("the service mesh stays off because of {KEY}.bootstrap: {text}"));
    }
    faults.is_empty().then(|| entries.into_values().collect())
}

fn read_entry(item: &Value) -> Result<ConfigEntry, Vec<Diagnostic>> {
    let mut item = item.clone();
    if let Kind::Object(members) = &mut item.kind {
        unwrap_blocks(members);
    }
    let mut entry = ConfigEntry::decode(&item).map_err(|error| error.into_diagnostics(&item.location))?;
    match entry.normalize() {
        Ok(()) => Ok(entry),
        Err(error) => {
            let text = format!("{} {:?}: {error}", entry.kind(), entry.name);
            Err(vec![Diagnostic { location: item.location.clone(), text }])
        }
    }
}
