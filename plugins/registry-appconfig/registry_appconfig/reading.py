"""Read a consistent state of several keys, and wait for the next change.

The layers need several reads, and a write can happen between them. So they are read twice: if both
readings are equal, nothing changed in between. The returned index is the highest one of the first
reading, and any later change has a higher index.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from registry.plugin_api import Entry, Keys, Read, Result

from .layers import ConfigProblem, Value, as_text, merge
from .references import KV, referenced_keys
from .settings import Settings

#: Maximum number of readings if keys change all the time; then the last one is used.
READINGS_MAX = 5

#: Maximum number of other keys that a configuration may refer to. Each needs a read, and another
#: one while waiting.
STORED_MAX = 256


class Query(NamedTuple):
    """The keys of a layer by their prefix, or one key that a value refers to."""

    key: str
    is_layer: bool

    def read(self, kv: Keys) -> Read[Any]:
        return kv.list(self.key) if self.is_layer else kv.get(self.key)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The raw values of an application's configuration at one moment."""

    values: dict[str, Value]
    stored: dict[str, str | None]  # other keys that are referred to; None if missing
    #: The error, if the keys do not form a valid configuration.
    error: ConfigProblem | None
    queries: tuple[Query, ...]
    #: Metadata of the reads, without a value. Wait for changes from its index on.
    meta: Result[None]


async def take_snapshot(kv: Keys, prefixes: Sequence[str], settings: Settings) -> Snapshot:
    """Read the layers with these prefixes, lowest first, and all keys that they refer to."""
    queries = [Query(prefix, is_layer=True) for prefix in prefixes]
    results = await _read(kv, queries)
    for _ in range(READINGS_MAX):
        # References are known only after the values are read, and lead to values with more
        # references.
        while more := _Interpretation(prefixes, queries, results, settings).unread:
            results += await _read(kv, more)
            queries += more
        again = await _read(kv, queries)
        if [each.value for each in again] == [each.value for each in results]:
            break
        results = again
    else:
        # Each layer was read at its own index. Waiting from the lowest index misses no change.
        material = _Interpretation(prefixes, queries, results, settings)
        return material.snapshot(min(each.index for each in results))
    material = _Interpretation(prefixes, queries, results, settings)
    return material.snapshot(max(each.index for each in results))


async def wait_for_change(kv: Keys, snapshot: Snapshot, index: int, wait_s: float) -> None:
    """Wait until a key or layer of the snapshot has a higher index, or the time is over."""
    reads = [query.read(kv).fetch(index=index, wait_s=wait_s) for query in snapshot.queries]
    await _together(reads, _end_with_the_first)


class _Interpretation:
    """Interprets the results of reads as layers and referenced keys."""

    def __init__(
        self,
        prefixes: Sequence[str],
        queries: Sequence[Query],
        results: Sequence[Result[Any]],
        settings: Settings,
    ) -> None:
        self._queries, self._results = queries, results
        self._values: dict[str, Value] = {}
        self._stored: dict[str, str | None] = {}
        self._error: ConfigProblem | None = None
        #: Keys that are referred to but not read yet.
        self.unread: list[Query] = []
        try:
            self._interpret(prefixes, settings)
        except ConfigProblem as error:
            self._error = error

    def _interpret(self, prefixes: Sequence[str], settings: Settings) -> None:
        found = [
            [(_raw_key(each), _value(each)) for each in result.value] for result in self._layers()
        ]
        self._values = merge(zip(prefixes, found, strict=True), settings.separator)
        for query, result in zip(self._queries, self._results, strict=True):
            if not query.is_layer:
                key, entry = query.key, result.value
                self._stored[key] = (
                    None if entry is None else as_text(_value(entry), f"the value of {key}")
                )
        texts = [value.text for value in self._values.values()]
        texts += filter(None, self._stored.values())
        paths = set().union(*map(referenced_keys, texts)) - self._stored.keys()
        for path in paths:
            if not path.startswith(settings.reach):
                raise ConfigProblem(
                    f"${{{KV}{path}}} is outside `reach` (plugins.settings.appconfig)"
                )
        if len(self._stored) + len(paths) > STORED_MAX:
            raise ConfigProblem(f"more than {STORED_MAX} keys are referred to by ${{{KV}…}}")
        self.unread = [Query(path, is_layer=False) for path in sorted(paths) if path]

    def _layers(self) -> list[Result[Any]]:
        pairs = zip(self._queries, self._results, strict=True)
        return [result for query, result in pairs if query.is_layer]

    def snapshot(self, index: int) -> Snapshot:
        results = self._results
        meta = Result(
            index=index,
            value=None,
            known_leader=all(each.known_leader for each in results),
            last_contact_ms=max(each.last_contact_ms for each in results),
            filtered=max(each.filtered for each in results),
        )
        return Snapshot(self._values, self._stored, self._error, tuple(self._queries), meta)


def _value(entry: Entry) -> bytes:
    """Return the value of an entry. Raises `ConfigProblem` for a hidden secret."""
    if not entry.is_secret:
        return entry.value
    if not entry.value:
        name = _raw_key(entry).decode("utf-8", "replace")
        raise ConfigProblem(f"the value of {name} is secret, and the token lacks read-secret")
    # A secret has no references: an error about one would quote a part of the secret.
    return entry.value.replace(b"${", b"$${")


def _raw_key(entry: Entry) -> bytes:
    return entry.key.encode("utf-8", "surrogateescape")


async def _read(kv: Keys, queries: Sequence[Query]) -> list[Result[Any]]:
    tasks = await _together([query.read(kv).fetch() for query in queries])
    return [task.result() for task in tasks]


Reads = list[asyncio.Task[Result[Any]]]


async def _together(
    reads: Iterable[Coroutine[Any, Any, Result[Any]]],
    attend: Callable[[Reads], Coroutine[Any, Any, None]] | None = None,
) -> Reads:
    """Run all reads to their end. The first failure cancels the others and is raised unchanged."""
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(each) for each in reads]
            if attend is not None:
                await attend(tasks)
    except BaseExceptionGroup as failures:
        raise failures.exceptions[0] from None
    return tasks


async def _end_with_the_first(reads: Reads) -> None:
    await asyncio.wait(reads, return_when=asyncio.FIRST_COMPLETED)
    for read in reads:
        read.cancel()
