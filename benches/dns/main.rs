//! Measures the cost of DNS responses. `benches/dns.sh` uses this program to compare lictor with other servers.
//!
//! ```text
//! cargo bench --bench dns          lists the measurements
//! cargo bench --bench dns -- tls   runs one; the header of its file has the details
//! ```

#![allow(clippy::disallowed_methods, reason = "a bench reads the clock, and waits for agents")]

mod cases;
mod comparison;
mod hickory;
mod micro;
mod near;
mod overload;
mod signed;
#[path = "../support/mod.rs"]
mod support;
mod tls;

use std::process::ExitCode;

use support::{
    Run::{Plain, WithArguments},
    run_selected,
};

fn main() -> ExitCode {
    run_selected(&[
        ("micro", "time for each response, in process", WithArguments(micro::run)),
        ("near", "prepared queries and `prefer`", WithArguments(near::run)),
        ("overload", "queries during floods", WithArguments(overload::run)),
        ("signed", "signed responses, compared with Knot DNS", Plain(signed::run)),
        ("tls", "DNS over TLS, compared with UDP", Plain(tls::run)),
        ("data", "for dns.sh: writes the queries and a zone", WithArguments(comparison::data)),
        ("serve", "for dns.sh: answers on one thread", WithArguments(comparison::serve)),
        ("floor", "for dns.sh: sends prepared responses", WithArguments(comparison::floor)),
        ("hickory", "for dns.sh: answers with hickory-server", WithArguments(hickory::serve)),
    ])
}
