//! Measures the service mesh. An argument selects one part.
//!
//! ```text
//! cargo bench --bench mesh -- intentions
//! ```

#![allow(clippy::disallowed_methods, reason = "a bench reads the clock")]

#[path = "mesh/entries.rs"]
mod entries;
#[path = "mesh/intentions.rs"]
mod intentions;
#[path = "mesh/proxy.rs"]
mod proxy;
mod support;
#[path = "mesh/xds.rs"]
mod xds;

use support::Outcome;

type Part = fn() -> Outcome<()>;

const PARTS: &[(&str, Part)] =
    &[("entries", entries::run), ("intentions", intentions::run), ("proxy", proxy::run), ("xds", xds::run)];

fn main() -> Outcome<()> {
    let selected = std::env::args().skip(1).find(|argument| !argument.starts_with('-'));
    let mut parts =
        PARTS.iter().filter(|(name, _)| selected.as_deref().is_none_or(|selected| selected == *name));
    parts.try_for_each(|(_, run)| run())
}
