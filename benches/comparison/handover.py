"""Measures the pause of writes when the leader is stopped in order."""

import http.client
import statistics
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import pairwise
from threading import Event

from . import placement
from .agent import Agent
from .api import Api
from .datacenter import Datacenter
from .system import BenchError
from .workload import Figure

# Clients write for this time before the leader gets the signal, and after it has ended.
MARGIN_SECS = 0.5
# Pause after each write, so that the clients leave CPU time for the agents.
WRITE_PAUSE_SECS = 0.001


@dataclass(frozen=True)
class Writes:
    """The result of one client."""

    longest_pause_secs: float
    failed: int


def write_keys(api: Api, end: Event) -> Writes:
    """Creates keys until `end` is set. Fails if one is lost or executed twice."""
    prefix = f"handover/{uuid.uuid4().hex}/"
    confirmed: set[str] = set()
    times, failed, is_confirmed = [time.monotonic()], 0, False
    while not end.is_set():
        key = f"{prefix}{len(confirmed) + failed}"
        try:
            is_created = api.put(f"/v1/kv/{key}?cas=0", 0)
        except BenchError, OSError, http.client.HTTPException:
            failed, is_confirmed = failed + 1, False
        else:
            if not is_created:
                raise BenchError(f"the write of {key} through {api.address} was executed twice")
            confirmed.add(key)
            times.append(time.monotonic())
            is_confirmed = True
        time.sleep(WRITE_PAUSE_SECS)
    if not is_confirmed:
        raise BenchError(f"writes through {api.address} still fail after the leader has ended")
    if lost := confirmed - set(api.get(f"/v1/kv/{prefix}?keys&consistent")):
        raise BenchError(f"{len(lost)} confirmed writes through {api.address} are lost")
    api.send("DELETE", f"/v1/kv/{prefix}?recurse")
    return Writes(max(later - earlier for earlier, later in pairwise(times)), failed)


def stop_leader(datacenter: Datacenter, leader: Agent, through: list[Agent]) -> list[Writes]:
    """Stops the leader while one client writes through each of these agents, and starts it again."""
    end = Event()
    try:
        with ThreadPoolExecutor(len(through)) as pool:
            writers = [pool.submit(write_keys, datacenter.application(agent), end) for agent in through]
            try:
                time.sleep(MARGIN_SECS)
                leader.stop()
                datacenter.leader()
                time.sleep(MARGIN_SECS)
            finally:
                end.set()
            return [writer.result() for writer in writers]
    finally:
        if not leader.process:
            leader.start()


def measure(datacenter: Datacenter) -> list[Figure]:
    rounds = []
    for _ in range(datacenter.setup.sizes.kills):
        _, leader = placement.place(datacenter)
        follower = next(server for server in datacenter.servers if server is not leader)
        rounds.append(stop_leader(datacenter, leader, [datacenter.clients[0], follower]))
        datacenter.wait_for_servers()
        datacenter.wait_until_idle()
    label = "pause of writes when the leader is stopped in order"
    at_client, at_follower = (statistics.median(writes[at].longest_pause_secs for writes in rounds) for at in (0, 1))
    failed = sum(client.failed for writes in rounds for client in writes)
    return [
        Figure(label, at_client, "s"),
        Figure(f"{label}: through a follower", at_follower, "s"),
        Figure(f"{label}: failed writes", failed, "", is_detail=True),
    ]
