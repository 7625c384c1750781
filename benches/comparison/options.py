"""Parses the command line."""

import argparse
import math
import shutil
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from ipaddress import IPv4Network
from pathlib import Path

from . import at_client, at_server, catalog, many_agents, routes
from .datacenter import Setup
from .workload import Stage, Workload

STAGES = [at_client.STAGE, at_server.STAGE, many_agents.STAGE, *routes.STAGES]
NAMES = [workload.name for stage in STAGES for workload in stage.workloads]
LISTED = ", ".join([*(name for name in NAMES if not name.startswith("route")), "route-*", "route10-*"])


@dataclass(frozen=True)
class Options:
    programs: dict[str, Path]
    stages: list[Stage]
    setup: Setup
    rounds: int
    details: bool
    hold: bool
    json: Path | None
    svg: Path | None


def program(text: str) -> tuple[str, Path]:
    name, _, path = text.partition("=")
    if not name or not path:
        raise argparse.ArgumentTypeError(f"expected NAME=PATH, found {text!r}")
    if not (found := shutil.which(Path(path).expanduser() if path.startswith("~") else path)):
        raise argparse.ArgumentTypeError(f"{path} is not an executable file")
    return name, Path(found).absolute()


def loopback_net(text: str) -> IPv4Network:
    octets = text.split(".")
    if (
        len(octets) not in (2, 3)
        or octets[0] != "127"
        or not all(part.isdigit() and int(part) < 256 for part in octets)
    ):
        raise argparse.ArgumentTypeError(f"expected 127.N or 127.N.M, found {text!r}")
    return IPv4Network((".".join([*octets, "0", "0"][:4]), 8 * len(octets)))


def workload_names(text: str) -> list[str]:
    names = []
    for pattern in text.split(","):
        if not (matches := [name for name in NAMES if fnmatchcase(name, pattern)]):
            raise argparse.ArgumentTypeError(f"no workload matches {pattern!r}; there are: {LISTED}")
        names += matches
    return names


def output_file(text: str) -> Path:
    if Path(text).is_dir() or not Path(text).parent.is_dir():
        raise argparse.ArgumentTypeError(f"{text} is not a file in an existing directory")
    return Path(text)


def command_line() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="benches/compare",
        description="Runs workloads against programs that have Consul's interface, and prints a Markdown table.",
        epilog=f"Workloads: {LISTED}. benches/README.md describes them.",
    )
    add = parser.add_argument
    add("programs", nargs="+", type=program, metavar="NAME=PATH", help="programs; ratios refer to the first one")
    add("--only", type=workload_names, default=NAMES, metavar="LIST", help="workloads to run, such as 'kv,dns-*'")
    add("--seconds", type=float, default=3, help="duration of each load (default: 3)")
    add("--rounds", type=int, default=1, help="runs of each program, in turn; the table has medians (default: 1)")
    add("--agents", type=int, default=50, help="client agents of the workloads 'agents*' (default: 50)")
    add("--secure", action="store_true", help="use a gossip key, TLS between agents, and tokens")
    add(
        "--via",
        choices=["follower", "leader"],
        default="follower",
        help="server of the client agent (default: follower)",
    )
    add("--net", type=loopback_net, default="127.77", help="first bytes of the agents' addresses (default: 127.77)")
    add("--details", action="store_true", help="also print rates, and the CPU time of each kind of agent")
    add("--json", type=output_file, metavar="FILE", help="write the figures of all rounds to this file")
    add("--svg", type=output_file, metavar="FILE", help="write a chart to this file")
    add("--hold", action="store_true", help="start the loaded datacenter, print addresses and PIDs, and wait")
    add("--tiny", action="store_true", help="use very little data, to test this command")
    return parser


def parse() -> Options:
    parser = command_line()
    found = parser.parse_args()
    programs = dict(found.programs)
    if len(programs) < len(found.programs):
        parser.error("each program needs a name of its own")
    if not (0 < found.seconds < math.inf and found.rounds > 0 and found.agents > 0):
        parser.error("--seconds, --rounds and --agents must be greater than 0")
    if any(name.startswith("agents") for name in found.only) and found.agents + 5 > found.net.num_addresses:
        parser.error(f"--net has too few addresses for {found.agents} agents")
    if found.hold and len(programs) > 1:
        parser.error("--hold takes one program")

    def is_wanted(workload: Workload) -> bool:
        return workload.name in found.only and (found.secure or not workload.needs_tokens)

    stages = [replace(stage, workloads=list(filter(is_wanted, stage.workloads))) for stage in STAGES]
    sizes = catalog.TINY if found.tiny else catalog.FULL
    setup = Setup(found.net, found.secure, found.seconds, found.agents, found.via == "leader", sizes)
    stages = [stage for stage in stages if stage.workloads]
    return Options(programs, stages, setup, found.rounds, found.details, found.hold, found.json, found.svg)
