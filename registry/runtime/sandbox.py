"""Runs parsers and validators on untrusted input in child processes, with CPU and memory limits.

A small input can take huge time or memory to parse, and that is hard to predict. So the kernel
kills a job that exceeds its limits. They measure CPU time, so a busy machine gives the same
answers. The functions themselves are trusted: the sandbox does not restrict system calls.

Jobs are shared fairly among *tenants*; a tenant is a token, or the address of an anonymous caller.
Each tenant runs one job at a time. A tenant whose job was costly is *marked* for a while, and
marked tenants leave one child to the others, if there are several.

`memory.py` sets the number of children. Each has its own memory limit, so a job never fails because
of another job.
"""

import asyncio
import atexit
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Final, TypeVarTuple, cast
from weakref import WeakSet, WeakValueDictionary

from msgspec import Raw, msgpack

from registry.errors import InvalidInput, LocalProtocolError, OverLimit, Unavailable
from registry.runtime import memory, sandbox_child, start_state
from registry.runtime.fairness.budget import Budget
from registry.runtime.fairness.call_budget import CALL_BYTES
from registry.runtime.process_names import named
from registry.runtime.sandbox_child import Job, Reply, decoders, over_limit, receive, send
from registry.runtime.tasks import shielded

Arguments = TypeVarTuple("Arguments")

CPU_S_MAX: Final = 5.0

#: The limit on the size of all waiting jobs, capped at an eighth of the memory. Beyond it, a job of
#: the tenant with the most waiting bytes is refused.
QUEUED_BYTES_MAX: Final = 128 << 20

#: A caller ("tenant") is marked as costly for `MARKED_S` if one of its jobs takes this much CPU
#: time, or forces the child process to be replaced.
COSTLY_CPU_S: Final = 1.0
MARKED_S: Final = 60.0

#: A child ends after this time without a job.
IDLE_S: Final = 60.0

#: The only environment variables that a child inherits. Others may contain secrets.
_INHERITED: Final = ("HOME", "LD_LIBRARY_PATH", "PYTHONHOME", "PYTHONDONTWRITEBYTECODE")

_ERRORS: Final = {"invalid": InvalidInput, "over-limit": OverLimit, "bug": LocalProtocolError}


async def in_sandbox[*Arguments, T](
    tenant: str, function: Callable[[*Arguments], T], *arguments: *Arguments
) -> T:
    """Return `function(*arguments)`, computed in a child process.

    The function must be defined at module level, and fully annotated with types that msgspec
    decodes. Large results should be bytes. `tenant` identifies the caller, for fair sharing.

    Raises `InvalidInput` if the function does, `OverLimit` if it exceeds a limit, and `Overloaded`
    if the queue is full. A cancelled job that has started keeps its tenant's turn until it ends.
    """
    job = _encode_job(function, arguments)
    loop = asyncio.get_running_loop()
    if (queue := _queues.get(id(loop))) is None:
        queue = _queues[id(loop)] = _Jobs(loop)
    reply = await queue.run(tenant, job)
    if reply.kind != "result":
        raise _ERRORS[reply.kind](reply.error)
    return cast("T", decoders(function)["return"].decode(reply.result))


def _encode_job(function: Callable[..., object], arguments: tuple[object, ...]) -> bytes:
    try:
        encoded = [Raw(msgpack.encode(each)) for each in arguments]
    except UnicodeEncodeError:
        raise InvalidInput("the input contains text that is not valid UTF-8") from None
    return msgpack.encode(Job(function.__module__, function.__name__, encoded, CPU_S_MAX))


def _is_costly(reply: Reply) -> bool:
    return reply.is_last or reply.cpu_s >= COSTLY_CPU_S


