"""Runs on the leader: passes the catalog's checks to a `Dispatcher`, and stores their results."""

import asyncio
import logging
import uuid
from collections.abc import AsyncIterator, Awaitable, Iterable
from itertools import batched
from typing import Any

from msgspec.structs import replace

from registry.api_objects.diagnostics import ExternalCheck
from registry.errors import NotLeader, Rejected, TwoLeaders, Unavailable
from registry.features.external_checks import esm
from registry.features.external_checks.calls import (
    HEARTBEAT_S,
    ExternalChecksCall,
    HeartbeatCall,
    Result,
    Work,
)
from registry.features.external_checks.definitions import definition_error, has_kind
from registry.features.external_checks.dispatcher import Dispatcher, Key
from registry.runtime.tasks import task_group
from registry.server.extensions import ServerParts
from registry.server.writes.steps import Proceed, Write
from registry.state.base import Command
from registry.state.catalog.commands import Register
from registry.state.catalog.credentials import with_credentials
from registry.state.catalog.records import (
    CHECKS,
    DEFINED_CHECK,
    INSTANCES,
    NODES,
    get_check,
    get_node,
)
from registry.state.tables import Table
from registry.state.topics import ALL, Topic, table_topic
from registry.state.txn import CheckOperation, ServiceOperation, Txn
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import PASSING, SERF_CHECK_ID, Check, Node, Service, fold
from registry.values.sizes import limits

logger = logging.getLogger("registry.server.leader")


#: The most rows that are handled in one step of the event loop, and the most writes in flight.
STEP = 64
#: A new leader gives the probers this time to call, before it lists a check as not run.
ARRIVAL_S = 3.0

#: The check that consul-esm writes for a node that asks for pings.
_PING_ID = "externalNodeHealth"
_NO_PING = "only consul-esm sends pings: replace the metadata external-probe with a TCP check"
_TOPICS = frozenset((ALL, table_topic("checks"), table_topic("nodes")))


class ExternalChecks:
    """The leader task and the call handlers of one server."""

    def __init__(self, server: ServerParts) -> None:
        self._server = server
        self._leadership: _Leadership | None = None
        server.state.machine.topics.listen(self._note)

    def _note(self, topics: frozenset[Topic]) -> None:
        if self._leadership:
            self._leadership.note(topics)

    async def run(self) -> None:
        self._leadership = _Leadership(self._server)
        try:
            await self._leadership.run()
        finally:
            self._leadership = None

    def _current(self) -> _Leadership:
        if self._server.consensus.is_leader and (other_leader := self._server.other_leader()):
            raise TwoLeaders(other_leader)  # after `NotLeader`, the caller would wait for a leader
        if self._leadership is None:
            raise NotLeader(self._server.consensus.leader_id)
        return self._leadership

    def keep_statuses(self, write: Write, proceed: Proceed) -> Awaitable[Any]:
        """Preserve the probed status of an external check when a client registers it again.

        This also restores the fields of the definition that an older client has dropped.
        """
        return proceed(replace(write, command=self._with_checks(write.command)))

    def _with_checks(self, command: Command) -> Command:
        if isinstance(command, Register):
            checks = (self._checked(command.node, each) for each in command.checks)
            return replace(command, checks=tuple(checks))
        assert isinstance(command, Txn)
        operations = (
            replace(each, check=self._checked(each.check.node, each.check))
            if isinstance(each, CheckOperation)
            else each
            for each in command.operations
        )
        return replace(command, operations=tuple(operations))

    def _checked(self, node: str, given: Check) -> Check:
        if given.modify_index:
            stored = get_check(self._server.state.machine.reader, node, given.check_id)
            if stored and has_kind(stored.definition):
                given = esm.completed(given, stored)
        return self._leadership.with_status(node, given) if self._leadership else given

    async def heartbeat(self, call: HeartbeatCall) -> Work:
        return self._current().heartbeat(call)

    async def describe(self, call: ExternalChecksCall) -> list[ExternalCheck]:
        limits.validate_sizes(call)
        return await self._current().describe(call)


