"""A connection as Go's HTTP client uses it: it stays open, and it accepts gzip."""

import gzip
import http.client
import json
import select
from typing import Any

from benchmarks.agents import MASTER, Agent, Refused

_TIMEOUT_S = 90


class Connection:
    def __init__(self, agent: Agent, *, has_token: bool) -> None:
        #: `X-Consul-Index` of the last response.
        self.index = 0
        self._http = http.client.HTTPConnection(agent.address, timeout=_TIMEOUT_S)
        self._headers = {"Accept-Encoding": "gzip"}
        if has_token:
            self._headers["X-Consul-Token"] = MASTER
        self._asked = ""

    def ask(self, method: str, path: str, body: bytes | None = None) -> None:
        """Send a request, and do not wait for its response."""
        if self._http.sock and select.select([self._http.sock], [], [], 0)[0]:
            self.close()  # the agent has closed the idle connection
        self._asked = f"{method} {path}"
        self._http.request(method, path, body, self._headers)

    def receive(self) -> bytes:
        """Return the response's body. Raises Refused, OSError or HTTPException."""
        response = self._http.getresponse()
        body = response.read()
        if response.headers["Content-Encoding"] == "gzip":
            body = gzip.decompress(body)
        if response.status != 200:
            raise Refused(f"{self._asked}: {response.status} {body[:150]!r}")
        self.index = int(response.headers.get("X-Consul-Index", 0))
        return body

    def send(self, method: str, path: str, body: bytes | None = None) -> bytes:
        self.ask(method, path, body)
        return self.receive()

    def put(self, path: str, body: object = b"") -> Any:
        """Send bytes as they are, and other values as JSON."""
        encoded = body if isinstance(body, bytes) else json.dumps(body).encode()
        return json.loads(self.send("PUT", path, encoded) or "null")

    def close(self) -> None:
        self._http.close()
