"""Runs check scripts and watch handlers, as children of `registry.programs.script_spawner`."""

import asyncio
import itertools
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import cast, override

from registry.agent.outbound.overload import own_time, raise_if_exhausted, restart_timeout
from registry.agent.outbound.processes import DRAIN_SECONDS, REAP_SECONDS, CannotStart, Sink
from registry.errors import Overloaded
from registry.programs import script_spawner
from registry.programs.program import inherited_environment
from registry.programs.script_spawner import Job
from registry.programs.start_errors import (
    NOT_STARTED_STATUSES,
    PROCESS_LIMIT,
    indirect_start_error,
    start_error,
)
from registry.runtime import open_files, start_state
from registry.runtime.process_names import RUN_FILE, named
from registry.runtime.tasks import is_set_within

_SPAWNER_ENDED = "the process that runs scripts has ended"


class Scripts:
    """Runs an agent's scripts in a helper process, which is started or restarted on demand."""

    def __init__(self) -> None:
        self._spawner: _SpawnerConnection | None = None
        self._starting = asyncio.Lock()
        #: The ids of Docker's execs that may still run, by check id, container and arguments.
        #: They are kept here, because registering a check again replaces its runner.
        self.docker_execs: dict[tuple[str, ...], tuple[str, ...]] = {}

    async def run(self, args: Sequence[str], output: Sink, check_id: str = "") -> int:
        """Run a check's program and return its exit status; negative: the signal that ended it.

        Its process group is killed if this call is cancelled, or the agent ends, while it runs.
        Raises `CannotStart`, or `Overloaded` if the failure is not the program's fault.
        """
        return await self._run(Job(tuple(args), {}), _Run(args, check_id, output))

    async def run_handler(
        self,
        args: Sequence[str],
        output: Sink,
        errors: Sink,
        *,
        stdin: bytes,
        variables: Mapping[str, str],
    ) -> int:
        """Like `run`, but the program is never killed. `variables` are added to its environment.

        `output` gets both of its streams, and `errors` only standard error.
        """
        added = {os.fsencode(name): os.fsencode(value) for name, value in variables.items()}
        job = Job(tuple(args), added, is_handler=True, stdin=stdin)
        return await self._run(job, _Run(args, "", output, errors))

    async def wait_for_killed_run(self, args: Sequence[str], check_id: str) -> None:
        """If this check's last run was killed, wait until its output has closed.

        The wait can time out. If it does not, the check's timeout begins again.
        """
        if self._spawner and (killed := self._spawner.killed.get((check_id, *args))):
            await killed.closed.wait()
            restart_timeout()

    def close(self) -> None:
        if self._spawner is not None:
            self._spawner.close()

    async def _run(self, job: Job, run: _Run) -> int:
        async with self._starting:
            if self._spawner is None or self._spawner.has_ended:
                self._spawner = await _connect_to_new_spawner()
        try:
            status = await self._spawner.run(job, run)
        except BlockingIOError as error:  # EAGAIN of `fork`
            raise Overloaded(PROCESS_LIMIT) from error
        except OSError as error:
            raise_if_exhausted(error)
            raise CannotStart(await asyncio.to_thread(start_error, job.words, error)) from error
        if status in NOT_STARTED_STATUSES:
            cause = await asyncio.to_thread(indirect_start_error, job.words)
            run.write_errors(cause.encode(errors="replace"))
        return status


class _Run:
    """The state of one script, as the spawner process reports it."""

    def __init__(
        self, args: Sequence[str], check_id: str, output: Sink, errors: Sink | None = None
    ) -> None:
        self.key = (check_id, *args)
        self.output = output
        self._errors = errors
        self.started = asyncio.Event()
        self.ended = asyncio.Event()
        self.closed = asyncio.Event()
        self.outcome: int | Exception = 0

    def write_errors(self, data: bytes) -> None:
        self.output.write(data)
        if self._errors is not None:
            self._errors.write(data)

    def end(self, outcome: int | Exception) -> None:
        if not self.ended.is_set():
            self.outcome = outcome
            self.started.set()
            self.ended.set()


