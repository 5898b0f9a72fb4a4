"""`Site`: the running agents of one program in one world, as a user reaches them."""

import os
import random
import re
import shutil
import subprocess
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import batched, count
from pathlib import Path
from typing import IO, Any

import msgspec

from benchmarks.agents import MASTER, cpu_seconds
from benchmarks.sides import Side
from benchmarks.wide.connection import Connection

#: The agents are quiet if they use a tenth of a core for this long.
_QUIET_S = 0.015
_SETTLING_S_MAX = 3

#: Many writes of a preparation use this many connections, so that they share the disk's syncs.
_WRITERS = 16

#: The exit statuses of a command that has judged health: good, a warning, critical.
JUDGED = (0, 2, 3)

_ITEMS = msgspec.json.Decoder(list[msgspec.Raw] | dict[str, msgspec.Raw])


class Site:
    def __init__(self, side: Side, size: int, seed: int) -> None:
        self.side = side
        self.size = size
        self.rng = random.Random(seed)
        self.turns = count(1)
        self.directory = side.front.directory
        #: What a world has to remember of its data, such as the IDs of its sessions.
        self.rows: list[Any] = []
        self._connections: list[Connection] = []
        self._followers: list[subprocess.Popen[bytes]] = []
        self._commands_s = 0.0

    def connection(self, number: int = 0) -> Connection:
        """Return a kept connection to the agent. Reads and writes use number 0."""
        while len(self._connections) <= number:
            self._connections.append(self._connect())
        return self._connections[number]

    def _connect(self) -> Connection:
        return Connection(self.side.front, has_token=bool(self.side.tokens))

    def disconnect(self) -> None:
        for connection in self._connections:
            connection.close()

    def close(self) -> None:
        self.disconnect()
        for process in self._followers:
            process.kill()
            process.wait()

    def cpu_seconds(self) -> float:
        """Return the CPU time of the agents, and of all commands and clients so far."""
        pids = *self.side.fleet.pids(), *(process.pid for process in self._followers)
        return self._commands_s + sum(map(cpu_seconds, pids))

    def settle(self) -> float:
        """Wait until the agents have done the work that they put off. Return `cpu_seconds`."""
        deadline = time.monotonic() + _SETTLING_S_MAX
        used_s = self.cpu_seconds()
        while True:
            time.sleep(_QUIET_S)
            earlier_s, used_s = used_s, self.cpu_seconds()
            if used_s - earlier_s < _QUIET_S / 10 or time.monotonic() > deadline:
                return used_s

    def forget_peak(self) -> None:
        for pid in self._agent_pids():
            with suppress(OSError):
                Path(f"/proc/{pid}/clear_refs").write_text("5")

    def peak_mib(self) -> float:
        """Return the highest resident memory of any agent process since `forget_peak`."""
        peaks_kib = [0]
        for pid in self._agent_pids():
            with suppress(OSError):
                status = Path(f"/proc/{pid}/status").read_text()
                peaks_kib += map(int, re.findall(r"VmHWM:\s+(\d+)", status))
        return max(peaks_kib) / 1024

    def _agent_pids(self) -> list[int]:
        return [pid for agent in self.side.fleet.agents for pid in agent.pids()]

    def get_bytes(self, path: str) -> bytes:
        return self.connection().send("GET", path)

    def get(self, path: str, least: int = 1) -> None:
        """Read a path, and check that the response has at least this many items."""
        if (found := len(_ITEMS.decode(self.get_bytes(path)))) < least:
            raise RuntimeError(f"GET {path} has {found} items, not {least}")

    def put(self, path: str, body: object = b"") -> Any:
        return self.connection().put(path, body)

    def put_all(self, writes: Sequence[tuple[str, object]]) -> list[Any]:
        """Send the paths and bodies of a preparation concurrently. The results are in order."""

        def send(part: Iterable[tuple[str, object]]) -> list[Any]:
            with closing(self._connect()) as connection:
                return [connection.put(*write) for write in part]

        parts = batched(writes, len(writes) // _WRITERS + 1, strict=False)
        with ThreadPoolExecutor(_WRITERS) as pool:
            return [result for results in pool.map(send, parts) for result in results]

    def transact(self, operations: Iterable[object]) -> None:
        for batch in batched(operations, 60, strict=False):
            self.put("/v1/txn", batch)

    def text(self, length: int) -> str:
        return self.rng.randbytes(length // 2).hex()

    def sample[T](self, rows: Sequence[T], count: int) -> list[T]:
        """Choose this many rows at random, or all if there are fewer."""
        return self.rng.sample(rows, min(count, len(rows)))

    def command(self, *words: object, statuses: Sequence[int] = (0,)) -> None:
        self.run([*self.side.fleet.program.command, *map(str, words)], statuses)

    def python(self, source: str) -> list[str]:
        """Return the command for a script, with the Python client of the program's environment."""
        program = shutil.which(self.side.fleet.program.command[0]) or ""
        return [str(Path(program).with_name("python")), "-P", "-c", source]

    def run(self, arguments: Sequence[str], statuses: Sequence[int] = (0,)) -> None:
        with (self.directory / "output").open("w+b") as output:
            process = self._spawn(arguments, output)
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode not in statuses:
            raise RuntimeError((self.directory / "output").read_text(errors="replace")[-200:])
        self._commands_s += usage.ru_utime + usage.ru_stime

    def start(self, arguments: Sequence[str]) -> None:
        """Start a follower, which runs until the world ends. Its CPU time counts for each job."""
        with (self.directory / "followers.log").open("ab") as log:
            self._followers.append(self._spawn(arguments, log))

    def follower_wrote(self, name: str, text: str) -> bool:
        """Return whether the file has the text. Raises RuntimeError if a follower has exited."""
        if any(process.poll() is not None for process in self._followers):
            raise RuntimeError((self.directory / "followers.log").read_text()[-200:])
        return text in (self.directory / name).read_text()

    def _spawn(self, arguments: Sequence[str], output: IO[bytes]) -> subprocess.Popen[bytes]:
        environment = {**self.side.fleet.program.environment, "CHECKPOINT_DISABLE": "1"}
        environment["CONSUL_HTTP_ADDR"] = self.side.front.address
        environment["XDG_CACHE_HOME"] = environment["XDG_STATE_HOME"] = str(self.directory)
        if self.side.tokens:
            environment["CONSUL_HTTP_TOKEN"] = MASTER
        return subprocess.Popen(
            arguments,
            env=environment,
            cwd=self.directory,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
