"""The events of the benchmark. Each one yields its figures, with their targets for 5,000 hosts."""

import itertools
import os
import signal
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial

from comparison import dns, system
from comparison.agent import Agent
from comparison.many_agents import cpu_secs, memory_bytes
from comparison.system import FAILURES

from . import machine
from .fleet import Fleet

SETTLE_SECS = 20
IDLE_SECS = 30
# Gossip is quiet once all servers together send less than this.
QUIET_BYTES_PER_SEC = 30_000
QUIET_WAIT_SECS = 900
PAUSE_SECS = 12
NO_QUORUM_SECS = 46
# Shortest time for which dials are counted, from the start of an outage.
DIAL_SECS = 60
# Writes have recovered once this many in a row have succeeded, each within the timeout.
STEADY_WRITES = 5
WRITE_TIMEOUT_SECS = 5
# The hosts still apply a change of the keys after its command has returned.
AFTERMATH_SECS = 10
AFTERMATH_SECS_PER_HOST = 0.008
RESTARTS = 3
# Time for which the cost of a restart is counted.
RESTART_SECS = 10
# A row has 500 to 600 bytes, so this target for each member allows one table, but not two.
ONE_TABLE_BYTES = 800
# Number of members from which that target applies. In a smaller pool, even a short reply is much of the table.
LARGE_POOL = 500
LARGE_KEYS = 20
LARGE_KEY_BYTES = 450_000
WRITERS = 180
WRITER_SECS = 40
# The cores that the servers have for the large keys, beyond their idle cost.
WRITER_CORES = 0.08
# The target for a join. If its first attempt fails, it takes about 30 s.
JOIN_SECS = 10
# Number of living and departed members. The limit of a pool is 65,536.
MEMBERS = 65_000


@dataclass(frozen=True)
class Figure:
    label: str
    value: float
    unit: str = ""
    # The largest value that meets the target.
    target: float | None = None
    # Whether the benchmark stopped waiting at this value.
    is_unfinished: bool = False


def time_until(
    fleet: Fleet, label: str, target: float | None, start: float, probe: Callable[[], object], pause: float = 0.25
) -> Figure:
    """Returns the time from `start` until `probe` has a true result."""
    is_unfinished = False
    try:
        system.wait_for(label, probe, pause=pause, secs=fleet.conditions.patience_secs)
    except system.BenchError:
        is_unfinished = True
    return Figure(label, time.monotonic() - start, "s", target, is_unfinished)


def time_until_writes(fleet: Fleet, target: float | None) -> Figure:
    """Returns the time until the first of several writes in a row succeeds at a client agent."""
    api = replace(fleet.datacenter.admin(fleet.clients[0]), timeout_secs=WRITE_TIMEOUT_SECS)
    start = time.monotonic()
    successes: list[float] = []

    def is_steady() -> bool:
        try:
            api.put("/v1/kv/probe", time.time())
            successes.append(time.monotonic() - start)
        except FAILURES:
            successes.clear()
        return len(successes) == STEADY_WRITES

    figure = time_until(fleet, "time until writes succeed again", target, start, is_steady, pause=1)
    return figure if figure.is_unfinished else replace(figure, value=successes[0])


@contextmanager
def repeated(action: Callable[[], object], pause: float, threads: int = 1) -> Iterator[None]:
    """Repeats an action in the background, even if it fails."""
    stop = threading.Event()

    def repeat() -> None:
        while not stop.wait(pause):
            with suppress(*FAILURES):
                action()

    with ThreadPoolExecutor(threads) as pool:
        try:
            running = [pool.submit(repeat) for _ in range(threads)]
            yield
        finally:
            stop.set()
    for thread in running:
        thread.result()


