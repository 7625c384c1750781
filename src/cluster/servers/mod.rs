//! Finds the servers of this datacenter among the members, and chooses those to which this agent sends its requests.

pub(crate) mod choice;
pub(crate) mod known;
pub(crate) mod member;
pub(crate) mod stored;
pub(crate) mod view;
