//! A request as its handler sees it: its headers, its parameters, and its wait for changes.

pub(crate) mod blocking_query;
pub(crate) mod call;
pub(crate) mod empty_prefix;
pub(crate) mod header;
pub(crate) mod new_call;
pub(crate) mod query;
pub(crate) mod selection;

pub use blocking_query::Scope;
pub use call::{Api, Call, Stream};
pub use query::Query;
