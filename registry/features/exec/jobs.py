"""Remote execution (`registry exec`) on the agent's side.

`registry exec` writes a job to PREFIX/SESSION/job in the KV store and fires the event `_rexec`.
Every agent that matches the event's filters acknowledges the job, runs its command, and writes the
output in pieces. All these keys are below PREFIX/SESSION/NODE/ and locked by the job's session;
they are deleted when the session ends, which also stops the command. Every client that can
write there can run commands on this host, so this is off unless `disable_remote_exec` is false.
"""

import asyncio
import logging
import os
import tempfile
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import msgspec

from registry.acl.denials import explained
from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from registry.agent.gossip.events import AgentEvent
from registry.agent.outbound.processes import CannotStart, run_process
from registry.errors import PermissionDenied, RegistryError
from registry.programs.program import user_shell
from registry.state.base import ReadOptions
from registry.state.kv import KvGet
from registry.state.lock_commands import KvLock

logger = logging.getLogger("registry.agent")

EVENT = "_rexec"
#: Buffered output is written to a key once it reaches this size, or after this time.
PIECE_BYTES_MAX = 4096
PIECE_SECONDS = 0.5
#: Limit of concurrent jobs; further jobs wait.
JOBS_MAX = 8
#: Exit status of a command that could not be started, as in a shell.
CANNOT_START_STATUS = 127
#: Longest wait for events before the list is read again.
WAIT_SECONDS = 600.0
#: Pause after a failed read of a running job.
RETRY_SECONDS = 1.0


class RemoteCommand(msgspec.Struct, frozen=True, rename="pascal"):
    """The command to run: `command` for a shell, `args`, or `script` (base64). `wait` is in ns."""

    command: str = ""
    args: list[str] | None = None
    script: str | None = None
    wait: int = 2_000_000_000


class _Note(msgspec.Struct, frozen=True, rename="pascal"):
    """The payload of the event: the location of the job."""

    prefix: str
    session: str


class Output:
    """Buffers the output of a command until it is written in pieces.

    Implements `registry.agent.outbound.processes.Sink`. The buffer has no limit: it grows while
    the command writes faster than the cluster commits.
    """

    def __init__(self) -> None:
        self._pending = bytearray()
        self._enough = asyncio.Event()
        self._over = False

    def write(self, data: bytes) -> None:
        self._pending += data
        if len(self._pending) >= PIECE_BYTES_MAX:
            self._enough.set()

    def close(self) -> None:
        self._over = True
        self._enough.set()

    async def piece(self) -> bytes | None:
        """Return the next piece, b"" if there was no output for a while, or None at the end."""
        with suppress(TimeoutError):
            async with asyncio.timeout(PIECE_SECONDS):
                await self._enough.wait()
        piece = bytes(self._pending[:PIECE_BYTES_MAX])
        del self._pending[:PIECE_BYTES_MAX]
        if len(self._pending) < PIECE_BYTES_MAX and not self._over:
            self._enough.clear()
        return None if self._over and not piece else piece


async def run_jobs(agent: AgentFacade) -> None:
    """Run the jobs of `registry exec` until cancelled."""
    await RemoteExec(agent).run()


