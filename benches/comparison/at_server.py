"""Workloads at a single server."""

import http.client
import select
import socket
import statistics
import struct
from contextlib import ExitStack
from functools import partial

from . import catalog, dns, system
from .api import HTTP_PORT
from .datacenter import Datacenter
from .system import DEADLINE_SECS, BenchError
from .workload import Figure, Stage, Workload, cost

# Number of A records that fit into a response of 1,232 bytes.
FITTING = 73
WAKE_UPS = 3
WATCHED = "/v1/health/service/small"


def prepare(datacenter: Datacenter) -> None:
    catalog.write(datacenter.admin(datacenter.servers[0]), catalog.nodes(datacenter.setup.sizes.nodes))


def register(datacenter: Datacenter, service: str, count: int) -> None:
    nodes = datacenter.setup.sizes.nodes
    instances = (catalog.instance(service, number, number % nodes) for number in range(count))
    catalog.write(datacenter.admin(datacenter.servers[0]), instances)
    datacenter.wait_until_idle()


def blocking_queries(datacenter: Datacenter) -> list[Figure]:
    server, count = datacenter.servers[0], datacenter.setup.sizes.blocking_queries
    register(datacenter, "small", catalog.SMALL)
    before = system.memory_bytes(server.pid, "RssAnon")
    with ExitStack() as stack:
        connections = []
        for _ in range(count):
            connection = stack.enter_context(socket.create_connection((server.address, HTTP_PORT), DEADLINE_SECS))
            # A reset frees the port at once, so that the next program has enough ports.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connections.append(connection)
        secs, memory = [], []
        for number in range(WAKE_UPS):
            block(datacenter, connections)
            memory.append(system.memory_bytes(server.pid, "RssAnon") - before)
            secs.append(wake(datacenter, connections, port=9000 + number))
    return [
        Figure(f"one change wakes {count:,} blocking queries", statistics.median(secs) * 1e3, "ms"),
        Figure("memory for a waiting blocking query", memory[0] / count / 1e3, "kB"),
    ]


def block(datacenter: Datacenter, connections: list[socket.socket]) -> None:
    """Sends a blocking query on each connection, and returns when all of them wait."""
    api = datacenter.application(datacenter.servers[0])
    token = f"X-Consul-Token: {api.token}\r\n" if api.token else ""
    index = api.send("GET", WATCHED).index
    request = f"GET {WATCHED}?index={index}&wait=10m HTTP/1.1\r\nHost: {api.address}\r\n{token}\r\n".encode()
    readable = select.poll()
    for connection in connections:
        connection.sendall(request)
        readable.register(connection, select.POLLIN)
    datacenter.wait_until_idle()
    if early := readable.poll(0):
        raise BenchError(f"{len(early)} blocking queries ended before the change")


def wake(datacenter: Datacenter, connections: list[socket.socket], port: int) -> float:
    """Changes the port of an instance, and returns the CPU time until each connection has received the new port."""
    start = datacenter.cpu_secs()
    catalog.write(datacenter.admin(datacenter.servers[0]), [catalog.instance("small", 0, 0, port)])
    for connection in connections:
        with http.client.HTTPResponse(connection) as response:
            response.begin()
            body = response.read()
        if response.status != http.HTTPStatus.OK or f'"Port":{port}'.encode() not in body:
            raise BenchError(f"a blocking query lacks the change: {response.status} {body[:200]!r}")
    return datacenter.cpu_secs() - start


def resolve(datacenter: Datacenter, service: str, count: int) -> list[Figure]:
    register(datacenter, service, count)
    # Consul 1.7 sends one record more than fits.
    answers = range(FITTING, FITTING + 2)
    queries = dns.Queries(datacenter.servers[0].address, service, answers, "udp", datacenter.folder)
    # Consul reads all instances for each query, so more outstanding queries would take many seconds.
    send = partial(queries.send, outstanding=16, timeout_secs=DEADLINE_SECS / 2)
    return cost(datacenter, f"DNS, {FITTING} addresses of {count:,} instances", send)


def addresses(datacenter: Datacenter) -> list[Figure]:
    count = datacenter.setup.sizes.enormous
    # The names have the same length, so the responses do, too.
    fitting, enormous = resolve(datacenter, "complete", FITTING), resolve(datacenter, "enormous", count)
    ratio = Figure(
        f"DNS, {FITTING} of {count:,} against {FITTING} of {FITTING}", enormous[0].value / fitting[0].value, "times"
    )
    return [*fitting, *enormous, ratio]


STAGE = Stage(
    "At a single server",
    1,
    prepare,
    [Workload("blocking", blocking_queries), Workload("dns-73", addresses, "dnsperf")],
)
