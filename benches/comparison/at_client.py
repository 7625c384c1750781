"""Workloads at a client agent, with three servers behind it."""

import json
import statistics
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from . import catalog, dns, handover, placement, system, wrk
from .at_server import FITTING
from .datacenter import Datacenter
from .placement import held_equal
from .system import BenchError
from .workload import Figure, Stage, Workload, cost

CONNECTIONS = 16
# Time in which servers store new coordinates, and send them to client agents.
COORDINATES_SECS = 12


def prepare(datacenter: Datacenter) -> None:
    catalog.write(datacenter.admin(datacenter.leader()), catalog.datacenter(datacenter.setup.sizes))
    # Followers answer the stale reads, and one that waits for its disk seems idle.
    datacenter.wait_for_servers()
    datacenter.add_client().start()
    placement.wait_for_client(datacenter)
    placement.place(datacenter)


def memory(datacenter: Datacenter) -> list[Figure]:
    def megabytes(pid: int) -> float:
        return system.memory_bytes(pid, "VmRSS") / 1e6

    return [
        Figure("memory of a server", statistics.mean(megabytes(server.pid) for server in datacenter.servers), "MB"),
        Figure("memory of the client agent", megabytes(datacenter.clients[0].pid), "MB"),
    ]


def read(
    datacenter: Datacenter,
    label: str,
    path: str,
    *,
    marker: str,
    is_right: Callable[[Any], bool],
    connections: int = CONNECTIONS,
    keys: int = 0,
) -> list[Figure]:
    """Measures a read. Each response must have the marker, and the length of a response that `is_right` accepts."""
    api = datacenter.application(datacenter.clients[0])
    # The first and the last key differ most in the length of their indexes.
    samples = [api.send("GET", path + key).body for key in (["0000", f"{keys - 1:04}"] if keys else [""])]
    for body in samples:
        if not is_right(json.loads(body)):
            raise BenchError(f"unexpected response for {path}: {body[:200]!r}")
    lengths = range(len(samples[0]), len(samples[-1]) + 1)
    return cost(
        datacenter, label, partial(wrk.send, api, wrk.Requests("GET", path, connections, marker, lengths, keys))
    )


def read_key(datacenter: Datacenter, label: str, connections: int, *, differ: bool = False) -> list[Figure]:
    return read(
        datacenter,
        label,
        "/v1/kv/keys/" if differ else "/v1/kv/a",
        marker=catalog.VALUE,
        is_right=lambda entries: [entry["Value"] for entry in entries] == [catalog.VALUE],
        connections=connections,
        keys=datacenter.setup.sizes.keys if differ else 0,
    )


def read_health(datacenter: Datacenter, service: str, parameters: str = "") -> list[Figure]:
    count = catalog.SMALL if service == "small" else datacenter.setup.sizes.large
    selected = count // 2 if "tag=" in parameters else count
    return read(
        datacenter,
        f"`/v1/health/service{parameters}`, {f'{selected} of ' if selected < count else ''}{count} instances",
        f"/v1/health/service/{service}{parameters}",
        marker=f'"{service}-1"',
        is_right=lambda entries: [len(entry["Checks"]) for entry in entries] == [1] * selected,
    )


def read_services(datacenter: Datacenter, factor: int = 1) -> list[Figure]:
    sizes = datacenter.setup.sizes
    return read(
        datacenter,
        f"`/v1/catalog/services`, {sizes.instances * factor:,} instances",
        "/v1/catalog/services",
        marker='"large"',
        is_right=lambda services: len(services.keys() - {"consul"}) == sizes.services and "t1" in services["large"],
    )


def read_services_tenfold(datacenter: Datacenter) -> list[Figure]:
    catalog.write(datacenter.admin(datacenter.leader()), catalog.tenfold(datacenter.setup.sizes))
    datacenter.wait_until_idle()
    return held_equal(partial(read_services, factor=10))(datacenter)


def write(datacenter: Datacenter, label: str, connections: int) -> list[Figure]:
    api = datacenter.application(datacenter.clients[0])
    # Some versions of Consul append a newline.
    requests = wrk.Requests("PUT", "/v1/kv/written/", connections, "true", range(4, 6), datacenter.setup.sizes.keys)
    return cost(datacenter, label, partial(wrk.send, api, requests))


