"""Runs the agents of a datacenter in a temporary directory."""

import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path
from typing import TypeVar

from . import system
from .agent import RPC_PORT, Agent
from .api import Api
from .catalog import Sizes
from .security import Security
from .system import DEADLINE_SECS, BenchError

T = TypeVar("T")


@dataclass(frozen=True)
class Setup:
    """The conditions that are equal for all programs."""

    net: IPv4Network
    secure: bool
    secs: float
    agents: int
    via_leader: bool
    sizes: Sizes


class Datacenter:
    def __init__(self, program: Path, setup: Setup, folder: Path) -> None:
        self.program, self.setup, self.folder = program, setup, folder
        self.security = Security(folder) if setup.secure else None
        self.servers: list[Agent] = []
        self.clients: list[Agent] = []
        # The client agents that were restarted after a crash, and the ends of their logs.
        self.crashes: dict[Agent, str] = {}
        # Further configuration of all agents.
        self.settings: dict[str, object] = {}
        # What the preparation of a stage has created, by the names that its workloads use.
        self.ids: dict[str, str] = {}

    @property
    def agents(self) -> list[Agent]:
        return self.servers + self.clients

    def admin(self, agent: Agent) -> Api:
        """Returns a client that has all rights."""
        return Api(agent.address, self.security.management if self.security else None)

    def application(self, agent: Agent) -> Api:
        """Returns a client with the rights of an ordinary program. Measured requests use it."""
        return Api(agent.address, self.security.application if self.security else None)

    def start_servers(self, count: int) -> None:
        addresses = [str(self.setup.net[1 + number]) for number in range(count)]
        settings = {"server": True, "bootstrap_expect": count, "retry_join": addresses, "retry_interval": "1s"}
        settings |= self.settings | (self.security.server_settings() if self.security else {})
        for number, address in enumerate(addresses):
            self.servers.append(Agent(self.program, f"server-{number}", address, self.folder, settings))
        for server in self.servers:
            server.start()
        self.wait_for_servers()
        if self.security:
            self.security.create_tokens(self.admin(self.leader()))

    def add_client(self, *services: str) -> Agent:
        """Configures a client agent with one instance of each service, but does not start it."""
        settings: dict[str, object] = {}
        token = ""
        if self.security:
            settings, token = self.security.client_settings(self.admin(self.leader()))
        settings |= self.settings
        settings |= {"retry_join": [server.address for server in self.servers], "retry_interval": "2s"}
        settings["services"] = [{"name": name, "port": 8080, "token": token} for name in services]
        address = str(self.setup.net[1 + len(self.agents)])
        self.clients.append(Agent(self.program, f"client-{len(self.clients)}", address, self.folder, settings))
        return self.clients[-1]

    def wait_for(self, what: str, probe: Callable[[], T | None], pause: float = 0.05, secs: float = DEADLINE_SECS) -> T:
        """Waits like `system.wait_for`, but fails at once if an agent has crashed and is not restarted."""

        def crash_or_result() -> BenchError | T | None:
            return self.handle_crashes() or probe()

        result = system.wait_for(what, crash_or_result, pause=pause, secs=secs)
        if isinstance(result, BenchError):
            raise result
        return result

    def handle_crashes(self) -> BenchError | None:
        """Restarts each client agent after its first crash. Returns an error for any other crash.

        With tokens, a client agent of Consul 1.7 sometimes panics at its start.
        """
        for agent in self.agents:
            if report := agent.crash_report():
                if agent in self.servers or agent in self.crashes:
                    return BenchError(report)
                self.crashes[agent] = report
                agent.start()
        return None

    def leader(self) -> Agent:
        def agreed_leader() -> Agent | None:
            running = [server for server in self.servers if server.process]
            named = {self.admin(server).get("/v1/status/leader") for server in running}
            return next((server for server in running if named == {f"{server.address}:{RPC_PORT}"}), None)

        return self.wait_for("a leader", agreed_leader)

    def wait_for_servers(self) -> None:
        """Waits until all servers vote, and each has applied a new write."""

        def all_vote() -> bool:
            peers = self.admin(self.servers[0]).get("/v1/operator/raft/configuration")["Servers"]
            return sum(peer["Voter"] for peer in peers) == len(self.servers)

        self.wait_for("all servers to vote", all_vote)
        api = self.admin(self.leader())
        self.wait_for("a write", lambda: api.put("/v1/kv/ready", time.time()))
        written = api.get("/v1/kv/ready")
        self.wait_for(
            "all servers to apply a write",
            lambda: all(self.admin(server).get("/v1/kv/ready?stale") == written for server in self.servers),
        )

    def cpu_secs(self) -> float:
        """Returns the CPU time of all running agents."""
        return sum(agent.cpu_secs() for agent in self.agents if agent.process)

    def wait_until_idle(self) -> None:
        system.wait_until_idle([agent.pid for agent in self.agents if agent.process])


@contextmanager
def started(program: Path, setup: Setup, servers: int, settings: dict[str, object]) -> Iterator[Datacenter]:
    """Starts the servers. At the end, it kills all agents and removes their files."""
    folder = tempfile.TemporaryDirectory(prefix="compare-")
    datacenter = None
    try:
        datacenter = Datacenter(program, setup, Path(folder.name))
        datacenter.settings = settings
        datacenter.start_servers(servers)
        yield datacenter
    finally:
        with system.uninterrupted():
            for agent in datacenter.agents if datacenter else []:
                agent.kill()
            folder.cleanup()
