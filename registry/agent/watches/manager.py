"""Runs watches: waits for results, and calls the handler when a result has changed.

The next read starts after the handler has returned. Handlers of one watch therefore never overlap,
and changes during a call are merged into the next result. During retries the watch reads on, so
that a newer state can replace the state that has failed.
"""

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from copy import copy
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec

from registry.agent.clock import Wakeup, pause
from registry.agent.facade import AgentFacade
from registry.agent.watches.calls import HandlerCalls
from registry.agent.watches.delivery import Delivery
from registry.agent.watches.failures import FailureStreak
from registry.agent.watches.handled_events import HandledEvents
from registry.agent.watches.handlers import ExecHandler, HttpHandler, make_handler
from registry.agent.watches.permissions import read_error
from registry.agent.watches.sources import results
from registry.agent.watches.status import NO_DATA, WatchList
from registry.errors import RegistryError, Unavailable
from registry.runtime.backoff import retry_pause_s
from registry.runtime.keyed_tasks import KeyedTasks
from registry.runtime.tasks import task_group
from registry.values.definitions import WatchDefinition
from registry.values.telemetry.publisher import Publisher
from registry.values.watch_types import SeenEvents

logger = logging.getLogger("registry.agent")

#: Converts a value of a source to the API's JSON, and applies the watch's filter.
Render = Callable[[WatchDefinition, Any], Awaitable[bytes]]


@dataclass(eq=False, slots=True)
class Watch:
    """A valid watch with its handler, and what the handler has received."""

    name: str  # from `_named`
    definition: WatchDefinition
    delivery: Delivery
    read_streak: FailureStreak
    seen_events: SeenEvents = field(default_factory=SeenEvents)

    @property
    def report_at_s(self) -> float:
        return min(self.delivery.streak.report_at_s, self.read_streak.report_at_s)

    @property
    def note_at_s(self) -> float:
        return self.delivery.streak.note_at_s


def _named(definitions: Iterable[WatchDefinition]) -> Iterator[tuple[str, WatchDefinition]]:
    """Name each watch by its definition, with a number that tells equal watches apart."""
    equals = Counter[bytes]()
    for each in definitions:
        encoded = msgspec.json.encode(each, order="deterministic")
        equals[encoded] += 1
        yield f"{equals[encoded]} {encoded.decode()}", each


