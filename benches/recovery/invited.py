"""Sets up agents and light hosts with `lictor init`."""

import json
import resource
import select
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from comparison import system
from comparison.agent import Agent, environment
from comparison.api import Api
from comparison.datacenter import Datacenter
from comparison.system import BenchError

COMMAND_SECS = 900
SETUPS_AT_ONCE = 6
# Two gossip sockets, the lock of the data directory, four lasting connections, and a request to each server.
FILES_PER_LIGHT_HOST = 10
# The real client agents and the benchmark share a core with the light hosts, and must not wait for them.
LIGHT_NICENESS = 10


class InvitedAgent(Agent):
    def __init__(self, program: Path, address: str, folder: Path) -> None:
        self.program = program
        self.name = folder.name
        self.address = address
        self.config = folder
        self.log = folder.with_suffix(".log")
        self.process = None


class InvitedDatacenter(Datacenter):
    def admin(self, agent: Agent) -> Api:
        # A rotation replaces the token.
        return Api(agent.address, (self.folder / "server-0/keys/admin.token").read_text().strip())

    def run(self, *words: str) -> str:
        """Runs a command on the first server."""
        variables = environment() | {"LICTOR_DIR": str(self.folder / "server-0")}
        return system.run([self.program, *words], secs=COMMAND_SECS, env=variables)

    def set_up(self, name: str, number: int, services: list[str], *arguments: str) -> InvitedAgent:
        """Sets up the host that has the address with this number, but does not start its agent."""
        folder = self.folder / name
        address = str(self.setup.net[1 + number])
        self.run("init", f"-dir={folder}", f"-node={name}", f"-bind={address}", f"-client={address}", *arguments)
        settings = {"services": [{"name": service, "port": 80} for service in services]}
        (folder / "benchmark.json").write_text(json.dumps(settings))
        return InvitedAgent(self.program, address, folder)

    def start_servers(self, count: int) -> None:
        for number in range(count):
            invitation = [self.run("invite", "-server")] if number else []
            self.servers.append(self.set_up(f"server-{number}", number, [], *invitation))
            self.servers[-1].start()
            if not number:
                self.run("status", "-wait=1m")
        self.wait_for_servers()

    def add_client(self, *services: str) -> Agent:
        name = f"client-{len(self.clients)}"
        self.clients.append(self.set_up(name, len(self.agents), list(services), self.run("invite")))
        return self.clients[-1]

    def set_up_light_hosts(self, services: list[str]) -> list[list[Path]]:
        """Sets up a host for each entry. Returns their directories, in as few groups as the limit of files allows."""
        invitation = self.run("invite", f"-uses={len(services)}")
        first_number = self.setup.net.num_addresses // 2

        def set_up(number: int) -> Path:
            return self.set_up(f"light-{number}", first_number + number, [services[number]], invitation).config

        with ThreadPoolExecutor(SETUPS_AT_ONCE) as threads:
            folders = list(threads.map(set_up, range(len(services))))
        files_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        groups = 1 + len(folders) * FILES_PER_LIGHT_HOST // files_max
        return [folders[first::groups] for first in range(groups)]


class LightHosts:
    """A process of `benches/light_hosts.rs`."""

    def __init__(self, program: Path, folders: list[Path]) -> None:
        self.log = folders[0].with_suffix(".log")
        command: list[str | Path] = ["nice", f"-{LIGHT_NICENESS}", program, *folders]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                command, bufsize=0, stdin=subprocess.PIPE, stdout=log, stderr=subprocess.PIPE, env=environment()
            )

    def send(self, command: str) -> None:
        assert self.process.stdin
        self.process.stdin.write(f"{command}\n".encode())

    def wait_until_done(self) -> None:
        """Waits until the process has read its directories, or has finished a command."""
        assert self.process.stderr
        if not select.select([self.process.stderr], [], [], COMMAND_SECS)[0]:
            raise BenchError(f"the light hosts did not respond within {COMMAND_SECS} s")
        if (line := self.process.stderr.readline()) != b"done\n":
            self.kill()
            raise BenchError(f"the light hosts have failed: {(line + self.process.stderr.read()).decode()[:500]}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