class RemoteExec:
    """Waits for the events of `registry exec`, and runs their jobs on this node."""

    def __init__(self, agent: AgentFacade) -> None:
        self._agent = agent
        self._free = asyncio.Semaphore(JOBS_MAX)

    async def run(self) -> None:
        """Start a job for every new event until cancelled, which also kills running jobs."""
        seen = {event.id for event in self._agent.events.list(EVENT)}
        async with asyncio.TaskGroup() as group:
            while True:
                events = self._agent.events.list(EVENT)
                for event in events:
                    if event.id not in seen:
                        group.create_task(self._try_job(event))
                seen = {event.id for event in events}
                await self._agent.events.wait(WAIT_SECONDS)

    async def _try_job(self, event: AgentEvent) -> None:
        """Run one job. Errors are only logged, so that they cannot stop other jobs or the agent."""
        try:
            note = msgspec.json.decode(event.payload, type=_Note)
            base = f"{note.prefix}/{note.session}"
            async with self._free:
                await self._execute(note.session, base)
        except PermissionDenied as denied:
            logger.warning(
                "remote exec blocked by ACLs: event=%s error=%s", event.id, explained(denied)
            )
        except Exception:
            logger.warning("remote exec failed: event=%s", event.id, exc_info=True)

    async def _execute(self, session: str, base: str) -> None:
        job = await self._job(f"{base}/job")
        own = f"{base}/{self._agent.node_name}"
        if job is None or not await self._write(session, f"{own}/ack", b""):
            return
        logger.info("remote exec: session=%s command=%r", session, job.command or job.args)
        output = Output()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._publish(session, own, output, job.wait / 1e9 / 2))
            running = group.create_task(_run(job, output))
            watching = group.create_task(self._wait_for_removal(f"{base}/job"))
            await asyncio.wait((running, watching), return_when=asyncio.FIRST_COMPLETED)
            running.cancel()
            watching.cancel()
            output.close()
        if running.cancelled():
            logger.warning(
                "remote exec: the job is over, its command is stopped: session=%s", session
            )
        else:
            await self._write(session, f"{own}/exit", str(running.result()).encode())

    async def _wait_for_removal(self, key: str) -> None:
        """Return when the job is deleted: `registry exec` has ended, or its session has."""
        index = 0
        while True:
            options = ReadOptions(
                datacenter=self._agent.config.datacenter,
                min_index=index,
                wait_ms=int(WAIT_SECONDS * 1000),
            )
            try:
                result = await self._own().read(KvGet(key=key.encode()), options)
            except RegistryError:
                await asyncio.sleep(RETRY_SECONDS)
                continue
            if result.value is None:
                return
            index = result.index

    def _own(self) -> Caller:
        return Caller.of(self._agent, self._agent.acl.tokens.agent)

    async def _job(self, key: str) -> RemoteCommand | None:
        """Read the job in consistent mode, because a follower may not have the new key yet."""
        options = ReadOptions(datacenter=self._agent.config.datacenter, mode="consistent")
        entry = (await self._own().read(KvGet(key=key.encode()), options)).value
        if entry is None:
            return None
        return msgspec.json.decode(entry.value, type=RemoteCommand)

    async def _publish(self, session: str, own: str, output: Output, heartbeat_s: float) -> None:
        """Write the command's output to keys as it arrives, with empty pieces as heartbeats."""
        loop = asyncio.get_running_loop()
        number = 0
        last = loop.time()
        while (piece := await output.piece()) is not None:
            if not piece and loop.time() < last + heartbeat_s:
                continue
            if not await self._write(session, f"{own}/out/{number:05x}", piece):
                logger.warning("remote exec: output is lost, the job is over: session=%s", session)
                return
            number = number + 1
            last = loop.time()

    async def _write(self, session: str, key: str, value: bytes) -> bool:
        """Write a key with the session's lock. Returns False if the session has ended."""
        return (
            await self._own().write(KvLock(key=key.encode(), value=value, session=session)) is True
        )


async def _run(job: RemoteCommand, output: Output) -> int:
    try:
        if job.script:
            with _script(b64decode(job.script)) as path:
                return await run_process([path], output)
        shell = user_shell()
        return await run_process(job.args or [shell, "-c", job.command], output)
    except CannotStart as error:
        output.write(f"{error}\n".encode())
        return CANNOT_START_STATUS


@contextmanager
def _script(content: bytes) -> Iterator[str]:
    with tempfile.TemporaryDirectory(prefix="registry-exec-") as directory:
        path = os.path.join(directory, "script")
        with open(path, "wb", opener=lambda path, flags: os.open(path, flags, 0o700)) as file:
            file.write(content)
        yield path
