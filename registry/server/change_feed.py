"""Delivers changes of the state to change sinks: in order, at least once, from each sink's cursor.

Each sink has its own task, so a slow sink does not delay others, and sinks can be added and removed
at run time. The task reads the journal after the sink's cursor, delivers the changes, and moves the
cursor. If the journal no longer reaches back to the cursor (`ChangeJournal.covers`), changes are
missing. Then the sink gets a "reset" change and the whole state, and continues from there.

A sink that runs on every server has its cursor beside that server's journal. A sink that runs on
the leader has its cursor in the replicated state, saved at most once a second: a new leader
delivers the changes of that second again, but misses none.
"""

import asyncio
import itertools
import logging
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, cast

import msgspec

from registry.errors import RegistryError
from registry.hooks import Change, ChangeSink, CursorLost
from registry.hooks.watches import ChangeKind
from registry.runtime.backoff import Backoff
from registry.runtime.keyed_tasks import KeyedTasks
from registry.runtime.wall_clock import now_ms
from registry.server.writes.validation import public_origin
from registry.state.base import WriteCommand
from registry.state.catalog.records import CHECKS, NODES, SERVICES
from registry.state.changes import FOLLOWED, LAST, ChangedRow, ChangeJournal, Cursor, RowPosition
from registry.state.kv import ENTRIES, KvEntry
from registry.state.machine import StateMachine
from registry.state.sinks import TOPIC, AdvanceSink, sink_cursor
from registry.state.topics import ANY_TREE
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import SERF_CHECK_ID, Check, Node, Service

logger = logging.getLogger("registry.server.changes")

LEADER = "leader"
SERVER = "server"

#: A sink that runs on the leader saves its position through Raft. While changes keep arriving, it
#: does so at most this often.
SAVE_INTERVAL_S = 1.0

#: The pauses before a failed delivery is tried again.
BACKOFF = Backoff(1.0, 60.0)

#: Converts a catalog record to the form of the API, which this layer does not know.
RowView = Callable[[Node | Service | Check], Any]

_decode_entry = msgspec.msgpack.Decoder(KvEntry).decode


class _Served(NamedTuple):
    """A sink and the journal that it reads."""

    sink: ChangeSink
    journal: ChangeJournal


