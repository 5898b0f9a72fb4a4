"""Writes an agent's data as files for Consul (a *hand-back*), and keeps those files current."""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade, OwnServer
from registry.agent.local.check_states import REPORT_S_MAX
from registry.agent.local.persistence import stored_services
from registry.agent.local.state import LocalState
from registry.agent.records import FROM_API, FROM_FILE, LocalCheck, LocalService
from registry.calls.cluster import FactsCall
from registry.config.values import AgentConfig
from registry.errors import CommandRefused, StorageError
from registry.features.from_consul.hand_back import directory, formats, raft
from registry.features.from_consul.hand_back.directory import Handover
from registry.features.from_consul.hand_back.formats import File
from registry.features.from_consul.hand_back.responses import ConsulFilesObject
from registry.runtime.tasks import wait_despite_cancellation
from registry.state.backup.consul.versions import Version
from registry.state.backup.dump import StateDump
from registry.state.freeze import freeze_of
from registry.state.machine import StateMachine
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")


#: How often Consul's files are refreshed, since heartbeats, tokens, keys and members still change.
#: This needs a timer, because the expiry in a TTL check's file moves without any event.
REFRESH_S = 0.5


class Records(NamedTuple):
    """Copied lists of an agent's services and checks, which another thread can safely iterate."""

    services: list[LocalService]
    checks: list[LocalCheck]

    @classmethod
    def of(cls, local: LocalState) -> Records:
        return cls(list(local.services.values()), list(local.checks.values()))

    def kept(self, data_dir: str) -> Records:
        """Return the services and checks that Consul should take over. This reads the disk.

        Services of plugins are left out, because nothing would ever deregister them in Consul.
        """
        is_stored = stored_services(data_dir)
        services = [
            each
            for each in self.services
            if each.source == FROM_FILE
            or (each.source == FROM_API and is_stored(each.definition.id))
        ]
        owners = {"", *(each.definition.id for each in services)}
        return Records(services, [each for each in self.checks if each.service_id in owners])


