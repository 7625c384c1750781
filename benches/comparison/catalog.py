"""Fills the catalog with nodes, instances and keys."""

import base64
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice

from .api import Api
from .system import wait_for

Operation = dict[str, object]

# The most that every version of Consul accepts in one transaction.
OPERATIONS_MAX = 64
VALUE = base64.b64encode(b"a value of the benchmark").decode()
# Number of instances of the service `small`.
SMALL = 3


@dataclass(frozen=True)
class Sizes:
    nodes: int = 200
    services: int = 302
    instances: int = 6100
    # Instances of the service `large`, and of the service `enormous` at the single server.
    large: int = 200
    enormous: int = 10_000
    keys: int = 1024
    blocking_queries: int = 10_000
    kills: int = 3
    changes: int = 100
    # Reads that show which server the client agent uses.
    probes: int = 120
    # The data of the workloads `route-*`, which also have `nodes`.
    route_instances: int = 2000
    route_keys: int = 10_000
    tokens: int = 200


FULL = Sizes()
TINY = Sizes(
    nodes=5,
    services=6,
    instances=30,
    large=10,
    enormous=100,
    keys=32,
    blocking_queries=20,
    kills=1,
    changes=5,
    probes=36,
    route_instances=40,
    route_keys=50,
    tokens=3,
)


def write(api: Api, operations: Iterable[Operation]) -> None:
    """Applies the operations, and retries those that fail, as they may after an election."""
    remaining = iter(operations)
    while batch := list(islice(remaining, OPERATIONS_MAX)):
        wait_for("a transaction", partial(api.put, "/v1/txn", batch))


def nodes(count: int) -> Iterator[Operation]:
    for number in range(count):
        node = {"Node": f"node-{number}", "Address": f"10.0.{number // 250}.{number % 250 + 1}"}
        yield {"Node": {"Verb": "set", "Node": node}}


def instance(service: str, number: int, node: int, port: int = 8080) -> Operation:
    """Returns the registration of an instance. Those of a service have different addresses, and half the tag t1."""
    record = {
        "ID": f"{service}-{number}",
        "Service": service,
        "Address": f"10.1.{number // 250}.{number % 250 + 1}",
        "Port": port,
        "Tags": [f"t{number % 2}", f"zone-{number % 3}"],
    }
    return {"Service": {"Verb": "set", "Node": f"node-{node}", "Service": record}}


def checked_instance(service: str, number: int, node: int) -> Iterator[Operation]:
    yield instance(service, number, node)
    name = f"{service}-{number}"
    check = {"Node": f"node-{node}", "CheckID": name, "Name": "ready", "Status": "passing", "ServiceID": name}
    yield {"Check": {"Verb": "set", "Check": check}}


def ordinary_instances(sizes: Sizes, positions: range) -> Iterator[tuple[str, int, int]]:
    """Returns service, number and node of instances that are spread evenly over the services and the nodes."""
    for position in positions:
        number, service = divmod(position, sizes.services - 2)
        yield f"service-{service}", number, (service + number * 7) % sizes.nodes


def datacenter(sizes: Sizes) -> Iterator[Operation]:
    """Returns the catalog of the workloads at a client agent. Each instance has a passing check."""
    yield from nodes(sizes.nodes)
    for service, count in (("small", SMALL), ("large", sizes.large)):
        for number in range(count):
            yield from checked_instance(service, number, number % sizes.nodes)
    for place in ordinary_instances(sizes, range(sizes.instances - SMALL - sizes.large)):
        yield from checked_instance(*place)
    for key in ["a", *(f"keys/{number:04}" for number in range(sizes.keys))]:
        yield {"KV": {"Verb": "set", "Key": key, "Value": VALUE}}


def tenfold(sizes: Sizes) -> Iterator[Operation]:
    """Returns further instances of the same services, so that the catalog has ten times as many."""
    first = sizes.instances - SMALL - sizes.large
    return (instance(*place) for place in ordinary_instances(sizes, range(first, first + 9 * sizes.instances)))
