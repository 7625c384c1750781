//! Measures the service mesh. An argument selects one part.
//!
//! ```text
//! cargo bench --bench cluster -- mesh intentions
//! ```

mod entries;
mod intentions;
mod proxy;
mod xds;

use crate::support::Outcome;

type Part = fn() -> Outcome<()>;

const PARTS: &[(&str, Part)] =
    &[("entries", entries::run), ("intentions", intentions::run), ("proxy", proxy::run), ("xds", xds::run)];

pub fn run(arguments: &[&str]) -> Outcome<()> {
    if arguments.is_empty() {
        return PARTS.iter().try_for_each(|(_, run)| run());
    }
    let (_, run) = PARTS
        .iter()
        .find(|(name, _)| arguments == [*name])
        .ok_or("mesh [entries | intentions | proxy | xds]")?;
    run()
}
