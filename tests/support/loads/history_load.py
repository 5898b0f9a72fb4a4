"""HTTP clients that record a history of reads and writes on a few shared keys, and its checks.

A client never repeats a write: its next try has a new value. Half of the writes are transactions
that also leave a *receipt*, a new key that they set twice with different values. If such a write is
lost, its receipt is missing. If it is applied twice, the receipt's two indexes differ.
"""

import asyncio
import itertools
import json
import random
import time
from base64 import b64encode
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from typing import NamedTuple

from registry.client import ApiError, Client
from registry.testing.process import AgentProcess, wait_until
from support.http_api.wire import Wire, WireResponse
from support.loads.kv_load import RETRY_PAUSE_S
from support.loads.linearizability import NEVER, Operation, explain_violation
from support.timing.waiting import until

WRITES = ("put", "txn")
READS = ("default", "consistent")

#: The longest pause of a client between two requests. So several tests can share a machine.
_PAUSE_S_MAX = 0.4

#: Includes the time for which an agent holds a request without a leader.
_REQUEST_S_MAX = 20


def receipt_operations(key: str) -> list[object]:
    return [_set(key, "first"), _set(key, "second")]


def _set(key: str, value: str) -> object:
    return {"KV": {"Verb": "set", "Key": key, "Value": b64encode(value.encode()).decode()}}


class TimedAttempt(NamedTuple):
    agent: str
    kind: str
    began_s: float
    took_s: float
    error: str


class HistoryClient:
    """One connection to one agent."""

    def __init__(self, load: HistoryLoad, agent: AgentProcess) -> None:
        self._load = load
        self._agent = agent
        self._wire: Wire | None = None
        self._socket_path = agent.client.settings.address.partition("unix://")[2]
        self.successes = 0

    async def succeed(self, kind: str, key: str) -> None:
        """Try until one operation of this kind succeeds."""
        began_s = time.monotonic()
        while not await self.attempt(kind, key):  # noqa: ASYNC110 - a pause between retries
            await asyncio.sleep(RETRY_PAUSE_S)
        self._load.longest_wait_s = max(self._load.longest_wait_s, time.monotonic() - began_s)
        self.successes += 1

    async def attempt(self, kind: str, key: str) -> bool:
        """Record one operation, and return whether it succeeded."""
        began_s = time.monotonic()
        error = ""
        try:
            async with asyncio.timeout(_REQUEST_S_MAX):
                if self._wire is None:
                    self._wire = await self._connect()
                await (self._write if kind in WRITES else self._read)(kind, key)
        except (OSError, asyncio.IncompleteReadError) as problem:
            error = repr(problem)
            self._load.errors[error] += 1
            self.close()
        took_s = time.monotonic() - began_s
        self._load.attempts.append(TimedAttempt(self._agent.name, kind, began_s, took_s, error))
        return not error

    async def _connect(self) -> Wire:
        if self._socket_path:
            return Wire(*await asyncio.open_unix_connection(self._socket_path))
        return Wire(*await asyncio.open_connection(self._agent.address, self._agent.ports["http"]))

    def close(self) -> None:
        if self._wire is not None:
            self._wire.writer.close()
            self._wire = None

    async def _write(self, kind: str, key: str) -> None:
        load = self._load
        value = str(next(self._load.numbers))
        start = time.monotonic_ns()
        end = NEVER
        known = max(load.indexes.values())
        try:
            if kind == "put":
                response = await self._send(f"PUT /v1/kv/{key}", value)
                assert response.body.strip() == b"true", response
            else:
                receipt = f"{load.prefix}receipts/{value}"
                body = json.dumps([_set(key, value), *receipt_operations(receipt)])
                results = json.loads((await self._send("PUT /v1/txn", body)).body)["Results"]
                load.receipts[receipt] = results[0]["KV"]["ModifyIndex"]
                self._note_index(key, load.receipts[receipt], at_least=known + 1)
            end = time.monotonic_ns()
        finally:
            load.histories[key].append(Operation(True, value, start, end))

    async def _read(self, kind: str, key: str) -> None:
        start = time.monotonic_ns()
        known = self._load.indexes[key]
        query = "raw" if kind == "default" else f"raw&{kind}"
        response = await self._send(f"GET /v1/kv/{key}?{query}")
        value = response.body.decode() if response.status == 200 else None
        self._load.histories[key].append(Operation(False, value, start, time.monotonic_ns()))
        if kind != "stale":
            self._note_index(key, int(response.header("X-Consul-Index") or 0), at_least=known)

    def _note_index(self, key: str, index: int, *, at_least: int) -> None:
        assert index >= at_least, f"{self._agent.name}: index {index} of {key} is below {at_least}"
        self._load.indexes[key] = max(self._load.indexes[key], index)

    async def send_once(self, method: str, path: str, body: str) -> tuple[int, bytes]:
        """Send a request for a `Recorder`, on a new connection."""
        with closing(self), suppress(OSError, asyncio.IncompleteReadError):
            async with asyncio.timeout(_REQUEST_S_MAX):
                self._wire = await self._connect()
                response = await self._request(f"{method} {path}", body)
                return response.status, response.body
        return 0, b""

    async def read_until_answered(self, method: str, path: str, body: str) -> tuple[int, bytes]:
        """Like `send_once`, but repeat the request during an election, for at most a minute."""
        async with asyncio.timeout(60):
            while True:
                status, answer = await self.send_once(method, path, body)
                if 0 < status < 500:
                    return status, answer
                await asyncio.sleep(RETRY_PAUSE_S)

    async def _request(self, line: str, body: str) -> WireResponse:
        assert self._wire is not None
        head = f"{line} HTTP/1.1\r\nHost: {self._agent.address}\r\nContent-Length: {len(body)}"
        return await self._wire.request(f"{head}\r\n\r\n{body}".encode())

    async def _send(self, line: str, body: str = "") -> WireResponse:
        response = await self._request(line, body)
        if response.status >= 500:
            raise OSError(f"{response.status} {response.body.decode()}")
        assert response.status in (200, 404), response
        return response


