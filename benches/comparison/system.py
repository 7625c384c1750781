"""Measures processes on Linux, and waits for conditions with a deadline."""

import http.client
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

# Longest wait for a condition or a response. Beyond it, the workload fails.
DEADLINE_SECS = 60.0
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class BenchError(Exception):
    """Error that makes a measurement impossible or invalid."""


# Errors that a faulty or stopped agent can cause. `ValueError` and `LookupError` come from unexpected JSON.
FAILURES = (BenchError, OSError, http.client.HTTPException, ValueError, LookupError)


def wait_for[T](what: str, probe: Callable[[], T | None], *, pause: float = 0.05, secs: float = DEADLINE_SECS) -> T:
    """Returns the first true result of `probe`, which may fail until then."""
    deadline = time.monotonic() + secs
    reason = ""
    while time.monotonic() < deadline:
        try:
            if result := probe():
                return result
        except FAILURES as error:
            reason = f"; the last error was: {error}"
        time.sleep(pause)
    raise BenchError(f"waited {secs:.0f} s for {what}{reason}")


@contextmanager
def uninterrupted() -> Iterator[None]:
    """Delays the signals that stop this program. A signal mask would do so, too, but child processes inherit it."""
    received: list[int] = []
    previous = {number: signal.signal(number, lambda got, _: received.append(got)) for number in STOP_SIGNALS}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)
        if received:
            signal.raise_signal(received[0])


def run(command: Sequence[str | Path], *, secs: float = DEADLINE_SECS, env: dict[str, str] | None = None) -> str:
    """Runs a program that must succeed, and returns its output."""
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", timeout=secs, env=env, check=False
        )
    except subprocess.TimeoutExpired:
        raise BenchError(f"{command[0]} did not end within {secs:.0f} s") from None
    if done.returncode != 0:
        raise BenchError(f"{command[0]} failed: {(done.stderr or done.stdout).strip()[-500:]}")
    return done.stdout


def cpu_secs(pid: int) -> float:
    """Returns the user and system time of all threads of a process."""
    # This is the clock of clock_getcpuclockid(3), which Python lacks. /proc has only steps of 10 ms.
    return time.clock_gettime((~pid << 3) | 2)


def memory_bytes(pid: int, field: str) -> int:
    """Returns a field of /proc/PID/status, such as `VmRSS`."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(f"{field}:"):
            return int(line.split()[1]) * 1024
    raise BenchError(f"process {pid} has ended")


def socket_count(pid: int) -> int:
    """Returns the number of open sockets of a process."""
    count = 0
    for file in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            count += str(file.readlink()).startswith("socket:")
    return count


def wait_until_idle(pids: Sequence[int]) -> None:
    """Waits until each of the processes has used less than 5 % of a core for 0.2 s."""

    def is_idle() -> bool:
        before = [cpu_secs(pid) for pid in pids]
        time.sleep(0.2)
        return all(cpu_secs(pid) - start < 0.01 for pid, start in zip(pids, before, strict=True))

    wait_for("the agents to become idle", is_idle, pause=0)
