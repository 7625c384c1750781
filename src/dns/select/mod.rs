//! Selects the instances for a name by traffic rules, by nearness, by the share of healthy ones, or from other datacenters.

pub(crate) mod area;
pub(crate) mod by_policy;
pub(crate) mod by_weights;
pub(crate) mod datacenters;
pub(crate) mod elsewhere;
pub(crate) mod enough;
pub(crate) mod first;
pub(crate) mod margin;
pub(crate) mod part;
pub(crate) mod plan;
pub(crate) mod planner;
pub(crate) mod prefer;
pub(crate) mod ranks;
pub(crate) mod recording;
pub(crate) mod rules;

pub use area::Level;
pub use datacenters::Datacenters;
pub use rules::Rules;
