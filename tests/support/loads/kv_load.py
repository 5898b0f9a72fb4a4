"""Writers that put load on a cluster over HTTP, and detect lost writes and stale reads.

Each writer counts up in its own key. It switches to another agent if one refuses, breaks the
connection or answers with a server error. An acknowledged write must never be lost, and a default
read must never return an older value.
"""

import asyncio
import base64
import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import NamedTuple

from support.http_api.wire import Wire, WireResponse

#: Pause after every agent has failed once, in seconds.
RETRY_PAUSE_S = 0.05

#: A writer reads its key after this many writes.
WRITES_PER_READ = 5


class AllAgentsFailed(AssertionError):
    """A request failed on every agent until the time limit."""


class Answer(NamedTuple):
    """A response. `began_at` is when the successful try began, on the loop's clock."""

    response: WireResponse
    began_at: float
    tries: int


class RetryingClient:
    """A client with one connection, first to `home`, that switches agents on errors."""

    def __init__(self, addresses: Sequence[str], *, home: int = 0, limit_s: float = 20.0) -> None:
        """`limit_s` is the time limit of a request, including retries."""
        self._addresses = addresses
        self._home = self._at = home % len(addresses)
        self._limit_s = limit_s
        self._wire: Wire | None = None
        self._returns_to_first = False

    async def request(self, method: str, path: str, body: bytes = b"") -> Answer:
        """Return the first response that is not a server error (status 500 and above).

        Raises `AllAgentsFailed` if there is none within the time limit.
        """
        failures: list[str] = []
        loop = asyncio.get_running_loop()
        if self._returns_to_first and self._at != self._home:
            self._at = self._home
            self.close()
        self._returns_to_first = False
        try:
            async with asyncio.timeout(self._limit_s):
                while True:
                    began_at = loop.time()
                    try:
                        response = await self._once(method, path, body)
                    except (OSError, asyncio.IncompleteReadError) as error:
                        failures.append(f"{self._address}: {type(error).__name__}")
                    else:
                        if response.status < 500:
                            return Answer(response, began_at, 1 + len(failures))
                        text = response.body.decode(errors="replace").strip()
                        failures.append(f"{self._address}: {response.status} {text}")
                    self._switch_agent()
                    if not len(failures) % len(self._addresses):
                        await asyncio.sleep(RETRY_PAUSE_S)
        except TimeoutError:
            self.close()
            details = "; ".join(failures) or f"no answer from {self._address}"
            raise AllAgentsFailed(
                f"{method} {path} failed for {self._limit_s:g} s: {details}"
            ) from None

    def return_to_first_agent(self) -> None:
        """Switch back to the first agent with the next request."""
        self._returns_to_first = True

    def close(self) -> None:
        if self._wire is not None:
            self._wire.writer.close()
            self._wire = None

    @property
    def _address(self) -> str:
        return self._addresses[self._at]

    def _switch_agent(self) -> None:
        self.close()
        self._at = (self._at + 1) % len(self._addresses)

    async def _once(self, method: str, path: str, body: bytes) -> WireResponse:
        host, _, port = self._address.rpartition(":")
        if self._wire is None:
            self._wire = Wire(*await asyncio.open_connection(host, int(port)))
        head = f"{method} {path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {len(body)}\r\n\r\n"
        wire = self._wire
        response = await wire.request(head.encode() + body)
        if (response.header("Connection") or "").lower() == "close":
            self.close()
        return response


@dataclass(frozen=True, slots=True)
class Acknowledged:
    """An acknowledged write: when its successful try began, and when the response arrived."""

    began_at: float
    at: float
    tries: int


class Writer:
    """Writes increasing numbers to `key`, as fast as the agents respond."""

    def __init__(self, key: str, client: RetryingClient) -> None:
        self.key = key
        self.client = client
        self.acknowledged = 0
        self.writes: list[Acknowledged] = []
        self.reads = 0

    async def run(self) -> None:
        """Write until cancelled. Raises AssertionError on a lost write or a stale read."""
        loop = asyncio.get_running_loop()
        path = f"/v1/kv/{self.key}"
        for number in range(1, 1 << 62):
            answer = await self.client.request("PUT", path, b"%d" % number)
            response = answer.response
            assert (response.status, response.body.strip()) == (200, b"true"), response
            self.acknowledged = number
            self.writes.append(Acknowledged(answer.began_at, loop.time(), answer.tries))
            if number % WRITES_PER_READ == 0:
                await self._read(path)

    async def _read(self, path: str) -> None:
        answer = await self.client.request("GET", f"{path}?raw")
        status = answer.response.status
        body = answer.response.body
        assert status == 200, f"{self.key} is gone, though {self.acknowledged} was acknowledged"
        assert int(body) >= self.acknowledged, f"a stale default read: {int(body)} of {self.key}"
        self.reads += 1


class KvLoad:
    """Writers for the keys `prefix`0, `prefix`1, …, distributed over the agents."""

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        writers: int,
        prefix: str = "load/",
        limit_s: float = 20.0,
    ) -> None:
        self._addresses = addresses
        self._prefix = prefix
        self._limit_s = limit_s
        self.writers = [
            Writer(f"{prefix}{number}", RetryingClient(addresses, home=number, limit_s=limit_s))
            for number in range(writers)
        ]

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the writers until the block ends. An error in a writer ends the block."""
        try:
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(each.run(), name=each.key) for each in self.writers]
                try:
                    yield
                finally:
                    for task in tasks:
                        task.cancel()
        finally:
            for writer in self.writers:
                writer.client.close()

    def spread(self) -> None:
        """Send every writer back to its first agent."""
        for writer in self.writers:
            writer.client.return_to_first_agent()

    @property
    def total(self) -> int:
        return sum(len(writer.writes) for writer in self.writers)

    def first_after(self, moment: float) -> list[float | None]:
        """Return, per writer, when its first write that began after `moment` was acknowledged."""
        return [
            next((write.at for write in writer.writes if write.began_at > moment), None)
            for writer in self.writers
        ]

    def tries_max(self) -> int:
        """Return the highest number of tries that a write needed."""
        return max(write.tries for writer in self.writers for write in writer.writes)

    async def lost(self) -> dict[str, tuple[int, int]]:
        """Return keys with a too old value: {key: (acknowledged, found)}."""
        client = RetryingClient(self._addresses, limit_s=self._limit_s)
        answer = await client.request("GET", f"/v1/kv/{self._prefix}?recurse")
        client.close()
        found = {
            entry["Key"]: int(base64.b64decode(entry["Value"]))
            for entry in json.loads(answer.response.body or b"[]")
        }
        return {
            writer.key: (writer.acknowledged, found.get(writer.key, -1))
            for writer in self.writers
            if found.get(writer.key, -1) < writer.acknowledged
        }