class HistoryLoad:
    """Two clients for each agent. All keys begin with `prefix`."""

    def __init__(
        self,
        agents: Sequence[AgentProcess],
        prefix: str,
        rng: random.Random,
        *,
        reads: tuple[str, ...] = READS,
    ) -> None:
        self.prefix = prefix
        self._kinds = WRITES + reads
        self._rng = rng
        self.keys = [f"{prefix}{number}" for number in range(3)]
        self.histories: dict[str, list[Operation]] = {key: [] for key in self.keys}
        self.indexes = dict.fromkeys(self.keys, 0)  # the highest one that any client saw
        self.receipts: dict[str, int] = {}  # with the index of the acknowledgement
        self.numbers = itertools.count()
        self.attempts: list[TimedAttempt] = []
        self.errors: Counter[str] = Counter()
        self.longest_wait_s = 0.0  # of one operation, with its retries
        self._clients = [HistoryClient(self, agent) for agent in (*agents, *agents)]
        self._at_full_speed = asyncio.Event()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self._run(client)) for client in self._clients]
            yield
            for task in tasks:
                task.cancel()

    async def _run(self, client: HistoryClient) -> None:
        rng = self._rng
        with closing(client):
            while True:
                await client.succeed(rng.choice(self._kinds), rng.choice(self.keys))
                with suppress(TimeoutError):
                    async with asyncio.timeout(rng.uniform(0, _PAUSE_S_MAX)):
                        await self._at_full_speed.wait()

    @asynccontextmanager
    async def full_speed(self) -> AsyncIterator[None]:
        """Wait until each client makes progress. In the block, each has a request under way."""
        self._at_full_speed.set()
        goals = [(each, each.successes + self._rng.randint(5, 15)) for each in self._clients]
        await until(
            lambda: all(each.successes >= goal for each, goal in goals),
            "progress of all clients",
            seconds=60,
        )
        yield
        self._at_full_speed.clear()

    async def progress(self) -> None:
        """Wait until requests succeed through every agent."""
        async with self.full_speed():
            pass

    async def write_all_keys(self, agent: AgentProcess) -> None:
        with closing(HistoryClient(self, agent)) as client:
            async with asyncio.timeout(60):
                for key in self.keys:
                    await client.succeed("txn", key)

    def violations(self, client: Client) -> list[str]:
        """Check the history and the receipts, after the load has ended."""
        stored = {entry["Key"]: entry for entry in client.kv_list(f"{self.prefix}receipts/")}
        found = [
            f"{key} is lost"
            for key, index in self.receipts.items()
            if stored.get(key, {}).get("CreateIndex") != index
        ]
        found += [
            f"{key} was applied twice"
            for key, entry in stored.items()
            if entry["ModifyIndex"] != entry["CreateIndex"]
        ]
        for key, history in self.histories.items():
            now = time.monotonic_ns()
            value = client.kv_get(key)
            last = Operation(False, value.decode() if value else None, now, now)
            if reason := explain_violation([*history, last]):
                found.append(f"{key} is not linearizable: {reason}")
        return found

    def __str__(self) -> str:
        operations = itertools.chain(*self.histories.values())
        counts = Counter((each.is_write, each.end != NEVER) for each in operations)
        return (
            f"{counts[False, True]} reads, {counts[True, True]} acknowledged writes "
            f"({len(self.receipts)} with a receipt), {counts[True, False]} with an unknown outcome"
        )


def wait_for_equal_state(servers: Sequence[AgentProcess]) -> None:
    """Wait until the servers have the same data with the same indexes."""
    for path in ("kv/?recurse&", "catalog/nodes?", "health/state/any?", "session/list?"):

        def is_equal(path: str = path) -> bool:
            try:
                return len({each.client.get(f"/v1/{path}stale").body for each in servers}) == 1
            except ApiError as error:
                if error.status != 404:  # a follower may have no key yet
                    raise
                return False

        wait_until(is_equal, f"the same answer to {path} from all servers")
