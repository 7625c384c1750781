//! The table with which `lictor import` ends: what Consul has, and how much of it lictor has.

use crate::output::table;
use lictor_consul::import::Counts;

pub fn comparison_table(all: &[Counts]) -> String {
    let row = |Counts { name, consul, lictor, skipped, missing, different }: &Counts| {
        format!("{name}\t{consul}\t{lictor}\t{skipped}\t{missing}\t{different}")
    };
    let head = "Objects\tConsul\tlictor\tSkipped\tMissing\tDifferent".to_string();
    table(&Vec::from_iter([head].into_iter().chain(all.iter().map(row))))
}
