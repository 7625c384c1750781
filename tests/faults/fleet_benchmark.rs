//! Runs `benches/fleet` with a few real agents, so that it keeps working with the commands and their output.

use std::time::Duration;

use crate::support::{Process, lictor_path, piped, require};

#[test]
fn benchmark_starts_invited_hosts_and_measures_a_removal() {
    require!("python3", "nft", "unshare --net --pid --fork --mount-proc true");
    let mut command = piped("benches/fleet");
    command.arg(format!("debug={}", lictor_path())).args(["--hosts=4", "--quota=1", "--only=remove"]);
    let table = Process::start(&mut command).finish(Duration::from_secs(400)).success();

    let figure = |row: &str| -> f64 {
        let cells = table.lines().find_map(|line| line.strip_prefix(&format!("| debug | {row} | ")));
        let number = cells.and_then(|cells| cells.split(' ').next()?.replace(',', "").parse().ok());
        number.unwrap_or_else(|| panic!("no figure for {row}:\n{table}"))
    };
    for row in [
        "boot | time until all hosts are in DNS",
        "idle | CPU time of all servers",
        "remove | dials for each host",
    ] {
        assert!(figure(row) > 0.0, "{table}");
    }
    assert_eq!(figure("remove | most healthy hosts that DNS lacked"), 0.0, "{table}");
}
