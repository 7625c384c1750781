//! The tokens that this agent uses, and what the tokens of its clients may do.

pub(super) mod acls;
pub(super) mod agent;
pub(super) mod cache;
pub(super) mod dns;
pub(super) mod purpose;
pub(super) mod recovery;
pub(super) mod remote;
pub(super) mod resolver;
pub(super) mod saved;
