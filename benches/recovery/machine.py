"""Isolates the benchmark, and divides the CPU time of the machine."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from comparison import system
from comparison.agent import RPC_PORT

# The directory for all files. It is in memory, and exists only in the namespaces.
FOLDER = Path("/run")
# The variable with the path of the servers' cgroup. It is set only in the namespaces.
GROUP_VARIABLE = "FLEET_CGROUP"
PERIOD_MICROS = 100_000
# The smallest quota that Linux accepts.
QUOTA_MICROS_MIN = 1000
CORES = sorted(os.sched_getaffinity(0))
SERVER_CORES = CORES[:1]
HOST_CORES = CORES[1:] or CORES
RULES = f"""
add table ip fleet
add counter ip fleet dials
add chain ip fleet output {{ type filter hook output priority 0; }}
add rule ip fleet output tcp dport {RPC_PORT} tcp flags == syn counter name dials
add chain ip fleet blocked {{ type filter hook input priority 0; }}
"""


def run_isolated() -> int:
    """Runs this command again in new namespaces. When it ends, the kernel removes their processes and files."""
    root = Path("/sys/fs/cgroup")
    group = (root if (root / "cgroup.controllers").exists() else root / "cpu") / f"lictor-fleet-{os.getpid()}"
    command = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    command += ["sh", "-ec", f'ip link set lo up; mount -t tmpfs none {FOLDER}; nft "$0"; exec "$@"', RULES]
    group.mkdir()
    try:
        return subprocess.call([*command, sys.executable, *sys.argv], env=os.environ | {GROUP_VARIABLE: str(group)})
    finally:
        with system.uninterrupted():
            set_quota(group, None)
            system.wait_for("the servers to end", lambda: not (group / "cgroup.procs").read_text())
            group.rmdir()


def server_group() -> Path:
    return Path(os.environ[GROUP_VARIABLE])


def set_quota(group: Path, cores: float | None) -> None:
    """Limits the CPU time of all processes in a cgroup together. `None` removes the limit."""
    micros = cores and max(round(cores * PERIOD_MICROS), QUOTA_MICROS_MIN)
    if (group / "cpu.max").exists():
        (group / "cpu.max").write_text(f"{micros or 'max'} {PERIOD_MICROS}")
    else:
        (group / "cpu.cfs_quota_us").write_text(str(micros or -1))


@contextmanager
def on_server_core() -> Iterator[None]:
    """Moves the calling thread to the core of the servers. The processes that it starts meanwhile stay there."""
    os.sched_setaffinity(0, SERVER_CORES)
    try:
        yield
    finally:
        os.sched_setaffinity(0, HOST_CORES)


def host_idle_secs() -> float:
    """Returns the time for which an average core of the hosts has been idle."""
    rows = {name: ticks for name, *ticks in map(str.split, Path("/proc/stat").read_text().splitlines())}
    idle_ticks = sum(int(ticks) for core in HOST_CORES for ticks in rows[f"cpu{core}"][3:5])
    return idle_ticks / os.sysconf("SC_CLK_TCK") / len(HOST_CORES)


def dials() -> int:
    """Returns the number of attempts to connect to a server. The kernel also counts them while servers are down."""
    listed = json.loads(system.run(["nft", "--json", "list counter ip fleet dials"]))
    return int(listed["nftables"][-1]["counter"]["packets"])


@contextmanager
def without_tcp(first: str, second: str) -> Iterator[None]:
    """Drops all TCP packets between two addresses or networks."""
    for source, destination in ((first, second), (second, first)):
        system.run(["nft", f"add rule ip fleet blocked ip saddr {source} ip daddr {destination} ip protocol tcp drop"])
    try:
        yield
    finally:
        system.run(["nft", "flush chain ip fleet blocked"])