class Watches:
    """All watches of an agent. `render` comes from the HTTP layer.

    Await `run` in a task. Pass the result of `prepare` to `replace` at any time, even before `run`.
    """

    _calls: HandlerCalls  # exists during `run`

    def __init__(self, facade: AgentFacade, render: Render, data_dir: Path | None = None) -> None:
        self._facade = facade
        self._render = render
        self._tasks = KeyedTasks(self._follow)
        self._watches: dict[str, Watch] = {}
        self._has_begun = False
        self._streak_changed = Wakeup(facade.local.clock)
        #: The watches that keep failing.
        self.failing: list[WatchDefinition] = []
        #: The other watches whose last run has failed, and which have not recovered in time.
        self.failed: list[WatchDefinition] = []
        #: Publishes each change of these two lists.
        self.failing_changed = Publisher[None]()
        self._handled = HandledEvents(data_dir)
        self._default_token = facade.acl.tokens.default
        facade.acl.tokens.listeners.append(self._use_default_token)

    def replace(self, prepared: Sequence[Watch]) -> None:
        """Run the watches from `prepare`. Only new watches call their handler right away."""
        watches: dict[str, Watch] = {}
        old_events = self._old_events()
        for new in prepared:
            name = new.name
            watches[name] = self._watches.get(name, new)
            if name not in self._watches:
                new.seen_events = SeenEvents(old_events if new.definition.type == "event" else ())
            elif watches[name] is not new:
                watches[name].delivery.replace_handler(new.delivery.handle)
        for name in self._watches.keys() - watches.keys():
            self._watches[name].delivery.close_handler()
        self._has_begun = True
        self._start(watches)

    def rerun_failed(self) -> None:
        """Give the latest state again to each handler whose last run failed."""
        for watch in self._watches.values():
            watch.delivery.rerun_if_failed()

    def _old_events(self) -> list[str]:
        """Return the ids of the past events that a new watch must skip.

        These are the events that were handled already, or that no existing watch listens for.
        """
        definitions = (watch.definition for watch in self._watches.values())
        names = {each.name for each in definitions if each.type == "event"}
        listed = self._facade.events.list() if self._has_begun and "" not in names else ()
        unwatched = (event.id for event in listed if event.name not in names)
        return [*self._handled.ids, *unwatched]

    def _use_default_token(self) -> None:
        """Restart the watches without a token of their own if the default token has changed."""
        if self._default_token == self._facade.acl.tokens.default:
            return
        self._default_token = self._facade.acl.tokens.default
        self._start(
            {
                name: watch if watch.definition.token else copy(watch)
                for name, watch in self._watches.items()
            }
        )

    def _start(self, watches: dict[str, Watch]) -> None:
        self._watches = watches
        self._tasks.replace(watches)
        self._streak_changed.set()
        entries = [(watch.definition, watch.delivery.status) for watch in watches.values()]
        self._facade.part(WatchList).entries = entries

    async def prepare(
        self, definitions: Iterable[WatchDefinition], *, keeps_handlers: bool = False
    ) -> list[Watch]:
        """Create watches without running them. Raises `ConfigError`.

        An unchanged watch keeps a built-in handler. With `keeps_handlers`, it also keeps a plugin's
        handler unless that has failed.
        """
        made: list[Watch] = []
        for name, each in _named(definitions):
            running = self._watches.get(name)
            if running and (
                not each.plugin_handler or (keeps_handlers and not running.delivery.has_failed)
            ):
                made.append(running)
                continue
            # In a thread, because it waits until a plugin has created its handler.
            handle = await asyncio.to_thread(make_handler, each, self._facade.plugins)
            if handle is None:
                text = "watch ignored, the service mesh is not supported: type=%s"
                logger.warning(text, each.type)
                continue
            if isinstance(handle, HttpHandler):
                handle.dialer = self._facade.local.runs.dialer
            elif isinstance(handle, ExecHandler):
                handle.scripts = self._facade.local.runs.scripts
            delivery = Delivery(each, handle, self._facade.local.clock, self._new_streak())
            made.append(Watch(name, each, delivery, self._new_streak()))
        return made

    def _new_streak(self) -> FailureStreak:
        return FailureStreak(self._facade.local.clock, self._streak_changed.set)

    async def run(self) -> None:
        """Run the watches until cancelled."""
        async with task_group() as group:
            self._calls = HandlerCalls(group)
            group.create_task(self._list_failing())
            try:
                await self._tasks.run()
            finally:
                for watch in self._watches.values():
                    watch.delivery.close_handler()

    async def _list_failing(self) -> None:
        """Keep `failing` and `failed` up to date, until cancelled."""
        while True:
            now_s = self._facade.local.clock.monotonic()
            watches = self._watches.values()
            failing = [each.definition for each in watches if each.report_at_s <= now_s]
            failed = [it.definition for it in watches if it.note_at_s <= now_s < it.report_at_s]
            if (failing, failed) != (self.failing, self.failed):
                self.failing = failing
                self.failed = failed
                self.failing_changed.publish(None)
            waits_s = (at_s - now_s for it in watches for at_s in (it.report_at_s, it.note_at_s))
            next_s = min((each for each in waits_s if 0 < each < math.inf), default=None)
            await self._streak_changed.wait(next_s)

    async def _follow(self, watch: Watch) -> None:
        async with watch.delivery.reporting_a_hang():
            await self._calls.wait_for_earlier(watch.definition)
        async with task_group() as group:
            group.create_task(watch.delivery.run(self._calls, self._facade.local.rng))
            await watch.delivery.wants_data.wait()
            await self._read(watch)

    async def _read(self, watch: Watch) -> None:
        definition = watch.definition
        local = self._facade.local
        failures = 0
        while True:
            try:
                if definition.filter:  # report an invalid filter now, before the first read
                    await self._render(definition, [])
                async for index, value, hidden in results(definition, self._facade):
                    _note_read_error(watch, hidden, logging.WARNING)
                    if definition.type == "event":
                        await self._handle_events(watch, index, value)
                    elif value is not NO_DATA:
                        await self._handle_state(watch, index, value)
                    failures = 0
                    watch.read_streak.succeeded()
            except RegistryError as error:
                failures += 1
                _note_read_error(watch, read_error(definition, error), logging.ERROR)
                is_outage = isinstance(error, Unavailable)
                if not is_outage:  # `status` reports an outage itself
                    watch.read_streak.failed()
                await pause(local.clock, retry_pause_s(failures, local.rng, is_outage=is_outage))

    async def _handle_state(self, watch: Watch, index: int, value: Any) -> None:
        if (data := await self._render(watch.definition, value)) != watch.delivery.data:
            await watch.delivery.offer(index, data)

    async def _handle_events(self, watch: Watch, index: int, listed: list[dict[str, Any]]) -> None:
        new = watch.seen_events.take_new(listed)
        if new or watch.delivery.data is None:
            await self._handled.add(event["ID"] for event in new)
            data = await self._render(watch.definition, new)
            await watch.delivery.offer(index, data, is_replaceable=not new)


def _note_read_error(watch: Watch, error: str, level: int) -> None:
    """Record why the watch cannot read, or "" if it can. An error is logged once while it lasts."""
    status = watch.delivery.status
    if error and error != status.read_error:
        text = "watch cannot read its data: watch=%r error=%s"
        logger.log(level, text, watch.definition.label, error)
    status.read_error = error