def watching_dns(fleet: Fleet, event: Iterator[Figure]) -> Iterator[Figure]:
    """Runs an event, and asks the real client agents in turn for all hosts. Consul's would burden their servers."""
    if not fleet.is_invited:
        yield from event
        return
    clients = itertools.cycle(fleet.clients)
    counts = []

    def count() -> None:
        try:
            counts.append(fleet.missing(next(clients)))
        except FAILURES:
            counts.append(fleet.conditions.hosts)

    with repeated(count, 0.25):
        yield from event
    yield Figure("most healthy hosts that DNS lacked", max(counts), target=0)


def boot(fleet: Fleet) -> Iterator[Figure]:
    conditions = fleet.conditions
    start = time.monotonic()
    before = cpu_secs(fleet.servers)
    for hosts in fleet.light:
        hosts.send(f"start {conditions.boot_secs}")
    for client in fleet.clients:
        client.start()
        time.sleep(conditions.boot_secs / conditions.hosts)
    for hosts in fleet.light:
        hosts.wait_until_done()

    def has_all() -> bool:
        return not fleet.datacenter.handle_crashes() and not fleet.missing(fleet.clients[0])

    yield time_until(fleet, "time until all hosts are in DNS", 120, start, has_all)
    yield Figure("servers' CPU time for each host", (cpu_secs(fleet.servers) - before) * 1e3 / conditions.hosts, "ms")


def is_gossip_quiet(fleet: Fleet) -> bool:
    """Returns whether the servers send little gossip. After a boot, they may pass on new records for minutes."""
    before = fleet.metric(fleet.servers, "consul_memberlist_udp_sent") or 0
    time.sleep(SETTLE_SECS)
    after = fleet.metric(fleet.servers, "consul_memberlist_udp_sent") or 0
    return after - before < QUIET_BYTES_PER_SEC * SETTLE_SECS


def idle(fleet: Fleet) -> Iterator[Figure]:
    system.wait_for("quiet gossip", partial(is_gossip_quiet, fleet), secs=QUIET_WAIT_SECS)
    hosts = fleet.conditions.hosts
    of_servers = cpu_secs(fleet.servers)
    of_clients = cpu_secs(fleet.clients)
    dials = machine.dials()
    time.sleep(IDLE_SECS)
    fleet.idle_cores = (cpu_secs(fleet.servers) - of_servers) / IDLE_SECS
    client_cores = (cpu_secs(fleet.clients) - of_clients) / IDLE_SECS / len(fleet.clients)
    yield Figure("CPU time of all servers", fleet.idle_cores * 1e3, "ms/s")
    yield Figure("CPU time of a client agent", client_cores * 1e3, "ms/s")
    yield Figure("memory of the largest server", largest_server_bytes(fleet) / 1e6, "MB")
    yield Figure("memory of a client agent", memory_bytes(fleet.clients) / len(fleet.clients) / 1e6, "MB")
    sockets = sum(system.socket_count(server.pid) for server in fleet.servers)
    yield Figure("servers' sockets for each host", sockets / hosts)
    yield Figure("dials for each host", (machine.dials() - dials) / hosts * 60 / IDLE_SECS, "/min")
    yield Figure("CPU time that all servers get in the next events", fleet.quota * 1e3, "ms/s")


def largest_server_bytes(fleet: Fleet) -> int:
    return max(memory_bytes([server]) for server in fleet.servers)


def outage(fleet: Fleet, fault: Callable[[], None]) -> Iterator[Figure]:
    """Measures the recovery from a fault, which has ended when `fault` returns."""

    def handshakes() -> dict[int, float]:
        """Returns the TLS handshakes that the process of each server has begun. Older versions do not count them."""
        counts = {server.pid: fleet.metric([server], "lictor_rpc_handshakes") for server in fleet.servers}
        return {pid: count for pid, count in counts.items() if count is not None}

    before = handshakes()
    dials = machine.dials()
    start = time.monotonic()
    with fleet.limited(fleet.quota):
        fault()
        yield time_until_writes(fleet, 30)
        time.sleep(max(start + DIAL_SECS - time.monotonic(), 0))
        host_minutes = fleet.conditions.hosts * (time.monotonic() - start) / 60
        yield Figure("dials for each host", (machine.dials() - dials) / host_minutes, "/min")
    if before:
        count = sum(count - before.get(pid, 0) for pid, count in handshakes().items())
        yield Figure("TLS handshakes for each host", count / host_minutes, "/min", 3)