class _Leadership:
    def __init__(self, server: ServerParts) -> None:
        self._server = server
        self._dispatcher = Dispatcher(uuid.uuid4().hex)
        #: The ids of the checks that have a definition, by node, including those run by consul-esm.
        self._defined: dict[str, dict[str, None]] = {}
        #: The checks that may have changed in the catalog, and must be read again.
        self._stale: dict[Key, None] = {}
        self._must_scan = True
        self._is_ready = False
        self._esm = esm.Assignments(self._reader)
        self._has_work = asyncio.Event()
        self._has_probers = asyncio.Event()

    @property
    def _reader(self) -> Reader:
        return self._server.state.machine.reader

    def note(self, topics: frozenset[Topic]) -> None:
        """Mark the checks that a change of the state affects, so that they are read again."""
        concerns_esm = not self._esm.topics.isdisjoint(topics)
        if not concerns_esm and _TOPICS.isdisjoint(topics):
            return
        keys = [(str(each[1]), str(each[2])) for each in topics if each[0] == DEFINED_CHECK]
        nodes = [str(each[1]) for each in topics if each[0] == "node"]
        self._must_scan |= ALL in topics
        if concerns_esm:
            before, self._esm = self._esm, esm.Assignments(self._reader)
            moved = before.nodes ^ self._esm.nodes
            nodes += self._defined if ALL in topics else self._defined.keys() & moved
        keys += [(node, each) for node in nodes for each in self._defined.get(node, ())]
        keys += [(node, fold(_PING_ID)) for node in nodes]
        self._stale |= dict.fromkeys(sorted(keys))
        self._wake()

    def heartbeat(self, call: HeartbeatCall) -> Work:
        is_alone = not self._dispatcher.probers and len(self._server.members.pool.members()) == 1
        work = self._dispatcher.heartbeat(call, is_alone=is_alone)
        self._has_probers.set()
        self._wake()
        return work

    def with_status(self, node: str, given: Check) -> Check:
        key = fold(node), fold(given.check_id or given.name)
        entry = self._dispatcher.entries.get(key)
        if entry is None or entry.obstacle or not (stored := get_check(self._reader, *key)):
            return given
        is_run = not self._dispatcher.describe(key).problem
        has_same_target = _target(given) in (_target(stored), _target(entry.check))
        if is_run and has_same_target and not definition_error(given):
            return replace(given, status=stored.status, output=stored.output)
        return given

    def _wake(self) -> None:
        if self._must_scan or self._stale or self._dispatcher.changed:
            self._has_work.set()

    async def run(self) -> None:
        await self._read_changes()
        async with task_group() as group:
            group.create_task(self._tick())
            group.create_task(self._work())
            if self._defined:
                await asyncio.sleep(ARRIVAL_S)
            self._is_ready = True

    async def _tick(self) -> None:
        while await self._has_probers.wait():
            await asyncio.sleep(HEARTBEAT_S)
            self._dispatcher.tick()
            self._wake()
            if not self._dispatcher.probers:
                self._has_probers.clear()

    async def _work(self) -> None:
        while await self._has_work.wait():
            self._has_work.clear()
            await self._read_changes()
            keys = list(self._dispatcher.changed)
            self._dispatcher.changed.clear()
            for part in batched(keys, STEP, strict=False):
                async with task_group() as group:
                    for key in part:
                        group.create_task(self._decide(key))

    async def _read_changes(self) -> None:
        if self._must_scan:
            self._must_scan = False
            await self._scan()
        stale, self._stale = self._stale, {}
        async for key in _in_steps(stale):
            self._read(key)

    async def _scan(self) -> None:
        async for check in self._rows(CHECKS):
            if has_kind(check.definition):
                self._stale[fold(check.node), fold(check.check_id)] = None
        async for node in self._rows(NODES):
            if _has_flag(node, "external-probe"):
                self._stale[fold(node.node), fold(_PING_ID)] = None

    async def _rows[Row: (Check, Node, Service)](
        self, table: Table[Row], *parts: str
    ) -> AsyncIterator[Row]:
        start = table.key(*parts)
        stop = prefix_stop(start)
        while rows := list(self._reader.scan(start, stop, limit=STEP)):
            for _, raw in rows:
                yield table.decode(raw)
            start = rows[-1][0] + b"\0"
            await asyncio.sleep(0)

    def _read(self, key: Key) -> None:
        """Read one check from the catalog, and add, update or remove it in the dispatcher."""
        reader = self._reader
        (name, check_id) = key
        node = get_node(reader, name)
        check = get_check(reader, name, check_id)
        is_ping = check_id == fold(_PING_ID) and _has_flag(node, "external-probe")
        if node and is_ping:
            check = Check(node=node.node, check_id=_PING_ID)
        elif check is None or not has_kind(check.definition):
            self._forget(key)
            return
        self._defined.setdefault(name, {})[check_id] = None
        if name in self._esm.nodes and (is_ping or esm.can_run(check.definition)):
            self._dispatcher.remove(key)
        elif is_ping:
            self._dispatcher.put(key, check, _NO_PING)
        elif get_check(reader, name, SERF_CHECK_ID):
            self._dispatcher.put(key, check, "its node has an agent: register the check there")
        else:
            check = with_credentials(reader, check)
            self._dispatcher.put(key, check, definition_error(check) or "")

    def _forget(self, key: Key) -> None:
        self._dispatcher.remove(key)
        ids = self._defined.get(key[0], {})
        ids.pop(key[1], None)
        if not ids:
            self._defined.pop(key[0], None)

    async def _decide(self, key: Key) -> None:
        if (result := self._dispatcher.decide(key)) is None:
            return
        check = self._dispatcher.entries[key].check
        must_deregister = self._dispatcher.must_deregister(key)
        try:
            if must_deregister or _is_news(result, check):
                await self._server.state.propose(
                    _write_of(check, result, must_deregister=must_deregister)
                )
        except Rejected as error:  # a check from a snapshot may exceed today's size limits
            self._dispatcher.put(key, check, f"its status cannot be written: {error}")
        except Unavailable as error:
            logger.debug("the status of an external check was not written: error=%s", error)
            await asyncio.sleep(HEARTBEAT_S)
            self._stale[key] = None
            self._wake()

    async def describe(self, call: ExternalChecksCall) -> list[ExternalCheck]:
        dispatcher = self._dispatcher
        if call.checks:
            keys = [(fold(node), fold(check_id)) for node, check_id in call.checks]
            async for key in _in_steps(keys):
                self._read(key)  # read it again, since the caller has just written it
            self._wake()
        elif not self._is_ready:
            raise NotLeader(self._server.consensus.leader_id)  # makes the caller wait and retry
        else:
            keys = await self._keys_of(call.service) if call.service else list(dispatcher.entries)
        found = [
            dispatcher.describe(key) async for key in _in_steps(keys) if key in dispatcher.entries
        ]
        return sorted(
            (each for each in found if each.problem or call.service),
            key=lambda each: (not each.problem, each.node, each.check_id),
        )

    async def _keys_of(self, service: str) -> list[Key]:
        """Return the checks of a service's instances and of their nodes."""
        if not self._defined:
            return []
        keys: dict[Key, None] = {}
        async for each in self._rows(INSTANCES, fold(service)):
            if (node := fold(each.node)) in self._defined:
                keys[node, fold(_PING_ID)] = None
                keys |= {
                    (node, fold(check.check_id)): None
                    for check in esm.checks_of(self._reader, each)
                }
        return list(keys)


