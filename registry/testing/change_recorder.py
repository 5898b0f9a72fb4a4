"""A change sink that records its deliveries, for tests."""

import threading
from collections.abc import Callable, Sequence
from typing import Any, Literal

from registry.hooks import Change, ChangeKind, ChangeSink, PluginContext, hookimpl

DEFAULT_KINDS: frozenset[ChangeKind] = frozenset({"kv", "node", "service", "check", "member"})


class ChangeRecorder:
    """A plugin that a test passes to an agent in its own process.

    `deliveries` has every delivery, including the refused and the repeated ones. `changes` has each
    change once, as a receiver that skips duplicates would see it.
    """

    def __init__(
        self,
        *,
        kinds: frozenset[ChangeKind] = DEFAULT_KINDS,
        where: Literal["leader", "server"] = "leader",
        batch_max: int = 500,
    ) -> None:
        self.changes: list[Change] = []
        self.deliveries: list[list[Change]] = []
        self._refusals = 0
        self._grown = threading.Condition()
        self._sink = ChangeSink(
            name="recorder",
            deliver=self._deliver,
            kinds=kinds,
            where=where,
            batch_max=batch_max,
        )

    @hookimpl
    def registry_change_sinks(self) -> list[ChangeSink]:
        return [self._sink]

    def refuse(self, deliveries: int) -> None:
        """Refuse the next `deliveries` deliveries. They are still recorded in `deliveries`."""
        with self._grown:
            self._refusals = deliveries

    def wait_for(
        self, fits: Callable[[Sequence[Change]], bool], what: str = "", *, seconds: float = 20.0
    ) -> list[Change]:
        """Wait until `fits(changes)`, and return the changes. Raises AssertionError on timeout."""
        with self._grown:
            if not self._grown.wait_for(lambda: fits(self.changes), seconds):
                latest = [(each.index, each.kind, each.key) for each in self.changes[-20:]]
                raise AssertionError(
                    f"not within {seconds:g} s: {what or fits}; last were {latest}"
                )
            return list(self.changes)

    def wait_for_key(self, key: str, *, kind: str = "kv", seconds: float = 20.0) -> Change:
        """Wait for a change of this key, and return the latest one."""

        def known(changes: Sequence[Change]) -> bool:
            return any((each.kind, each.key) == (kind, key) for each in changes)

        changes = self.wait_for(known, f"a change of {kind} {key}", seconds=seconds)
        return next(each for each in reversed(changes) if (each.kind, each.key) == (kind, key))

    def state(self, kind: str = "kv") -> dict[str, Any]:
        """Return the current value of each key of one kind, computed from the recorded changes."""
        found: dict[str, Any] = {}
        with self._grown:
            for change in self.changes:
                if change.kind == "reset":
                    found.clear()
                elif change.kind == kind:
                    found[change.key] = change.value
        return {key: value for key, value in found.items() if value is not None}

    async def _deliver(self, context: PluginContext, changes: Sequence[Change]) -> None:
        with self._grown:
            self.deliveries.append(list(changes))
            if self._refusals:
                self._refusals -= 1
                raise ConnectionError("the test refuses this delivery")
            for change in changes:
                if change.kind == "reset" or not self._is_repeated(change):
                    self.changes.append(change)
            self._grown.notify_all()

    def _is_repeated(self, change: Change) -> bool:
        if not self.changes:
            return False
        last = self.changes[-1]
        return (change.index, change.sequence) <= (last.index, last.sequence)