def pause(fleet: Fleet) -> Iterator[Figure]:
    def freeze() -> None:
        for server in fleet.servers:
            os.kill(server.pid, signal.SIGSTOP)
        time.sleep(PAUSE_SECS)
        for server in fleet.servers:
            os.kill(server.pid, signal.SIGCONT)

    return watching_dns(fleet, outage(fleet, freeze))


def no_quorum(fleet: Fleet) -> Iterator[Figure]:
    observer = fleet.clients[0]

    def client_tags() -> dict[str, object]:
        members = fleet.datacenter.admin(observer).get("/v1/agent/members")
        return {member["Name"]: member["Tags"] for member in members if member["Tags"]["role"] == "node"}

    before = client_tags()
    changed: set[str] = set()

    def compare() -> None:
        changed.update(name for name, tags in client_tags().items() if before.get(name) != tags)

    def lose_quorum() -> None:
        for server in fleet.servers[1:]:
            server.kill()
        time.sleep(NO_QUORUM_SECS)
        fleet.start_servers()
        compare()

    with repeated(compare, 3):
        yield from watching_dns(fleet, outage(fleet, lose_quorum))
    yield Figure("client agents whose tags in gossip changed", len(changed), target=0)


def restart(fleet: Fleet) -> Iterator[Figure]:
    client = fleet.clients[-1]
    answers = []
    cpu_times = []
    received = []
    for _ in range(RESTARTS):
        client.stop()
        start = time.monotonic()
        client.start()
        probe = partial(resolves, client, fleet.services[0])
        answers.append(time_until(fleet, "time until the first DNS answer", 0.5, start, probe, pause=0.01))
        time.sleep(RESTART_SECS)
        cpu_times.append(client.cpu_secs())
        received.append(fleet.metric([client], "lictor_gossip_tcp_received") or 0)
    yield sorted(answers, key=lambda figure: figure.value)[RESTARTS // 2]
    yield Figure(f"its CPU time until {RESTART_SECS} s later", statistics.median(cpu_times), "s")
    if fleet.is_invited:
        members = fleet.conditions.hosts + len(fleet.servers)
        target = ONE_TABLE_BYTES if members >= LARGE_POOL else None
        yield Figure("tables received, for each member", statistics.median(received) / members, "bytes", target)


def resolves(client: Agent, service: str) -> bool:
    return dns.answer_count(dns.ask(client.address, service, "udp")) > 0


def large_keys(fleet: Fleet) -> Iterator[Figure]:
    observer, checked = fleet.clients[:2]
    api = fleet.datacenter.admin(checked)
    writer = fleet.datacenter.admin(fleet.datacenter.leader())
    value = os.urandom(LARGE_KEY_BYTES)
    numbers = itertools.count()
    memory = [largest_server_bytes(fleet)]
    delays: list[Figure] = []

    def write() -> None:
        # The program closes all its connections when its time is over.
        if (secs := end - time.monotonic()) > 0:
            number = next(numbers)
            replace(writer, timeout_secs=secs).send(
                "PUT", f"/v1/kv/large/{number % LARGE_KEYS}", b"%d" % number + value
            )

    def change_health(passes: bool) -> Figure:
        start = time.monotonic()
        api.send("PUT", f"/v1/agent/check/{'pass' if passes else 'fail'}/service:checked")
        label = "longest time until a change of health is in DNS"
        return time_until(fleet, label, 2, start, lambda: resolves(observer, "checked") == passes, pause=0.1)

    api.put("/v1/agent/service/register", {"Name": "checked", "Check": {"TTL": "1h"}})
    change_health(True)
    end = time.monotonic() + WRITER_SECS

    def drain() -> Figure:
        time.sleep(WRITER_SECS)
        return time_until_writes(fleet, 2)

    with (
        fleet.limited(fleet.idle_cores + WRITER_CORES),
        repeated(write, 0.1, WRITERS),
        repeated(lambda: memory.append(largest_server_bytes(fleet)), 0.5),
        ThreadPoolExecutor(1) as thread,
    ):
        backlog = thread.submit(drain)
        while time.monotonic() < end:
            time.sleep(2)
            delays.append(change_health(len(delays) % 2 == 1))
    yield max(delays, key=lambda figure: figure.value)
    yield replace(backlog.result(), label="time from the program's end until a write succeeds")
    yield Figure("growth of the largest server", (max(memory) - memory[0]) / 1e6, "MB")
    system.wait_for("the removal of the keys", lambda: api.send("DELETE", "/v1/kv/large?recurse"))


def change_keys(fleet: Fleet, target: float | None, *command: str) -> Iterator[Figure]:
    hosts = fleet.conditions.hosts
    start = time.monotonic()
    before = cpu_secs(fleet.servers)
    dials = machine.dials()
    with fleet.limited(fleet.quota):
        fleet.invited.run(*command)
        yield Figure("time for the command", time.monotonic() - start, "s", target)
        time.sleep(AFTERMATH_SECS + AFTERMATH_SECS_PER_HOST * hosts)
    yield Figure("servers' CPU time for each host", (cpu_secs(fleet.servers) - before) * 1e3 / hosts, "ms")
    yield Figure("dials for each host", (machine.dials() - dials) / hosts)


def rotate(fleet: Fleet) -> Iterator[Figure]:
    return watching_dns(fleet, change_keys(fleet, 600, "rotate", "-yes"))


def time_until_joined(fleet: Fleet, host: Agent, service: str) -> Figure:
    start = time.monotonic()
    host.start()

    def has_joined() -> bool:
        if not resolves(fleet.clients[0], service):
            return False
        return len(fleet.datacenter.admin(host).get("/v1/agent/members")) > fleet.conditions.hosts

    return time_until(fleet, "time until a new host is in DNS and knows the members", JOIN_SECS, start, has_joined)


def remove(fleet: Fleet) -> Iterator[Figure]:
    host = fleet.datacenter.add_client("removed")
    yield time_until_joined(fleet, host, "removed")
    yield from watching_dns(fleet, change_keys(fleet, None, "remove", host.name))
    host.kill()


def departed(fleet: Fleet) -> Iterator[Figure]:
    before = fleet.metric(fleet.servers[:1], "lictor_gossip_synced") or 0
    fleet.light[0].send(f"depart {MEMBERS - fleet.conditions.hosts}")
    fleet.light[0].wait_until_done()
    time.sleep(SETTLE_SECS)
    yield Figure(
        "rows that a server has added", (fleet.metric(fleet.servers[:1], "lictor_gossip_synced") or 0) - before
    )
    host = fleet.datacenter.add_client("late")
    _, light_net = fleet.datacenter.setup.net.subnets()
    # The table of members must come from the measured program.
    with machine.without_tcp(host.address, str(light_net)):
        yield time_until_joined(fleet, host, "late")
    yield Figure("memory of the largest server", largest_server_bytes(fleet) / 1e6, "MB")


# The events in the order of a run. `departed` comes last, because its members stay.
EVENTS: dict[str, Callable[[Fleet], Iterator[Figure]]] = {
    "boot": boot,
    "idle": idle,
    "restart": restart,
    "pause": pause,
    "no-quorum": no_quorum,
    "large-keys": large_keys,
    "remove": remove,
    "rotate": rotate,
    "departed": departed,
}


def is_possible(name: str, fleet: Fleet) -> bool:
    return {"remove": fleet.is_invited, "rotate": fleet.is_invited, "departed": bool(fleet.light)}.get(name, True)
