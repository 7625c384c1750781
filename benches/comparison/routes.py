"""Workloads for each family of routes and each usual command, by one client of a client agent. See `routes.txt`."""

import http.client
import itertools
import re
import resource
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from . import agent, dns, route_data, system
from .api import HTTP_PORT, Api
from .datacenter import Datacenter
from .system import DEADLINE_SECS, BenchError
from .workload import Figure, Stage, Workload, cost
from .wrk import Load

NUMBERS = itertools.count(1)

# Performs an operation once, and returns its response.
type Operation = Callable[[], bytes]


@dataclass(frozen=True)
class Row:
    name: str
    # A method of HTTP, `WATCH`, `DNS` or `$`.
    kind: str
    target: str
    marker: str
    body: str
    is_admin: bool

    @property
    def label(self) -> str:
        labels = {"WATCH": f"`GET {self.target}`, blocking", "DNS": f"DNS `{self.target}`", "$": f"`{self.target}`"}
        label = re.sub(r"\{folder}/|-?\{(n|turn)}", "", labels.get(self.kind, f"`{self.kind} {self.target}`"))
        return f"{label}, a read" if self.name.endswith("-read") else label


def read_rows() -> Iterator[Row]:
    for line in Path(__file__).with_suffix(".txt").read_text(encoding="utf-8").splitlines():
        if not line or line.startswith("#"):
            continue
        name, request, marker, body = [*(cell.strip() for cell in line.split("|")), ""][:4]
        kind, target = request.removeprefix("admin ").split(" ", 1)
        row = Row(name, kind, target, marker, body, is_admin=request.startswith("admin "))
        if kind == "WATCH":
            yield replace(row, kind="GET")
            yield replace(row, name=f"{name}-blocking")
        else:
            yield row


def filled(texts: list[str], datacenter: Datacenter) -> list[str]:
    """Replaces the placeholders in the parts of one operation."""
    number = next(NUMBERS)
    values = datacenter.ids | {"n": str(number), "turn": str(number % 2)}
    return [re.sub(r"\{(\w+)}", lambda found: values[found[1]], text) for text in texts]


@contextmanager
def request(datacenter: Datacenter, api: Api, row: Row) -> Iterator[Operation]:
    method, path = row.kind, row.target
    if method == "WATCH":
        index = api.send("GET", filled([path], datacenter)[0]).index
        method, path = "GET", f"{path}{'&' if '?' in path else '?'}index={index}&wait=1ms"
    headers = {"X-Consul-Token": api.token} if api.token else {}
    with closing(http.client.HTTPConnection(api.address, HTTP_PORT, timeout=DEADLINE_SECS)) as connection:

        def send() -> bytes:
            target, content = filled([path, row.body], datacenter)
            connection.request(method, target, content.encode(), headers)
            response = connection.getresponse()
            body = response.read()
            if response.status != http.HTTPStatus.OK:
                raise BenchError(f"{method} {path}: {response.status} {body[:200]!r}")
            return body

        yield send


@contextmanager
def query(_: Datacenter, api: Api, row: Row) -> Iterator[Operation]:
    packet = dns.query(row.target)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as connection:
        connection.settimeout(DEADLINE_SECS)
        connection.connect((api.address, dns.DNS_PORT))

        def send() -> bytes:
            connection.send(packet)
            response = connection.recv(dns.UDP_BYTES_MAX * 2)
            if not dns.answer_count(response):
                raise BenchError(f"the DNS response for {row.target} has no answer")
            return response

        yield send


@contextmanager
def command(datacenter: Datacenter, api: Api, row: Row) -> Iterator[Operation]:
    variables = {"CONSUL_HTTP_ADDR": f"{api.address}:{HTTP_PORT}", "CONSUL_HTTP_TOKEN": api.token or ""}

    def run() -> bytes:
        arguments = filled(row.target.split(), datacenter)
        return system.run([datacenter.program, *arguments], env=agent.environment() | variables).encode()

    yield run


def commands_cpu_secs() -> float:
    """Returns the CPU time of all child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def repeat(operation: Operation, marker: bytes, secs: float) -> Load:
    """Performs an operation for `secs` seconds, and at least once. A single unexpected response is an error."""
    start = time.monotonic()
    cpu_start = commands_cpu_secs()
    responses = 0
    while not responses or time.monotonic() - start < secs:
        if marker not in (response := operation()):
            raise BenchError(f"a response lacks {marker!r}: {response[:200]!r}")
        responses += 1
    return Load(responses, time.monotonic() - start, commands_cpu_secs=commands_cpu_secs() - cpu_start)


def measure(datacenter: Datacenter, row: Row) -> list[Figure]:
    api = datacenter.admin(datacenter.clients[0])
    if datacenter.security and not row.is_admin:
        api = replace(api, token=route_data.TOKEN)
    connect = {"DNS": query, "$": command}.get(row.kind, request)
    with connect(datacenter, api, row) as operation:
        return cost(datacenter, row.label, partial(repeat, operation, row.marker.encode()))


def stage(prefix: str, title: str, factor: int) -> Stage:
    workloads = [
        Workload(f"{prefix}-{row.name}", partial(measure, row=row), needs_tokens=row.is_admin) for row in read_rows()
    ]
    prepare = partial(route_data.prepare, factor=factor)
    return Stage(title, 3, prepare, workloads, settings={"connect": {"enabled": True}}, is_ranked=True)


STAGES = [stage("route", "Each route", 1), stage("route10", "Each route, with ten times the data", 10)]