class ChangeFeed:
    """Delivers changes to the sinks of one server. The owner runs `run` and `lead` as tasks."""

    def __init__(
        self,
        machine: StateMachine,
        propose: WriteCommand,
        sinks: Sequence[ChangeSink] = (),
        show: RowView = msgspec.to_builtins,
    ) -> None:
        self._machine = machine
        self._propose = propose
        self._show = show
        self._for_server = KeyedTasks(self._serve)
        self._for_leader = KeyedTasks(self._serve)
        self.replace(sinks)

    def replace(self, sinks: Sequence[ChangeSink]) -> None:
        """Deliver to these sinks from now on. Without sinks, the journal stops recording."""
        self._sinks = list(sinks)
        if not sinks:
            self._machine.stop_recording()
        for tasks, where in ((self._for_server, SERVER), (self._for_leader, LEADER)):
            here = [sink for sink in sinks if sink.where == where]
            tasks.replace({s.name: _Served(s, self._machine.start_recording()) for s in here})

    async def run(self) -> None:
        """Deliver to the sinks that run on every server, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow_leader())
            group.create_task(self._note_deleted_trees())
            group.create_task(self._for_server.run())

    async def lead(self) -> None:
        """Deliver to the sinks that run on the leader, until cancelled."""
        await self._for_leader.run()

    async def _serve(self, served: _Served) -> None:
        sink, journal = served
        cursor = saved = self._saved_cursor(sink, journal)
        saved_at = float("-inf")

        async def save(cursor: Cursor, *, at_once: bool) -> None:
            nonlocal saved, saved_at
            now = time.monotonic()
            if cursor != saved and sink.where == SERVER:
                journal.set_cursor(sink.name, cursor)  # durable with the next sync of the store
                saved = cursor
            elif cursor != saved and (at_once or now - saved_at >= SAVE_INTERVAL_S):
                # A failure means that leadership is ending. The next leader delivers these changes
                # again.
                with suppress(RegistryError):
                    await self._propose(AdvanceSink(name=sink.name, cursor=cursor))
                    saved = cursor
                    saved_at = now
            self._trim()

        with journal.waiting() as grown:
            while True:
                grown.clear()
                if cursor is None or not journal.covers(cursor):
                    cursor = await self._send_all(sink)
                    continue  # check again: the journal may have dropped changes meanwhile
                places = journal.read(cursor, sink.batch_max)
                if not places:
                    await save(cursor, at_once=True)
                    await grown.wait()
                    continue
                try:
                    await self._deliver(sink, list(self._changes(places, sink.kinds)))
                except CursorLost:
                    logger.warning(
                        "sending the whole state to a change sink again sink=%s", sink.name
                    )
                    cursor = await self._send_all(sink)
                    continue
                cursor = places[-1][0]
                await save(cursor, at_once=False)

    async def _deliver(
        self, sink: ChangeSink, changes: list[Change], *, sends_all: bool = False
    ) -> None:
        """Deliver changes, retrying until it succeeds.

        Raises the sink's `CursorLost`, except with `sends_all`: then the whole state is being sent
        already.
        """
        retries = 0
        while changes:
            try:
                # `isolate_sink` has wrapped the function, and adds the context.
                await cast("Callable[[list[Change]], Awaitable[None]]", sink.deliver)(changes)
            except (RegistryError, CursorLost) as error:
                if isinstance(error, CursorLost) and not sends_all:
                    raise
                pause = BACKOFF.pause_s(retries)
                retries = retries + 1
                text = "changes could not be delivered sink=%s index=%d again_in_s=%.0f error=%s"
                logger.warning(text, sink.name, changes[0].index, pause, error)
                await asyncio.sleep(pause)
            else:
                return

    async def _send_all(self, sink: ChangeSink) -> Cursor:
        """Send the whole state to the sink. Returns the cursor from which the sink continues."""
        index = self._machine.index
        snapshot = self._machine.snapshot()
        try:
            rows = self._everything(snapshot, index, sink.kinds)
            await self._deliver(sink, [_mark("reset", index, 0)], sends_all=True)
            while changes := await asyncio.to_thread(list, itertools.islice(rows, sink.batch_max)):
                await self._deliver(sink, changes, sends_all=True)
        finally:
            snapshot.close()
        return Cursor(index, LAST)

    async def _follow_leader(self) -> None:
        """Trim this server's journal whenever a sink on the leader advances its cursor."""
        while True:
            with self._machine.topics.waiting((TOPIC,)) as moved:
                self._trim()
                await moved.event.wait()

    async def _note_deleted_trees(self) -> None:
        """After a large KV tree is deleted, add each key's deletion to the journal, in batches."""
        while True:
            with self._machine.topics.waiting((ANY_TREE,)) as deleted:
                while (journal := self._machine.journal) is not None:
                    if not journal.note_deleted():
                        break
                    await asyncio.sleep(0)
                await deleted.event.wait()

    def _trim(self) -> None:
        journal = self._machine.journal
        if journal is None:
            return
        had = [self._saved_cursor(sink, journal) for sink in self._sinks]
        known = [cursor for cursor in had if cursor is not None]
        if known and len(known) == len(had):
            journal.trim(min(known))

    def _saved_cursor(self, sink: ChangeSink, journal: ChangeJournal) -> Cursor | None:
        if sink.where == SERVER:
            return journal.cursor(sink.name)
        return sink_cursor(self._machine.reader, sink.name)

    def _changes(self, places: Sequence[RowPosition], kinds: frozenset[str]) -> Iterator[Change]:
        """Rows of the journal as the changes that plugins receive."""
        for cursor, row in places:
            for number, (kind, key, value) in enumerate(_described(row, self._show)):
                if kind in kinds:
                    yield Change(
                        index=cursor.index,
                        # Two numbers per row: the check of a node also yields a member change.
                        sequence=cursor.sequence * 2 + number,
                        time_ms=row.time_ms,
                        kind=kind,
                        key=key,
                        value=value,
                        origin=public_origin(row.origin),
                    )

    def _everything(self, reader: Reader, index: int, kinds: frozenset[str]) -> Iterator[Change]:
        """The whole state as changes at one index, followed by a "complete" change."""
        time_ms = now_ms()
        sequence = 0
        for prefix in FOLLOWED:
            for key, raw in reader.scan(prefix, prefix_stop(prefix)):
                sequence += 1
                place = Cursor(index, sequence), ChangedRow(time_ms, key, raw)
                yield from self._changes([place], kinds)
        if "complete" in kinds:
            yield _mark("complete", index, 2 * sequence + 2)


def _described(row: ChangedRow, show: RowView) -> Iterator[tuple[ChangeKind, str, Any]]:
    """Kind, key and value of each change that a row stands for. A deletion has no value."""
    key = row.key
    is_deleted = row.value is None
    stored = row.before if is_deleted else row.value
    assert stored is not None
    if key.startswith(ENTRIES):
        yield "kv", key[len(ENTRIES) :].decode("utf-8", "surrogateescape"), _kv_value(row.value)
    elif key.startswith(NODES.prefix):
        node = NODES.decode(stored)
        yield "node", node.node, None if is_deleted else show(node)
    elif key.startswith(SERVICES.prefix):
        service = SERVICES.decode(stored)
        yield "service", f"{service.node}/{service.id}", None if is_deleted else show(service)
    else:
        check = CHECKS.decode(stored)
        yield "check", f"{check.node}/{check.check_id}", None if is_deleted else show(check)
        if check.check_id == SERF_CHECK_ID:
            status = "alive" if check.status == "passing" else "failed"
            yield "member", check.node, None if is_deleted else {"Status": status}


def _mark(kind: ChangeKind, index: int, sequence: int) -> Change:
    return Change(index=index, sequence=sequence, time_ms=now_ms(), kind=kind, key="")


def _kv_value(raw: bytes | None) -> dict[str, Any] | None:
    if raw is None:
        return None
    entry = _decode_entry(raw)
    return {
        "Value": entry.value,
        "Flags": entry.flags,
        "Session": entry.session,
        "LockIndex": entry.lock_index,
        "CreateIndex": entry.create_index,
        "ModifyIndex": entry.modify_index,
    }
