"""A light, steady load on a cluster that records the duration of every request."""

import http.client
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Literal

from registry.testing.process import AgentProcess

#: Pause between two requests.
PAUSE_S = 0.01


@dataclass(frozen=True, slots=True)
class Timed:
    """One request: when it began, on the monotonic clock, and its duration."""

    kind: Literal["write", "read"]
    began_at: float
    took_s: float


class SteadyLoad:
    """Writes a new key through one agent, reads it through the next, and repeats until the block
    ends.

    `failures` has every unexpected response. `lost` returns the written keys that are missing at
    the end.
    """

    def __init__(self, agents: Sequence[AgentProcess], *, prefix: str = "steady/") -> None:
        self._agents = agents
        self._prefix = prefix
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="steady-load")
        self.requests: list[Timed] = []
        self.failures: list[str] = []
        self.written: list[str] = []

    def __enter__(self) -> SteadyLoad:
        self._thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._is_over.set()
        self._thread.join()

    def since(self, moment: float) -> list[float]:
        """Return the durations of the requests that ended after `moment`, ascending."""
        return sorted(each.took_s for each in self.requests if each.began_at + each.took_s > moment)

    def lost(self) -> list[str]:
        """Return the keys whose write was acknowledged but which are missing."""
        written = list(self.written)
        found = {
            entry["Key"]
            for entry in self._agents[0].client.get(f"/v1/kv/{self._prefix}?recurse").json()
        }
        return [key for key in written if key not in found]

    def _run(self) -> None:
        number = 0
        while not self._is_over.wait(PAUSE_S):
            number += 1
            key = f"{self._prefix}{number:06d}"
            writer = self._agents[number % len(self._agents)]
            if self._ask("write", writer, "PUT", f"/v1/kv/{key}", key.encode()) != b"true":
                continue
            self.written.append(key)
            reader = self._agents[(number + 1) % len(self._agents)]
            if (found := self._ask("read", reader, "GET", f"/v1/kv/{key}?raw")) != key.encode():
                self.failures.append(f"{reader.name}: {key} is {found!r} after its write")

    def _ask(
        self,
        kind: Literal["write", "read"],
        agent: AgentProcess,
        method: str,
        path: str,
        body: bytes | None = None,
    ) -> bytes:
        began_at = time.monotonic()
        connection = http.client.HTTPConnection(agent.address, agent.ports["http"], timeout=15)
        try:
            connection.request(method, path, body)
            response = connection.getresponse()
            answer = response.read()
            if response.status != 200:
                self.failures.append(f"{agent.name}: {method} {path}: {response.status} {answer!r}")
        except (OSError, http.client.HTTPException) as error:
            self.failures.append(f"{agent.name}: {method} {path}: {error!r}")
            answer = b""
        finally:
            connection.close()
        self.requests.append(Timed(kind, began_at, time.monotonic() - began_at))
        return answer