def _target(check: Check) -> tuple[str, str, str]:
    return check.definition.http, check.definition.tcp, check.definition.grpc


def _is_news(result: Result, check: Check) -> bool:
    """Whether a result must be written.

    A new check is critical already, but its first failure is written for the sake of the output.
    """
    lacks_reason = check.status != PASSING and not check.output and bool(result.output)
    return result.outcome != check.status or lacks_reason


def _write_of(check: Check, result: Result, *, must_deregister: bool) -> Txn:
    """Return the transaction that stores a result, and with `must_deregister` deletes the service.

    It uses compare-and-set, so it fails if the check has changed. The check is then read again.
    """
    # Omit the service's tags: the catalog fills them in from the service.
    tags = None if check.service_id else check.service_tags
    check = replace(check, status=result.outcome, output=result.output, service_tags=tags)
    write = CheckOperation(verb="cas", check=check)
    deregister = ServiceOperation(
        verb="delete",
        node=check.node,
        service=Service(id=check.service_id, name=check.service_name),
    )
    return Txn(operations=(write, deregister) if must_deregister else (write,))


def _has_flag(node: Node | None, key: str) -> bool:
    return node is not None and (node.meta or {}).get(key) == "true"


async def _in_steps[T](items: Iterable[T]) -> AsyncIterator[T]:
    for count, item in enumerate(items, 1):
        yield item
        if count % STEP == 0:
            await asyncio.sleep(0)
