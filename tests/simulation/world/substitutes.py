"""The one place that replaces functions: clocks, randomness, sockets, threads and files.

Everything else reaches an agent as an argument, as a plugin or through its event loop.
"""

import asyncio
import builtins
import io
import os
import random
import shutil
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from msgspec import msgpack

from registry.runtime.sandbox_child import Job, Reply, execute
from registry.state.level import FEATURE_LEVEL
from simulation.world.files import FIRST_DESCRIPTOR, ROOT
from simulation.world.host import Host
from simulation.world.process import current_process, running
from simulation.world.scheduler import Scheduler
from simulation.world.sockets import Socket
from simulation.world.streams import Stream

#: The feature level of simulated agents. With that of a next version, there is an upgrade.
PRETENDED_LEVEL = FEATURE_LEVEL + 1

_CLOCKS: dict[str, Callable[[Host], float]] = {
    "monotonic": Host.monotonic,
    "perf_counter": Host.monotonic,
    "clock_gettime": Host.monotonic,
    "time": Host.wall,
    "thread_time": lambda host: host.cpu_s,
}

FILE_CALLS: dict[object, list[str]] = {
    os: [
        *("open", "close", "pread", "pwrite", "fsync", "fstat"),
        *("stat", "mkdir", "rename", "replace", "unlink"),
    ],
    shutil: ["rmtree", "disk_usage"],
    Path: ["iterdir", "glob"],
}

#: Agents iterate over sets of these. A hash from the address would change the order in a replay.
_NUMBERED = (asyncio.BaseProtocol, asyncio.Event, asyncio.Timeout)


def install_clocks() -> None:
    """Give each simulated process the clocks of its host; other callers keep the real ones.

    This is permanent and comes first, because modules keep clocks as default arguments.
    """
    assert "registry.hooks" not in sys.modules, "no agent code is imported yet"
    for name, read in _CLOCKS.items():
        _install_clock(name, read)
        _install_clock(f"{name}_ns", _in_ns(read))


def _in_ns(read: Callable[[Host], float]) -> Callable[[Host], float]:
    return lambda host: int(read(host) * 1e9)


def _install_clock(name: str, read: Callable[[Host], float]) -> None:
    real = getattr(time, name)

    def clock(*arguments: int) -> Any:
        return real(*arguments) if running.process is None else read(running.process.host)

    setattr(time, name, clock)


class _SyncThread:
    def submit(self, job: Callable[[], object] | None) -> None:
        if job is not None:
            current_process().in_thread(self, job)


def _sandbox_job(job: bytes, is_marked: bool) -> Future[Reply]:
    return current_process().submit("sandbox", execute, msgpack.decode(job, type=Job))


def _look_up(name: str) -> list[str]:
    return [current_process().host.network.resolve(name)]


def _file_call(real: Any, method: str) -> Any:
    def call(path: Any, *arguments: Any, **options: Any) -> Any:
        is_ours = path >= FIRST_DESCRIPTOR if isinstance(path, int) else str(path).startswith(ROOT)
        function = getattr(current_process().host.files, method) if is_ours else real
        return function(path, *arguments, **options)

    return call


def _replacements(scheduler: Scheduler) -> Iterator[tuple[Any, str, Any]]:
    rng = scheduler.rng("entropy")
    seed = random.Random.seed
    numbers: dict[int, tuple[int, object]] = {}  # holds each object, so that its id is not reused

    def seed_from_run(self: random.Random, given: Any = None) -> None:
        seed(self, rng.getrandbits(64) if given is None else given)

    yield os, "urandom", rng.randbytes
    yield random, "_urandom", rng.randbytes
    yield random.Random, "seed", seed_from_run
    for kind in _NUMBERED:
        yield kind, "__hash__", lambda self: numbers.setdefault(id(self), (len(numbers), self))[0]
    yield socket, "socket", lambda family, kind: Socket(current_process(), kind)
    yield socket, "gethostname", lambda: current_process().host.name
    yield time, "sleep", lambda seconds: None
    yield ThreadPoolExecutor, "submit", lambda *arguments: current_process().submit(*arguments)
    yield threading.Thread, "start", _refuse_thread
    for module in (builtins, io):
        yield module, "open", _file_call(module.open, "open_file")
    for owner, names in FILE_CALLS.items():
        for name in names:
            if hasattr(owner, name):
                yield owner, name, _file_call(getattr(owner, name), name)


def _refuse_thread(thread: threading.Thread) -> None:
    current_process().scheduler.fail("real thread", f"{thread.name} needs a substitute")
    raise RuntimeError("the simulator has no real threads")


@contextmanager
def substituted(scheduler: Scheduler) -> Iterator[None]:
    """Replace everything but the clocks, for one run."""
    random.seed(scheduler.seed)
    with ExitStack() as stack:
        stack.enter_context(patch("registry.raft.shell.group_commit.SyncThread", _SyncThread))
        stack.enter_context(patch("registry.runtime.sandbox._submit", _sandbox_job))
        stack.enter_context(patch("registry.agent.outbound.dialer._look_up", _look_up))
        stack.enter_context(patch("registry.runtime.memory.limit_bytes", lambda: 4 << 30))
        stack.enter_context(
            patch("registry.runtime.listener._has_input_ended", Stream.has_input_ended)
        )
        stack.enter_context(
            patch("registry.runtime.tasks._imported", {})
        )  # a first import takes a job
        stack.enter_context(patch("registry.state.level.FEATURE_LEVEL", PRETENDED_LEVEL))
        for module in (
            "agent.gossip.pool_settings",
            "agent.roles.settings",
            "server.peers.network",
        ):
            stack.enter_context(patch(f"registry.{module}.announced_level", _installed_level))
        for owner, name, replacement in _replacements(scheduler):
            stack.enter_context(patch.object(owner, name, replacement))
        yield


def _installed_level() -> int:
    return getattr(current_process().host, "installed_level", PRETENDED_LEVEL)
