//! Runs the text cases in `tests/dns`, `tests/http`, `tests/cli`, `tests/config` and `tests/xds`, other tests of
//! single modules over real sockets, and a few real agents.

mod audit;
mod cli;
mod config;
mod consul_snapshot;
mod datacenter;
mod differential;
mod dns;
mod external_checks;
mod foreign_pages;
#[cfg(debug_assertions)]
#[path = "../fuzz/shared/mod.rs"]
mod fuzz;
mod http;
mod leaks;
mod own_tokens;
mod program_tokens;
mod recursion;
mod reference;
mod sign_in;
mod transports;
mod watches;
mod xds;
mod zones;

use lictor_test_support as support;
