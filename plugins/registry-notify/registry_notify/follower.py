"""Follows the timeline, and puts messages into the outbox.

A timeline entry about a release or a commit becomes a message directly. Any other entry only
triggers a fresh look at the health of the services. So no alarm is lost if the timeline merges or
drops entries.
"""

import asyncio
import time
from contextlib import suppress

import msgspec

from registry.hooks import PluginContext
from registry.plugin_api import CRITICAL, BoundedDict, TimelineEntries, TimelineEntry

from . import messages
from .incidents import Incidents
from .messages import SENT_KEY, STATE_KEY, State, sent_number
from .outages import find_outages, is_healthy
from .settings import Settings

KINDS = ("release", "commit", "check", "service", "node", "member", "maintenance", "drain")
PAGE = 1000
PAUSE_S_MAX = 5.0

#: With these limits, the state fits into the plugin's store. Further messages and alarms wait.
OUTBOX_MAX = 100
ALARMS_MAX = 1000
STARTING_MAX = 10_000


async def follow_timeline(context: PluginContext[Settings], term: int) -> None:
    """Turn timeline entries into messages, from the stored cursor or else from now on."""
    timeline = context.api.timeline
    if await context.store.get(STATE_KEY) is None:
        first = State(cursor=(await timeline.read(kinds=KINDS, limit=1)).cursor)
        await context.store.put(STATE_KEY, msgspec.json.encode(first), cas=0)
    stored = await context.store.get(STATE_KEY)
    assert stored is not None
    follower = Follower(context, msgspec.json.decode(stored.value, type=State), stored.modify_index)
    for entry in (await timeline.read(kinds=("check",), limit=PAGE)).entries:
        follower.note_start(entry)
    await follower.run()


class Follower:
    """Turns timeline entries into messages. A new leader restarts the timing of outages."""

    def __init__(self, context: PluginContext[Settings], state: State, stored_index: int) -> None:
        self._context = context
        self._state = state
        self._stored_index = stored_index
        self._incidents = Incidents(state.alarms, time.monotonic())
        #: The node and id of each instance whose check has been critical since its registration.
        self._starting: BoundedDict[tuple[str, str], None] = BoundedDict(STARTING_MAX)

    async def run(self) -> None:
        wait_s: float | None = 0.0
        while True:
            page = await self._next_page(wait_s)
            await self._wait_for_room()
            began_s = time.monotonic()
            last_number = self._state.last_number
            await self._read(page)
            wait_s = await self._review_incidents()
            work_s = time.monotonic() - began_s
            if self._state.last_number != last_number:
                await self._save()
            # Sleep nine times as long as the work took, to limit the load on the leader.
            await asyncio.sleep(min(9 * work_s, PAUSE_S_MAX))

    @property
    def _has_room(self) -> bool:
        return len(self._state.outbox) < OUTBOX_MAX

    async def _next_page(self, wait_s: float | None) -> TimelineEntries:
        """Return the entries after the cursor, waiting up to `wait_s` (None: forever) for any."""
        cursor = self._state.cursor
        read = self._context.api.timeline.read(kinds=KINDS, after=cursor, limit=PAGE)
        found = await read.fetch()
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                while found.value.cursor == cursor:
                    found = await read.fetch(index=found.index)
        return found.value

    async def _wait_for_room(self) -> None:
        """Remove the delivered messages from the outbox, and wait while it is still full."""
        state = self._state
        index = 0
        while True:
            found = await self._context.store.get(SENT_KEY).fetch(index=index)
            sent = sent_number(found.value)
            index = found.index
            state.outbox = {number: each for number, each in state.outbox.items() if number > sent}
            if self._has_room:
                return

    async def _read(self, page: TimelineEntries) -> None:
        for entry in page.entries:
            if not self._has_room:
                return
            if entry.kind == "commit":
                self._state.add(messages.about_commit(self._context, entry))
            elif (entry.kind, entry.action) == ("release", "made"):
                if message := await messages.about_change(self._context, entry):
                    self._state.add(message)
            elif message := await messages.about_release(self._context, entry):
                self._state.add(message)
            self.note_start(entry)
            self._state.cursor = entry.id
        self._state.cursor = page.cursor

    def note_start(self, entry: TimelineEntry) -> None:
        instance = entry.node, entry.service_id
        if entry.kind == "check" and entry.action == CRITICAL and not entry.previous:
            self._starting[instance] = None
        elif entry.kind == "check" or entry.action == "deregistered":
            self._starting.pop(instance, None)

    async def _review_incidents(self) -> float | None:
        """Add the alarms and recoveries that are due. Returns the time until the next one."""
        context = self._context
        state = self._state
        outages = await find_outages(context.api, self._starting)
        self._incidents.update(outages, state.alarms, time.monotonic())
        waits_s = []
        for subject, incident in list(self._incidents.open.items()):
            if incident.outages and (subject in state.alarms or len(state.alarms) >= ALARMS_MAX):
                continue
            remaining_s = incident.remaining_s(context.settings)
            if remaining_s > 0 or not self._has_room:
                waits_s.append(max(remaining_s, 0))
            elif incident.outages:
                state.alarms[subject] = messages.alarm(context, incident.outages)
                state.add(state.alarms[subject])
            else:
                await self._end(subject)
                waits_s.append(0)  # review again at once: `ALARMS_MAX` may have held back an alarm
        return min(waits_s, default=None)

    async def _end(self, subject: str) -> None:
        del self._incidents.open[subject]
        if ended := self._state.alarms.pop(subject, None):
            instances_of = self._context.api.health.service
            missing = [
                name
                for name in ended.services
                if not any(map(is_healthy, await instances_of(name)))
            ]
            self._state.add(messages.recovery(self._context, ended, missing))

    async def _save(self) -> None:
        store = self._context.store
        value = msgspec.json.encode(self._state)
        await store.put(STATE_KEY, value, cas=self._stored_index)
        stored = await store.get(STATE_KEY)
        if stored is None or stored.value != value:
            raise RuntimeError("another leader or a restore has changed the state")
        self._stored_index = stored.modify_index
