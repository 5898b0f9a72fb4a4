"""Measure the longest turn of an event loop, for tests of its time budget.

`longest_turn` measures the loop of the test. `LoopProbe` measures the loop of an agent in another
process: it sends a trivial request every few milliseconds, so the slowest response takes about as
long as the longest turn. The probe is a separate process, because the load of the test would delay
a thread. Time that the agent's threads spent waiting for a processor is subtracted, since the
machine causes it.
"""

import argparse
import asyncio
import socket
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from types import TracebackType

import msgspec

import support
from registry.state.base import Command, Transaction
from registry.storage.rocks import RocksStore
from registry.testing.process import AgentProcess

#: Pause between two requests, or between two readings of the clock.
INTERVAL_S = 0.002

_SLOW_S = 0.02

_COMMANDS_PER_WRITE = 10_000

_REQUEST = b"GET /v1/status/leader HTTP/1.1\r\nHost: probe\r\n\r\n"


@dataclass(slots=True)
class Turn:
    """The longest turn so far, in seconds."""

    longest_s: float = 0.0


@asynccontextmanager
async def longest_turn() -> AsyncIterator[Turn]:
    """Measure this loop until the block ends."""
    turn = Turn()

    async def tick() -> None:
        before = time.perf_counter()
        while True:
            await asyncio.sleep(INTERVAL_S)
            now = time.perf_counter()
            turn.longest_s = max(turn.longest_s, now - before - INTERVAL_S)
            before = now

    async with asyncio.TaskGroup() as group:
        ticker = group.create_task(tick())
        await asyncio.sleep(0)
        try:
            yield turn
            await asyncio.sleep(2 * INTERVAL_S)  # include a turn that ends with the block
        finally:
            ticker.cancel()


class Latencies(msgspec.Struct, frozen=True):
    """Response times measured by a probe, in seconds. `slow` has each one above 20 ms."""

    count: int
    longest_s: float
    slow: list[float]


class LoopProbe:
    """Measures the response times of one agent while the block runs. The result is in `seen`."""

    def __init__(self, agent: AgentProcess) -> None:
        assert agent.process is not None, "the agent runs"
        words = (agent.http_address, str(agent.process.pid))
        self._command = [sys.executable, "-m", "support.timing.turns", *words]
        self.seen = Latencies(0, 0.0, [])

    def __enter__(self) -> LoopProbe:
        self._process = subprocess.Popen(
            self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=support.DIRECTORY
        )
        assert self._process.stdout is not None
        assert self._process.stdout.readline() == b"ready\n"
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        printed, _ = self._process.communicate(timeout=30)
        self.seen = msgspec.json.decode(printed, type=Latencies)


def fill_store(data_dir: Path, commands: Iterable[Command]) -> None:
    """Create a store that contains the result of these commands, for an agent not yet started.

    This is much faster than requests. All servers of a cluster must get the same commands.
    """
    data_dir.mkdir(parents=True, exist_ok=True)
    store = RocksStore.open(data_dir / "store")
    try:
        while group := list(islice(commands := iter(commands), _COMMANDS_PER_WRITE)):
            tx = Transaction(store, index=1)
            for command in group:
                command.apply(tx)
            store.write(tx.batch())
        store.sync()
    finally:
        store.close()


def _probe(host: str, port: int, pid: int) -> Latencies:
    """Send requests until the standard input ends."""
    ended = threading.Event()

    def wait_for_end() -> None:
        sys.stdin.read()
        ended.set()

    threading.Thread(target=wait_for_end, daemon=True).start()
    tasks = Path(f"/proc/{pid}/task")
    count = 0
    longest_s = 0.0
    slow = []
    with socket.create_connection((host, port), timeout=60) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while not ended.wait(INTERVAL_S):
            waited_s = _waited_for_processor_s(tasks)
            before = time.perf_counter()
            connection.sendall(_REQUEST)
            assert connection.recv(4096), "the agent closed the connection"
            took_s = time.perf_counter() - before
            if took_s > longest_s:
                took_s = max(0.0, took_s - (_waited_for_processor_s(tasks) - waited_s))
            count += 1
            longest_s = max(longest_s, took_s)
            if took_s > _SLOW_S:
                slow.append(round(took_s, 4))
            if count == 1:
                longest_s = 0.0
                slow = []
                print("ready", flush=True)
    return Latencies(count, longest_s, slow)


def _waited_for_processor_s(tasks: Path) -> float:
    """Return how long the threads of a process waited for a processor; 0 if unknown."""
    waited_ns = 0
    for task in tasks.iterdir() if tasks.exists() else ():
        with suppress(OSError):  # the thread has just ended
            waited_ns += int((task / "schedstat").read_text().split()[1])
    return waited_ns / 1e9


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address", help="host:port of the agent's HTTP API")
    parser.add_argument("pid", type=int, help="the agent's process")
    given = parser.parse_args()
    host, _, port = given.address.rpartition(":")
    print(msgspec.json.encode(_probe(host, int(port), given.pid)).decode())


if __name__ == "__main__":
    main()
