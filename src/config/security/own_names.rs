//! Collects the names under which a browser may reach the HTTP API without a token.

use crate::{Config, settings::host_name};
use lictor_api::http::OwnNames;
use lictor_io::{host, net::hosts_lines};

/// Maximum size of `/etc/hosts`. The aliases in a larger file are ignored.
const HOSTS_FILE_BYTES: u64 = 64 << 20;

pub fn find(config: &Config) -> OwnNames {
    let normalize = |name: &str| name.trim_end_matches('.').to_ascii_lowercase();
    let host_name = host_name();
    let hosts_file = host::settings_file("/etc/hosts", HOSTS_FILE_BYTES).unwrap_or_default();
    let hosts = [&*host_name, &*config.node_name].into_iter().chain(aliases(&hosts_file, &host_name));
    OwnNames {
        hosts: hosts.map(normalize).collect(),
        domains: config.agent.reloadable.dns.domains().into_iter().map(normalize).collect(),
    }
}

/// Returns the names that share a line of the hosts file with `localhost` or with the name of this host.
fn aliases<'a>(hosts_file: &'a str, host_name: &str) -> Vec<&'a str> {
    let lines = hosts_lines(hosts_file).map(|words| words.skip(1));
    let is_own = |name: &str| name == "localhost" || name.eq_ignore_ascii_case(host_name);
    lines.filter(|names| names.clone().any(is_own)).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_this_host_have_aliases() {
        let file = "127.0.0.1 localhost localhost.localdomain\n127.0.1.1\toak.example OAK # old.example\n10.0.0.2 ash.example";
        assert_eq!(aliases(file, "oak"), ["localhost", "localhost.localdomain", "oak.example", "OAK"]);
    }
}
