//! The table with which `lictor import` ends: what Consul has, and how much of it lictor has.

use crate::output::table;

/// Numbers of the objects of one kind.
#[derive(Debug, Default, PartialEq)]
pub struct Counts {
    pub name: &'static str,
    pub consul: usize,
    /// All objects in lictor, also those that are no copies.
    pub lictor: usize,
    /// Objects of Consul that need no copy, for example because they have moved.
    pub skipped: usize,
    pub missing: usize,
    /// Objects whose copy has other values.
    pub different: usize,
}

pub fn comparison_table(all: &[Counts]) -> String {
    let row = |Counts { name, consul, lictor, skipped, missing, different }: &Counts| {
        format!("{name}\t{consul}\t{lictor}\t{skipped}\t{missing}\t{different}")
    };
    let head = "Objects\tConsul\tlictor\tSkipped\tMissing\tDifferent".to_string();
    table(&Vec::from_iter([head].into_iter().chain(all.iter().map(row))))
}
