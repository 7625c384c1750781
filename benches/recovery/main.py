"""Parses the command line, runs the events against each program, and prints each figure as soon as it is known."""

import argparse
import itertools
import os
import resource
import shutil
import signal
import time
from pathlib import Path

from comparison import system
from comparison.main import progress, stop
from comparison.options import program
from comparison.results import quantity
from comparison.system import FAILURES, BenchError
from comparison.table import line

from . import events, machine
from .events import EVENTS, Figure
from .fleet import REAL_CLIENTS, Conditions, Fleet

HOSTS_MAX = 30_000
# The hosts count as saturated in each second in which their cores are idle for less than this share.
IDLE_SHARE_MIN = 0.05


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="benches/fleet",
        description="Measures how three servers and many hosts recover, and prints a Markdown table. It needs root.",
        epilog=f"Events: {', '.join(EVENTS)}. The first two always run. docs/operate/performance.md describes them.",
    )
    add = parser.add_argument
    add("programs", nargs="+", type=program, metavar="NAME=PATH", help="programs for the servers and real agents")
    add("--hosts", type=int, default=64, help="number of hosts besides the servers (default: 64)")
    add("--light", type=Path, metavar="PATH", help=f"run all but {REAL_CLIENTS} hosts in this build of light_hosts")
    add("--only", default=",".join(EVENTS), metavar="LIST", help="events to run, such as 'pause,rotate'")
    add("--quota", type=float, metavar="CORES", help="of all servers (default: twice their idle use; 1 with --light)")
    add("--boot-seconds", type=float, default=0, help="time over which the hosts start (default: 0)")
    add("--patience", type=float, default=180, metavar="SECONDS", help="longest wait for a recovery (default: 180)")
    add("--logs", type=Path, metavar="DIRECTORY", help="copy the logs of all agents there")
    options = parser.parse_args()
    options.only = {"boot", "idle", *options.only.split(",")}
    if unknown := options.only - EVENTS.keys():
        parser.error(f"no event is named {min(unknown)!r}; there are: {', '.join(EVENTS)}")
    if not REAL_CLIENTS < options.hosts <= HOSTS_MAX:
        parser.error(f"--hosts must be between {REAL_CLIENTS + 1} and {HOSTS_MAX}")
    if options.light and not shutil.which(options.light.absolute()):
        parser.error(f"{options.light} is not an executable file")
    return options


def cells(figure: Figure) -> list[str]:
    measured = f"{figure.value:,}" if isinstance(figure.value, int) else quantity(figure.value, figure.unit)
    target = ""
    if figure.target is not None:
        is_met = figure.value <= figure.target and not figure.is_unfinished
        target = f"at most {figure.target:g}: {'met' if is_met else '**missed**'}"
    return [figure.label, "over " * figure.is_unfinished + measured, target]


def measure(fleet: Fleet, name: str, event: str) -> None:
    """Prints the figures of an event, and whether the hosts had enough CPU time for them to be valid."""

    def sample() -> tuple[float, float]:
        return time.monotonic(), machine.host_idle_secs()

    samples = [sample()]
    with events.repeated(lambda: samples.append(sample()), 1):
        for figure in EVENTS[event](fleet):
            print(line([name, event, *cells(figure)]), flush=True)
    samples.append(sample())
    steps = [(after[0] - before[0], after[1] - before[1]) for before, after in itertools.pairwise(samples)]
    secs = sum(length for length, _ in steps)
    load = f"{1 - sum(idle for _, idle in steps) / secs:.0%}"
    if (saturated := sum(length for length, idle in steps if idle < IDLE_SHARE_MIN * length)) >= 1:
        load += f", **saturated** for {saturated:.0f} of {secs:.0f} s"
    print(line([name, event, "load of the hosts' cores", load, ""]), flush=True)


def wait_until_healthy(fleet: Fleet) -> None:
    """Waits without a quota, so that an event does not measure the effects of the previous one."""
    if any(hosts.process.poll() is not None for hosts in fleet.light):
        raise BenchError("a process with light hosts has ended")
    secs = fleet.conditions.patience_secs
    fleet.datacenter.wait_for("all hosts in DNS", lambda: not any(map(fleet.missing, fleet.clients)), 1, secs)
    if events.time_until_writes(fleet, None).is_unfinished:
        raise BenchError(f"waited {secs:.0f} s for a write")


def run(options: argparse.Namespace, name: str, path: Path) -> bool:
    """Runs the events against one program. Returns whether all could be measured."""
    folder = machine.FOLDER / "fleet"
    folder.mkdir()
    light = options.light and options.light.absolute()
    fleet = Fleet(path, Conditions(options.hosts, light, options.quota, options.boot_seconds, options.patience), folder)
    event = "setup"
    try:
        fleet.set_up()
        for event in EVENTS:
            if event in options.only and events.is_possible(event, fleet):
                if event != "boot":
                    wait_until_healthy(fleet)
                measure(fleet, name, event)
        return True
    except FAILURES as error:
        print(line([name, event, " ".join(str(error).split()), "**failed**", ""]), flush=True)
        return False
    finally:
        fleet.kill()
        if options.logs:
            (options.logs / name).mkdir(parents=True, exist_ok=True)
            for log in folder.glob("*.log"):
                shutil.copy(log, options.logs / name)
        shutil.rmtree(folder)


def main() -> int:
    options = parse()
    for number in system.STOP_SIGNALS:
        signal.signal(number, stop)
    try:
        if machine.GROUP_VARIABLE not in os.environ:
            return machine.run_isolated()
        _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
        os.sched_setaffinity(0, machine.HOST_CORES)
        print(line(["Program", "Event", "Figure", f"{options.hosts:,} hosts", "Target"]))
        print("|---|---|---|---:|---|", flush=True)
        outcomes = [run(options, name, path) for name, path in options.programs]
        return 0 if all(outcomes) else 1
    except FAILURES as error:
        progress(f"benches/fleet: {error}")
        return 1