class HandBack:
    """Writes and refreshes Consul's files for one agent. The methods raise `StorageError`."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._current: dict[str, bytes] = {}
        #: None until all of Consul's files for this agent are written.
        self.handover: Handover | None = None

    async def write(self, caller: Caller, version: Version) -> None:
        """Write all files. Raises `CommandRefused` on a server that may still take writes."""
        agent = caller.agent
        data_dir = Path(agent.config.data_dir)
        machine = _machine(agent.own_server)
        async with self._lock:
            if machine is None:
                await self._write_local(agent, Handover(version))
                return
            servers = (await caller.ask(FactsCall())).configuration
            if (freeze := freeze_of(machine.reader)).stage != "handed-over":
                text = "this server has not handed over; use `registry to-consul run`"
                raise CommandRefused(text, "conflict")
            handover = Handover(version, freeze.modify_index)
            snapshot = machine.snapshot()
            with StateDump(handover.index, 0, machine.dump(snapshot), snapshot.close) as dump:
                if await is_outdated(agent):
                    raise CommandRefused(raft.OUTDATED, "conflict")
                peers = await _on_disk(partial(raft.peers, data_dir))
                if peers and handover == self.handover:
                    return  # keep the files: Consul may already run elsewhere with these peers
                await _on_disk(partial(raft.withdraw, data_dir))
                await self._write_local(agent, handover)
                await _on_disk(partial(raft.write, data_dir, dump, servers, version))

    async def files(self, config: AgentConfig) -> ConsulFilesObject:
        peers = await asyncio.to_thread(raft.peers, Path(config.data_dir))
        if self.handover is None or (config.server and not peers):
            return ConsulFilesObject(False, 0, [])
        return ConsulFilesObject(True, self.handover.index, peers)

    async def undo(self, agent: AgentFacade) -> None:
        async with self._lock:
            await self._undo(agent)
            await _on_disk(partial(directory.forget_use, Path(agent.config.data_dir)))

    async def run(self, agent: AgentFacade) -> None:
        """Keep the hand-back's files current, with a final refresh at shutdown. Raises nothing."""
        logged = ""
        while await agent.local.is_held.wait():
            try:
                await asyncio.sleep(REFRESH_S)
            finally:
                try:
                    await self._refresh(agent)
                except StorageError as error:
                    if logged != (logged := str(error)):
                        logger.error("%s", logged)

    async def _refresh(self, agent: AgentFacade) -> None:
        async with self._lock:
            if not agent.local.is_held.is_set():
                return
            stored = partial(directory.stored_handover, Path(agent.config.data_dir))
            handover = self.handover or await _on_disk(stored)
            machine = _machine(agent.own_server)
            # Undo the hand-back if the freeze has changed since. Test with `>` and not `!=`,
            # because the state may lag for a moment after a restart.
            if machine is not None and freeze_of(machine.reader).modify_index > handover.index:
                await self._undo(agent)
            elif self.handover is None:
                await self._write_local(agent, handover)
            else:
                await self._write_changes(agent)

    async def _write_local(self, agent: AgentFacade, handover: Handover) -> None:
        self.handover = None
        self._current = {}
        data_dir = Path(agent.config.data_dir)
        await _on_disk(partial(directory.begin, data_dir, handover))
        await agent.local.hold()
        files = _registrations(agent, Records.of(agent.local), handover.version)
        await _on_disk(lambda: directory.write_registrations(data_dir, dict(files)))
        await self._write_changes(agent)
        await _on_disk(partial(directory.finish, data_dir))
        self.handover = handover
        logger.warning("wrote Consul's files, and refuses registrations: data_dir=%s", data_dir)

    async def _write_changes(self, agent: AgentFacade) -> None:
        data_dir = Path(agent.config.data_dir)
        checks = list(agent.local.checks.values())
        states = _ttl_states(checks, agent.local.clock.monotonic())

        def write() -> None:
            files = directory.shared_files(data_dir) | dict(states)
            directory.write_files(data_dir, dict(files.items() - self._current.items()))
            self._current = files

        await _on_disk(write)

    async def _undo(self, agent: AgentFacade) -> None:
        if not agent.local.is_held.is_set():
            return
        data_dir = Path(agent.config.data_dir)
        self.handover = None
        if agent.config.server:
            await _on_disk(partial(raft.withdraw, data_dir))
        await _on_disk(partial(directory.undo, data_dir))
        agent.local.is_held.clear()
        logger.info("the way back to Consul was undone")


async def is_outdated(agent: AgentFacade) -> bool:
    """Whether Consul may have accepted writes that this server lacks. False on a client."""
    if (machine := _machine(agent.own_server)) is None:
        return False
    data_dir = Path(agent.config.data_dir)
    freeze = freeze_of(machine.reader)
    return await _on_disk(partial(raft.is_outdated, data_dir, freeze))


def _machine(own_server: OwnServer) -> StateMachine | None:
    return None if own_server.cache_validator is None else own_server.cache_validator.machine


def _registrations(agent: AgentFacade, records: Records, version: Version) -> Iterator[File]:
    services, checks = records.kept(agent.config.data_dir)
    yield from (formats.service_file(each, version) for each in services if each.source == FROM_API)
    for check in checks:
        if check.source == FROM_API:
            yield formats.check_file(check, agent.node_name, version)


def _ttl_states(checks: list[LocalCheck], now: float) -> Iterator[File]:
    """Yield the state files of the TTL checks.

    Programs cannot send heartbeats during the switch to Consul, so each state stays valid for at
    least `REPORT_S_MAX`.
    """
    for check in checks:
        if ttl_s := check.definition.ttl_ns / SECOND:
            left_s = max((check.progress.ran_at or now) + ttl_s - now, REPORT_S_MAX)
            # Round up to 10 seconds, so that the file need not be rewritten at every refresh.
            expires = math.ceil((time.time() + left_s) / 10) * 10
            yield formats.state_file(check, expires)


async def _on_disk[T](work: Callable[[], T]) -> T:
    """Run `work` in a thread.

    If cancelled, still wait for the thread, so that the caller holds its lock until the work ends.
    """
    try:
        running = asyncio.get_running_loop().run_in_executor(None, work)
        return await wait_despite_cancellation(running)
    except OSError as error:
        raise StorageError(f"cannot write Consul's files: {error}") from error
