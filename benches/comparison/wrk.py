"""Sends HTTP requests with wrk."""

import math
from dataclasses import dataclass
from pathlib import Path

from .api import HTTP_PORT, Api
from .system import DEADLINE_SECS, run


@dataclass(frozen=True)
class Load:
    """What a load generator has achieved."""

    responses: int
    secs: float
    lost: int = 0
    # CPU time of the commands that were measured.
    commands_cpu_secs: float = 0


@dataclass(frozen=True)
class Requests:
    method: str
    path: str
    connections: int
    # Text that each response must contain, and the lengths that it may have.
    marker: str
    lengths: range
    # If this is not 0, each request appends the next of as many four-digit numbers to the path.
    keys: int = 0


def send(api: Api, requests: Requests, secs: float) -> Load:
    """Sends requests for `secs` seconds. A single unexpected response is an error."""
    limit = math.ceil(secs + DEADLINE_SECS)
    command = ["wrk", "-t1", f"-c{requests.connections}", f"-d{limit}", f"--timeout={limit}"]
    command += ["-s", str(Path(__file__).with_suffix(".lua"))]
    if api.token:
        command += ["-H", f"X-Consul-Token: {api.token}"]
    arguments = [secs, requests.connections, requests.method, requests.path, requests.keys, requests.marker]
    arguments += [requests.lengths[0], requests.lengths[-1]]
    output = run([*command, f"http://{api.address}:{HTTP_PORT}", "--", *map(str, arguments)], secs=limit + 5)
    responses, elapsed = output.splitlines()[-1].split()
    return Load(int(responses), float(elapsed))
