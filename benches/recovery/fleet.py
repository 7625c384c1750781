"""Starts and observes the servers and hosts of one run."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path

from comparison import catalog, dns, system
from comparison.agent import Agent, environment
from comparison.datacenter import Datacenter, Setup
from comparison.system import BenchError

from . import machine
from .invited import InvitedDatacenter, LightHosts

SERVERS = 3
# Number of client agents that are real in a run with light hosts.
REAL_CLIENTS = 3
# Maximum number of instances of one service, so that a DNS response has all of them.
INSTANCES_MAX = 1000


@dataclass(frozen=True)
class Conditions:
    hosts: int
    # The program for light hosts. Without it, all hosts are real agents.
    light: Path | None
    # The cores of all servers together during an event. `None` selects the default.
    quota: float | None
    # The time over which the hosts start.
    boot_secs: float
    # The longest wait for a recovery.
    patience_secs: float


class Fleet:
    def __init__(self, program: Path, conditions: Conditions, folder: Path) -> None:
        self.conditions = conditions
        self.is_invited = "lictor" in system.run([program, "version"], env=environment())
        setup = Setup(IPv4Network("127.1.0.0/16"), not self.is_invited, 0, conditions.hosts, False, catalog.TINY)
        self.datacenter = (InvitedDatacenter if self.is_invited else Datacenter)(program, setup, folder)
        self.servers = self.datacenter.servers
        self.clients: list[Agent] = []
        self.light: list[LightHosts] = []
        # The service of each host.
        self.services = [f"web-{number // INSTANCES_MAX}" for number in range(conditions.hosts)]
        # What all servers use together while nothing happens.
        self.idle_cores = 0.0

    @property
    def invited(self) -> InvitedDatacenter:
        if not isinstance(self.datacenter, InvitedDatacenter):
            raise BenchError("this program has no invitations")
        return self.datacenter

    def set_up(self) -> None:
        """Starts the servers, and prepares the hosts."""
        with machine.on_server_core():
            self.datacenter.start_servers(SERVERS)
        self.start_servers()
        real = REAL_CLIENTS if self.conditions.light else self.conditions.hosts
        self.clients = [self.datacenter.add_client(service) for service in self.services[:real]]
        if self.conditions.light:
            for folders in self.invited.set_up_light_hosts(self.services[real:]):
                self.light.append(LightHosts(self.conditions.light, folders))
                self.light[-1].wait_until_done()

    def start_servers(self) -> None:
        """Starts the servers that do not run, and puts all into their cgroup."""
        for server in self.servers:
            if not server.process:
                with machine.on_server_core():
                    server.start()
            (machine.server_group() / "cgroup.procs").write_text(str(server.pid))

    def kill(self) -> None:
        for hosts in self.light:
            hosts.kill()
        for agent in self.datacenter.agents:
            agent.kill()

    @property
    def quota(self) -> float:
        """Returns the cores of the servers during an event. Without light hosts, they are half idle by default."""
        return self.conditions.quota or (1 if self.light else 2 * self.idle_cores)

    @contextmanager
    def limited(self, cores: float) -> Iterator[None]:
        machine.set_quota(machine.server_group(), cores if cores < 1 else None)
        try:
            yield
        finally:
            machine.set_quota(machine.server_group(), None)

    def missing(self, client: Agent) -> int:
        """Returns the number of hosts that DNS at a client agent lacks."""
        answers = (dns.answer_count(dns.ask(client.address, service, "tcp")) for service in set(self.services))
        return len(self.services) - sum(answers)

    def metric(self, agents: list[Agent], name: str) -> float | None:
        """Returns the sum of a counter on these agents, or `None` if the program lacks it."""
        values = []
        for agent in agents if self.is_invited else []:
            text = self.datacenter.admin(agent).send("GET", "/v1/agent/metrics?format=prometheus").body.decode()
            values += re.findall(rf"^{name}(?:_total)? (\S+)$", text, re.MULTILINE)
        return sum(map(float, values)) if values else None
