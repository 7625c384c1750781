//! Finds or builds the layout from which a prepared query with `Near` is answered.

use std::sync::Arc;

use super::{
    ranking::{Layout, Place},
    table::{ServiceData, Source, Table},
};
use crate::respond::AddressKind;
use lictor_catalog::{Catalog, Criteria, ServiceEntry};

/// Returns the candidates of a service with the coordinates that their nodes have in `catalog`.
pub fn layout(
    service: &ServiceEntry,
    catalog: &Catalog,
    source: Source,
    addresses: AddressKind,
    only_passing: bool,
) -> Arc<Layout> {
    let slots = ServiceData::of(service).layouts.get_or_init(Default::default);
    let slot = &slots[source as usize][addresses as usize][usize::from(only_passing)];
    if let Some(layout) = slot.load_full().filter(|layout| layout.is_current(catalog)) {
        return layout;
    }
    let criteria = Criteria::AllChecks { only_passing };
    let candidates = service.chunks().iter().enumerate().flat_map(|(number, chunk)| {
        let table = Table::for_chunk(chunk, addresses);
        let healthy = chunk.instances().iter().enumerate().filter(move |(_, it)| criteria.accepts(it.health));
        healthy.filter_map(move |(position, instance)| {
            let (chunk, position) = (number as u32, position as u16);
            let record = table.record(position);
            let key = record.key_for(source)?;
            Some((&*instance.node, Place { chunk, position, key, v4: record.v4, v6: record.v6 }))
        })
    });
    let layout = Arc::new(Layout::new(catalog, candidates));
    slot.store(Some(layout.clone()));
    layout
}
