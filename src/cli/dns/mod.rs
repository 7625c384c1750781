//! Commands for DNS: `lictor dns` and `lictor explain`.

pub mod explain;
pub mod flush;
pub mod key;
pub mod users;