def resolve(datacenter: Datacenter, transport: str) -> list[Figure]:
    answers = range(catalog.SMALL, catalog.SMALL + 1)
    queries = dns.Queries(datacenter.clients[0].address, "small", answers, transport, datacenter.folder)
    send = partial(queries.send, outstanding=100, timeout_secs=1)
    return cost(datacenter, f"DNS over {transport.upper()}, {catalog.SMALL} addresses", send, shows_rate=True)


def resolve_near(datacenter: Datacenter) -> list[Figure]:
    """Compares a prepared query that sorts by distance with the name of its service."""
    sizes, api = datacenter.setup.sizes, datacenter.admin(datacenter.leader())
    count = sizes.enormous // 2
    catalog.write(api, (catalog.instance("nearby", number, number % sizes.nodes) for number in range(count)))
    for number in range(sizes.nodes):
        coordinate = {"Vec": [number / 1e4] + [0] * 7, "Error": 0.1, "Adjustment": 0, "Height": 1e-5}
        api.put("/v1/coordinate/update", {"Node": f"node-{number}", "Coord": coordinate})
    prepared = {"Name": "nearest1", "Service": {"Service": "nearby", "Near": "node-0"}}
    api.send("POST", "/v1/query", json.dumps(prepared).encode())
    time.sleep(COORDINATES_SECS)
    datacenter.wait_until_idle()

    def measure(datacenter: Datacenter, name: str, label: str) -> list[Figure]:
        # Both names have the same length. Consul 1.7 sends one record more than fits.
        answers = range(min(count, FITTING), FITTING + 2)
        queries = dns.Queries(datacenter.clients[0].address, name, answers, "udp", datacenter.folder)
        return cost(datacenter, label, partial(queries.send, outstanding=16, timeout_secs=system.DEADLINE_SECS / 2))

    labels = {"nearby": f"DNS, a service with {count:,} instances", "nearest1.query": "the same by a query with `Near`"}
    return [it for name in labels for it in held_equal(partial(measure, name=name, label=labels[name]))(datacenter)]


def failover(datacenter: Datacenter) -> list[Figure]:
    api = datacenter.application(datacenter.clients[0])
    pauses = []
    for number in range(datacenter.setup.sizes.kills):
        _, leader = placement.place(datacenter)
        start = time.monotonic()
        leader.kill()
        try:
            datacenter.wait_for("a write without the leader", partial(api.put, "/v1/kv/failover", number), pause=0.005)
            pauses.append(time.monotonic() - start)
        finally:
            leader.start()
        datacenter.wait_for_servers()
        datacenter.wait_until_idle()
    return [Figure("pause of writes after the leader is killed", statistics.median(pauses), "s")]


def http(name: str, measure: Callable[[Datacenter], list[Figure]]) -> Workload:
    return Workload(name, held_equal(measure), "wrk")


STAGE = Stage(
    "At a client agent, with three servers",
    3,
    prepare,
    [
        Workload("memory", memory),
        http("kv", partial(read_key, label="`GET /v1/kv/a`", connections=CONNECTIONS)),
        http("kv-alone", partial(read_key, label="`GET /v1/kv/a`, one client", connections=1)),
        http("kv-different", partial(read_key, label="read different keys", connections=CONNECTIONS, differ=True)),
        http("health", partial(read_health, service="small")),
        http("health-stale", partial(read_health, service="small", parameters="?stale")),
        http("health-tag", partial(read_health, service="large", parameters="?stale&tag=t1")),
        http("services", read_services),
        Workload("dns-udp", held_equal(partial(resolve, transport="udp")), "dnsperf"),
        Workload("dns-tcp", held_equal(partial(resolve, transport="tcp")), "dnsperf"),
        http("write-1", partial(write, label="write a key, one client", connections=1)),
        http("write-64", partial(write, label="write a key, 64 clients", connections=64)),
        Workload("failover", failover),
        Workload("handover", handover.measure),
        # These are last, because they leave a larger catalog.
        Workload("services-tenfold", read_services_tenfold, "wrk"),
        Workload("dns-near", resolve_near, "dnsperf"),
    ],
)
