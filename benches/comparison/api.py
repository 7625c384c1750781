"""A client for the HTTP API of one agent."""

import http.client
import json
from contextlib import closing
from dataclasses import dataclass
from typing import Any

from .system import DEADLINE_SECS, BenchError

HTTP_PORT = 8500


@dataclass(frozen=True)
class Response:
    body: bytes
    index: str | None


@dataclass(frozen=True)
class Api:
    address: str
    token: str | None
    timeout_secs: float = DEADLINE_SECS

    def send(self, method: str, path: str, body: bytes | None = None) -> Response:
        """Sends a request on a new connection. Every status except 200 is an error."""
        headers = {"X-Consul-Token": self.token} if self.token else {}
        with closing(http.client.HTTPConnection(self.address, HTTP_PORT, timeout=self.timeout_secs)) as connection:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            content = response.read()
        if response.status != http.HTTPStatus.OK:
            raise BenchError(f"{method} {path} at {self.address}: {response.status} {content[:200]!r}")
        return Response(content, response.getheader("X-Consul-Index"))

    def get(self, path: str) -> Any:
        return json.loads(self.send("GET", path).body)

    def put(self, path: str, value: object) -> Any:
        return json.loads(self.send("PUT", path, json.dumps(value).encode()).body or b"null")
