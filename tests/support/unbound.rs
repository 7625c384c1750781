//! Settings of Unbound that several tests share.

use super::{piped, run};

/// Returns lines for the section `server`, with which Unbound waits for a DNS server that stalls for some seconds.
/// Without them, it drops a query after 1.9 seconds, and responds with SERVFAIL after about 3 seconds.
pub fn long_timeouts() -> String {
    // Older versions drop no queries, and reject the setting for that.
    let drops = run(piped("unbound-checkconf").args(["-o", "discard-timeout", "/dev/null"])).is_success();
    format!("infra-cache-min-rtt: 10000\n{}", if drops { "discard-timeout: 0\n" } else { "" })
}
