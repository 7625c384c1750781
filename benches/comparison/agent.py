"""Starts and stops one agent."""

import json
import os
import socket
import subprocess
import uuid
from pathlib import Path

from . import system
from .api import HTTP_PORT
from .system import BenchError

RPC_PORT = 8300
GOSSIP_PORT = 8301


def environment() -> dict[str, str]:
    """Returns the environment for a compared program, without the user's own agent and without an update check."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("CONSUL_", "LICTOR_"))}
    return inherited | {"CHECKPOINT_DISABLE": "1"}


def require_free(address: str) -> None:
    """Fails if another agent has this address, because the workloads would write to it."""
    for port in (HTTP_PORT, RPC_PORT, GOSSIP_PORT):
        with socket.socket() as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                listener.bind((address, port))
            except OSError as error:
                raise BenchError(f"cannot use {address}:{port} ({error.strerror}); choose another --net") from None


class Agent:
    def __init__(self, program: Path, name: str, address: str, folder: Path, settings: dict[str, object]) -> None:
        require_free(address)
        self.program, self.name, self.address = program, name, address
        self.config, self.log = folder / f"{name}.json", folder / f"{name}.log"
        self.process: subprocess.Popen[bytes] | None = None
        common = {
            "node_name": name,
            "node_id": str(uuid.uuid4()),
            "data_dir": str(folder / name),
            "bind_addr": address,
            "client_addr": address,
            "log_level": "warn",
            "disable_update_check": True,
            # Consul recommends this for production. Its default has five times the timeouts.
            "performance": {"raft_multiplier": 1},
            # All clients have the same address.
            "limits": {"http_max_conns_per_client": 16_000},
        }
        self.config.write_text(json.dumps(common | settings))

    def start(self) -> None:
        with self.log.open("ab") as log, system.uninterrupted():
            flag = "-config-dir" if self.config.is_dir() else "-config-file"
            command = [str(self.program), "agent", f"{flag}={self.config}"]
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment()
            )

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def stop(self) -> None:
        """Stops the agent in order, with SIGTERM."""
        if self.process:
            self.process.terminate()
            try:
                self.process.wait(system.DEADLINE_SECS)
            except subprocess.TimeoutExpired:
                raise BenchError(f"{self.name} did not stop within {system.DEADLINE_SECS} s") from None
            finally:
                self.kill()

    def crash_report(self) -> str | None:
        """Returns the end of the log if the agent has ended by itself."""
        if not self.process or self.process.poll() is None:
            return None
        log = self.log.read_text(errors="replace").strip()[-500:]
        return f"{self.name} ended with status {self.process.returncode}: {log}"

    @property
    def pid(self) -> int:
        if not self.process or self.process.poll() is not None:
            raise BenchError(self.crash_report() or f"{self.name} is not running")
        return self.process.pid

    def cpu_secs(self) -> float:
        return system.cpu_secs(self.pid)
