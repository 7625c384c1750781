"""Keeps the client agent on a follower, or on the leader.

A client agent chooses its server at random, and a request costs more if that server has to forward it. No setting
selects the server, so the agent is restarted until it has chosen a suitable one.
"""

import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from .agent import Agent
from .datacenter import Datacenter
from .system import BenchError
from .workload import Figure

RESTARTS_MAX = 40
MEASUREMENTS_MAX = 3
PROBES_AT_ONCE = 12


def server_in_use(datacenter: Datacenter) -> Agent | None:
    """Returns the server that does most of the work for stale reads that no cache can answer, if there is one."""
    api = datacenter.application(datacenter.clients[0])
    before = {server: server.cpu_secs() for server in datacenter.servers}
    paths = [f"/v1/session/node/{uuid.uuid4().hex}?stale" for _ in range(datacenter.setup.sizes.probes)]
    with ThreadPoolExecutor(PROBES_AT_ONCE) as pool:
        list(pool.map(api.get, paths))
    used = {server: server.cpu_secs() - start for server, start in before.items()}
    return next((server for server, secs in used.items() if secs > 0.6 * sum(used.values())), None)


def current(datacenter: Datacenter) -> tuple[Agent, Agent]:
    """Returns the server of the client agent, and the leader."""
    return datacenter.wait_for(
        "the client agent to use one server", lambda: server_in_use(datacenter)
    ), datacenter.leader()


def place(datacenter: Datacenter) -> tuple[Agent, Agent]:
    """Restarts the client agent until its server has the chosen role. Returns that server and the leader."""
    client = datacenter.clients[0]
    for _ in range(RESTARTS_MAX):
        server, leader = current(datacenter)
        if (server is leader) == datacenter.setup.via_leader:
            return server, leader
        client.kill()
        client.start()
        wait_for_client(datacenter)
    raise BenchError(f"the client agent did not choose the server for --via in {RESTARTS_MAX} starts")


def wait_for_client(datacenter: Datacenter) -> None:
    client = datacenter.clients[0]
    datacenter.wait_for("the client agent", lambda: datacenter.application(client).get("/v1/kv/a"))
    datacenter.wait_until_idle()


def held_equal(measure: Callable[[Datacenter], list[Figure]]) -> Callable[[Datacenter], list[Figure]]:
    """Returns a measurement that is repeated if the leader or the server of the client agent changes meanwhile."""

    def repeat(datacenter: Datacenter) -> list[Figure]:
        for _ in range(MEASUREMENTS_MAX):
            before = place(datacenter)
            figures = measure(datacenter)
            if current(datacenter) == before:
                return figures
        # The load itself can cause elections, and its cost is still worth knowing.
        warning = f"the leader or the server of the client agent changed in each of {MEASUREMENTS_MAX} attempts"
        return [replace(figures[0], warning=warning), *figures[1:]]

    return repeat