class _SpawnerConnection(asyncio.Protocol):
    """The connection to one spawner process."""

    _transport: asyncio.Transport

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self._received = bytearray()
        self._numbers = itertools.count()
        self._runs: dict[int, _Run] = {}
        #: The killed runs whose output is still open, by `_Run.key`.
        self.killed: dict[tuple[str, ...], _Run] = {}

    @property
    def has_ended(self) -> bool:
        return self._transport.is_closing()

    async def run(self, job: Job, run: _Run) -> int:
        if self.has_ended:
            raise Overloaded(_SPAWNER_ENDED)
        number = next(self._numbers)
        self._transport.write(script_spawner.encode("start", number, tuple(job)))
        self._runs[number] = run
        try:
            # waiting for other scripts to start does not count towards the timeout
            with own_time():
                await run.started.wait()
            await run.ended.wait()
            if not run.closed.is_set():  # a child such as `tee` may still pass output on
                with own_time():
                    await is_set_within(run.closed, DRAIN_SECONDS)
        finally:
            if not run.closed.is_set() and not self.has_ended:
                if job.is_handler or run.ended.is_set():
                    self._transport.write(script_spawner.encode("discard", number))
                else:
                    await self._kill(number, run)
        if isinstance(run.outcome, Exception):
            raise run.outcome
        return run.outcome

    async def _kill(self, number: int, run: _Run) -> None:
        self.killed[run.key] = run
        self._transport.write(script_spawner.encode("kill", number))
        if not await is_set_within(run.ended, REAP_SECONDS):
            self._process.kill()  # the spawner hangs; its end kills the scripts of all checks
            self.close()
        elif run.outcome != -signal.SIGKILL:  # the script had just finished
            self.killed.pop(run.key, None)

    def _forget(self, number: int) -> None:
        run = self._runs.pop(number)
        run.closed.set()
        if self.killed.get(run.key) is run:
            del self.killed[run.key]

    def close(self) -> None:
        self._transport.abort()

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    @override
    def data_received(self, data: bytes) -> None:
        self._received += data
        for kind, number, value in script_spawner.take_messages(self._received):
            run = self._runs[number]
            if kind == "started":
                run.started.set()
            elif kind == "output":
                run.output.write(value)
            elif kind == "errors":
                run.write_errors(value)
            elif kind == "ended":
                run.end(value)
            elif kind == "failed":
                run.end(OSError(value, os.strerror(value)))
                self._forget(number)
            else:
                self._forget(number)

    @override
    def connection_lost(self, error: Exception | None) -> None:
        for number, run in list(self._runs.items()):
            run.end(Overloaded(_SPAWNER_ENDED))
            self._forget(number)
        # A daemon thread, because the spawner may outlive the agent to drain an output.
        with suppress(RuntimeError):  # no thread is available: `subprocess` collects it later
            threading.Thread(target=self._process.wait, name="script-spawner", daemon=True).start()


async def _connect_to_new_spawner() -> _SpawnerConnection:
    try:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            theirs.setblocking(True)  # a plugin may have called `socket.setdefaulttimeout`
            process = _start_process(theirs)
            loop = asyncio.get_running_loop()
            _, connection = await loop.create_connection(
                lambda: _SpawnerConnection(process), sock=ours.dup()
            )
    except BlockingIOError as error:
        raise Overloaded(PROCESS_LIMIT) from error
    except OSError as error:
        raise Overloaded(f"cannot start the process that runs scripts: {error}") from error
    return connection


def _start_process(channel: socket.socket) -> subprocess.Popen[bytes]:
    python = [sys.executable, "-I", "-S", "-Xutf8", "-c", named("scripts", RUN_FILE)]
    return subprocess.Popen(
        [*python, script_spawner.__file__, str(open_files.original_limit)],
        env=inherited_environment(),
        cwd=start_state.directory(),
        umask=start_state.mask(),
        stdin=subprocess.DEVNULL,
        stdout=channel.fileno(),
        start_new_session=True,  # shield the spawner from signals to the agent's group
    )