class _Jobs:
    """The sandbox jobs of one event loop. It lives while it has jobs or knows a costly tenant."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        queued_bytes_max = min(QUEUED_BYTES_MAX, memory.limit_bytes() // 8)
        self._waiting = Budget(queued_bytes_max, "inputs that wait to be processed")
        self._tenant_slots: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._marked_slots = asyncio.Semaphore(max(1, memory.children_max() - 1))
        self._slots = asyncio.Semaphore(memory.children_max())
        self._marked: dict[str, asyncio.TimerHandle] = {}

    async def run(self, tenant: str, job: bytes) -> Reply:
        with ExitStack() as slot:
            wait = partial(self._wait_for_slot, tenant, slot)
            await self._waiting.run((tenant,), len(job) + CALL_BYTES, wait)
            running = asyncio.wrap_future(_submit(job, tenant in self._marked))
            running.add_done_callback(partial(self._release_slot, tenant, slot.pop_all()))
        return await shielded(running)

    async def _wait_for_slot(self, tenant: str, slot: ExitStack) -> None:
        async def take(slots: asyncio.Semaphore) -> None:
            await slots.acquire()
            slot.callback(slots.release)

        await take(self._tenant_slots.setdefault(tenant, asyncio.Semaphore()))
        if tenant in self._marked:
            await take(self._marked_slots)
        await take(self._slots)

    def _release_slot(self, tenant: str, slot: ExitStack, ended: asyncio.Future[Reply]) -> None:
        slot.close()
        if not ended.exception() and _is_costly(ended.result()):
            if tenant in self._marked:
                self._marked[tenant].cancel()
            self._marked[tenant] = self._loop.call_later(MARKED_S, self._unmark, tenant)

    def _unmark(self, tenant: str) -> None:
        del self._marked[tenant]


_queues: WeakValueDictionary[int, _Jobs] = WeakValueDictionary()

# Each child process has a thread that starts it, sends it the jobs from an inbox, and reaps it. So
# no event loop blocks on a process, and all event loops share the children.

_Inbox = SimpleQueue[tuple[bytes, bool, Future[Reply]]]

#: The inboxes of idle threads, keyed by whether they serve costly tenants. Popping an inbox
#: reserves its thread.
_idle: dict[bool, list[_Inbox]] = {False: [], True: []}

#: The inboxes of all live threads. Idle ones count too, since their children still use memory.
_inboxes: WeakSet[_Inbox] = WeakSet()


def _submit(job: bytes, is_marked: bool) -> Future[Reply]:
    future: Future[Reply] = Future()
    _reserve_thread(is_marked).put((job, is_marked, future))
    return future


def _reserve_thread(is_marked: bool) -> _Inbox:
    with suppress(IndexError):
        return _idle[is_marked].pop()
    if len(_inboxes) >= memory.children_max():
        with suppress(IndexError):
            return _idle[not is_marked].pop(0)
    inbox = _Inbox()
    _inboxes.add(inbox)
    threading.Thread(target=_serve, args=(inbox,), name="sandbox", daemon=True).start()
    return inbox


def _serve(inbox: _Inbox) -> None:
    child = _Child()
    idle: list[_Inbox] = []
    while True:
        try:
            job, is_marked, future = inbox.get(timeout=IDLE_S)
        except Empty:
            with suppress(ValueError):  # no longer in `idle`: a job is about to arrive
                idle.remove(inbox)
                return child.stop()
            continue
        try:
            reply = child.run(job)
        except Exception as error:
            child.stop()
            return future.set_exception(Unavailable(f"cannot run a child process: {error}"))
        if reply.is_last:
            child.stop()
            return future.set_result(reply)
        idle = _idle[is_marked or _is_costly(reply)]
        idle.append(inbox)
        future.set_result(reply)
        del job, reply, future  # free them now, as they may be large


class _Child:
    """A sandbox process, started for its first job. It is killed when its parent thread ends."""

    _process: subprocess.Popen[bytes] | None = None

    def run(self, job: bytes) -> Reply:
        if self._process is None or self._process.poll() is not None:
            self.stop()
            self._process = _start_process()
            _processes.add(self._process)
        assert self._process.stdin
        assert self._process.stdout
        memory_bytes = memory.job_bytes_max()
        try:
            send(self._process.stdin, memory_bytes.to_bytes(8))
            send(self._process.stdin, job)
            return msgpack.decode(receive(self._process.stdout), type=Reply)
        except EOFError, BrokenPipeError:
            if (status := self._process.wait()) > 0:
                raise ChildProcessError(f"{sys.executable} ended with status {status}") from None
        if status == -signal.SIGPROF:
            return over_limit("CPU time")
        return over_limit(f"memory or nesting (this agent gives it {memory_bytes >> 20} MiB)")

    def stop(self) -> None:
        if self._process is not None:
            with suppress(BrokenPipeError), self._process:
                self._process.kill()


_processes: WeakSet[subprocess.Popen[bytes]] = WeakSet()


@atexit.register
def _collect_all() -> None:
    """End the children before this process, or they stay as zombies until init collects them."""
    for process in list(_processes):
        process.kill()
        process.wait()


def _start_process() -> subprocess.Popen[bytes]:
    environment = {
        name: start_state.environment()[name]
        for name in _INHERITED
        if name in start_state.environment()
    }
    code = named("sandbox", f"from {sandbox_child.__name__} import main; main()")
    return subprocess.Popen(
        [sys.executable, "-P", "-X", "utf8", "-c", code],
        env=environment | {"PYTHONPATH": os.pathsep.join(start_state.import_path())},
        cwd=start_state.directory(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        process_group=0,  # so that Ctrl-C reaches only the agent
    )
