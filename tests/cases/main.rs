//! Runs the text cases in `tests/dns`, `tests/http`, `tests/cli`, `tests/config` and `tests/xds`, and other tests of
//! single modules over real sockets.

#[path = "../support/mod.rs"]
mod support;

mod cli;
mod config;
mod consul_snapshot;
mod differential;
mod dns;
#[cfg(debug_assertions)]
#[path = "../fuzz/shared/mod.rs"]
mod fuzz;
mod gossip_sockets;
mod http;
mod leaks;
mod recursion;
mod reference;
mod transports;
mod xds;
mod zones;
