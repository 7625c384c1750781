//! Selects the instances for a name by traffic rules, by nearness, or from other datacenters.

pub(crate) mod area;
pub(crate) mod by_rules;
pub(crate) mod datacenters;
pub(crate) mod elsewhere;
pub(crate) mod prefer;
pub(crate) mod recording;
pub(crate) mod rules;

pub use area::Level;
pub use datacenters::Datacenters;
pub use rules::Rules;
