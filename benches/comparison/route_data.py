"""Fills a datacenter with everything that the rows of `routes.txt` read."""

import json
import uuid
from collections.abc import Iterator

from . import catalog, placement
from .api import Api
from .catalog import Operation, Sizes
from .datacenter import Datacenter

INSTANCES_PER_SERVICE = 20
NODES_PER_RACK = 10
FOLDERS = 10
FAILING_CHECKS = 5
IMPORTED_KEYS = 200
# The token of an application that uses all routes, except those of access control.
TOKEN = str(uuid.uuid4())
WRITTEN = ("node", "service", "key", "session", "event", "query")
RULES = "".join(f'{resource}_prefix "" {{ policy = "write" }}\n' for resource in WRITTEN)
RULES += 'agent_prefix "" { policy = "read" }\noperator = "read"\n'


def records(sizes: Sizes, factor: int) -> Iterator[Operation]:
    nodes = sizes.nodes * factor
    for number in range(nodes):
        node = {"Node": f"node-{number}", "Address": f"10.0.{number // 250}.{number % 250 + 1}"}
        yield {"Node": {"Verb": "set", "Node": node | {"Meta": {"rack": str(number // NODES_PER_RACK)}}}}
    # Half of the instances belong to small services, and the others to two large ones.
    quarter = sizes.route_instances * factor // 4
    services = max(2, 2 * quarter // INSTANCES_PER_SERVICE)
    for position in range(2 * quarter):
        number, service = divmod(position, services)
        yield from catalog.checked_instance(f"service-{service}", number, position % nodes)
    for number in range(quarter):
        yield from catalog.checked_instance("plain", number, number % nodes)
        yield from catalog.checked_instance("mixed", number, number % nodes)
    named = {"ID": "named", "Service": "mixed", "Address": "node-0.node.consul"}
    yield {"Service": {"Verb": "set", "Node": "node-0", "Service": named}}
    for number in range(FAILING_CHECKS):
        check = {"Node": f"node-{nodes - 1}", "CheckID": f"broken-{number}", "Name": "broken", "Status": "critical"}
        yield {"Check": {"Verb": "set", "Check": check}}
    keys = (f"app-{number % FOLDERS}/config/{number}" for number in range(sizes.route_keys * factor))
    for key in ("a", *keys):
        yield {"KV": {"Verb": "set", "Key": key, "Value": catalog.VALUE}}


def create_tokens(api: Api, count: int) -> dict[str, str]:
    """Creates `TOKEN` and further ones. Returns the IDs of one token and of its policy."""
    policy = api.put("/v1/acl/policy", {"Name": "routes", "Rules": RULES})
    links = {"Policies": [{"Name": "routes"}]}
    token = api.put("/v1/acl/token", links | {"SecretID": TOKEN})
    for _ in range(count - 1):
        api.put("/v1/acl/token", links)
    return {"policy": policy["ID"], "token": token["AccessorID"]}


def prepare(datacenter: Datacenter, factor: int) -> None:
    sizes = datacenter.setup.sizes
    leader = datacenter.admin(datacenter.leader())
    catalog.write(leader, records(sizes, factor))
    if datacenter.security:
        datacenter.ids |= create_tokens(leader, sizes.tokens * factor)
    leader.send("POST", "/v1/query", json.dumps({"Name": "prepared", "Service": {"Service": "service-1"}}).encode())
    leader.put("/v1/config", {"Kind": "service-defaults", "Name": "local", "Protocol": "http"})
    intention = {"SourceName": "service-1", "DestinationName": "local", "Action": "allow"}
    leader.send("POST", "/v1/connect/intentions", json.dumps(intention).encode())
    # The two files differ, because an agent may skip a write that changes nothing.
    for turn in (0, 1):
        exported = [{"key": f"key-{number}", "flags": turn, "value": catalog.VALUE} for number in range(IMPORTED_KEYS)]
        (datacenter.folder / f"keys-{turn}.json").write_text(json.dumps(exported), encoding="utf-8")

    # The client agent must not restart after it has got its service and its session.
    datacenter.wait_for_servers()
    datacenter.add_client().start()
    placement.wait_for_client(datacenter)
    placement.place(datacenter)
    client = datacenter.admin(datacenter.clients[0])
    service = {"Name": "local", "Port": 8080, "Check": {"TTL": "24h", "Status": "passing"}}
    client.put("/v1/agent/service/register", service | {"Connect": {"SidecarService": {}}})
    datacenter.wait_for("the sidecar", lambda: client.get("/v1/health/connect/local"))
    session = datacenter.wait_for("a session", lambda: client.put("/v1/session/create", {"TTL": "24h"}))
    datacenter.ids |= {"session": session["ID"], "folder": str(datacenter.folder)}
    datacenter.wait_until_idle()
