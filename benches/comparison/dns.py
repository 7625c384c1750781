"""Sends DNS queries for the addresses of a service: single ones, and many with dnsperf."""

import re
import socket
import struct
from pathlib import Path

from .system import DEADLINE_SECS, BenchError, run
from .wrk import Load

DNS_PORT = 8600
UDP_BYTES_MAX = 1232


def query(service: str) -> bytes:
    """Returns a query for A records, with EDNS. `service` may also be a prepared query, as in `geo.query`."""
    labels = (service if "." in service else f"{service}.service").split(".")
    name = b"".join(bytes([len(label)]) + label.encode() for label in (*labels, "consul", ""))
    edns = struct.pack("!BHHIH", 0, 41, UDP_BYTES_MAX, 0, 0)
    return struct.pack("!6H", 1, 0, 1, 0, 0, 1) + name + struct.pack("!HH", 1, 1) + edns


def answer_count(response: bytes) -> int:
    """Returns the number of answers, or 0 if the response is an error."""
    return 0 if response[3] & 0xF else int.from_bytes(response[6:8])


def with_length(message: bytes) -> bytes:
    return len(message).to_bytes(2) + message


def ask(address: str, service: str, transport: str) -> bytes:
    kind = socket.SOCK_DGRAM if transport == "udp" else socket.SOCK_STREAM
    with socket.socket(socket.AF_INET, kind) as connection:
        connection.settimeout(DEADLINE_SECS / 4)
        connection.connect((address, DNS_PORT))
        if transport == "udp":
            connection.send(query(service))
            return connection.recv(65535)
        connection.sendall(with_length(query(service)))
        with connection.makefile("rb") as stream:
            return stream.read(int.from_bytes(stream.read(2)))


class Queries:
    """Equal queries for dnsperf, and the size of a response that was checked."""

    def __init__(self, address: str, service: str, answers: range, transport: str, folder: Path) -> None:
        response = ask(address, service, transport)
        if answer_count(response) not in answers:
            raise BenchError(f"the DNS response for {service} has {answer_count(response)} answers, not {answers[0]}")
        self.response_bytes = len(response)
        file = folder / "queries"
        file.write_bytes(with_length(query(service)) * 1000)
        self.command = ["dnsperf", "-s", address, "-p", str(DNS_PORT), "-m", transport, "-B", "-d", str(file), "-c4"]

    def send(self, secs: float, *, outstanding: int, timeout_secs: float) -> Load:
        """Sends queries for `secs` seconds. Lost queries are not counted, and wrong responses are an error."""
        options = [f"-l{secs:f}", f"-q{outstanding}", f"-t{timeout_secs:f}", "-O", "suppress=timeouts,sendfailed"]
        output = run(self.command + options, secs=secs + timeout_secs + DEADLINE_SECS)

        def number(pattern: str) -> float:
            found = re.search(pattern + r"\s+([\d.]+)", output)
            if not found:
                raise BenchError(f"the output of dnsperf lacks {pattern!r}: {output[-500:]}")
            return float(found[1])

        responses = int(number("Queries completed:"))
        # dnsperf rounds the average size down, so a single shorter response changes it.
        if number("NOERROR") != responses or number(r"request \d+, response") != self.response_bytes:
            raise BenchError(f"not all responses are NOERROR with {self.response_bytes} bytes: {output[-500:]}")
        return Load(responses, number(r"Run time \(s\):"), int(number("Queries lost:")))
