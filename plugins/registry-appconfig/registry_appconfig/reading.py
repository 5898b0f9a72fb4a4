"""Read a consistent state of several keys, and wait for the next change.

The layers need several reads, and a write can happen between them. So they are read twice: if both
readings are equal, nothing changed in between. The returned index is the highest one of the first
reading, and any later change has a higher index.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from msgspec.structs import replace

from registry.http.queries import KvEntry, KvGet, KvList, ReadOptions, ReadResult, SecretValue

from .layers import ConfigProblem, Value, as_text, merge
from .references import KV, referenced_keys
from .settings import Settings

Query = KvList | KvGet

#: Maximum number of readings if keys change all the time; then the last one is used.
READINGS_MAX = 5

#: Maximum number of other keys that a configuration may refer to. Each needs a read, and another
#: one while waiting.
STORED_MAX = 256


class Agent(Protocol):
    async def read(self, query: Any, options: ReadOptions) -> ReadResult: ...


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The raw values of an application's configuration at one moment."""

    values: dict[str, Value]
    stored: dict[str, str | None]  # other keys that are referred to; None if missing
    #: The error, if the keys do not form a valid configuration.
    problem: ConfigProblem | None
    queries: tuple[Query, ...]
    #: Metadata of the reads, without a value. Wait for changes from its index on.
    meta: ReadResult


async def take_snapshot(
    agent: Agent, prefixes: Sequence[str], settings: Settings, options: ReadOptions
) -> Snapshot:
    """Read the layers with these prefixes, lowest first, and all keys that they refer to."""
    now = replace(options, min_index=0, wait_ms=0)
    layers = [
        KvList(prefix=prefix.encode("utf-8", "surrogateescape"), reveals=True)
        for prefix in prefixes
    ]
    queries: list[Query] = [*layers]
    results = await _read(agent, queries, now)
    for _ in range(READINGS_MAX):
        # References are known only after the values are read, and lead to values with more
        # references.
        while more := _Interpretation(prefixes, queries, results, settings).unread:
            results += await _read(agent, more, now)
            queries += more
        again = await _read(agent, queries, now)
        if [each.value for each in again] == [each.value for each in results]:
            break
        results = again
    else:
        # Each layer was read at its own index. Waiting from the lowest index misses no change.
        material = _Interpretation(prefixes, queries, results, settings)
        return material.snapshot(min(each.index for each in results))
    material = _Interpretation(prefixes, queries, results, settings)
    return material.snapshot(max(each.index for each in results))


async def wait_for_change(
    agent: Agent, snapshot: Snapshot, index: int, wait_ms: int, options: ReadOptions
) -> None:
    """Wait until a key or layer of the snapshot has a higher index, or the time is over."""
    waiting = replace(options, min_index=index, wait_ms=wait_ms)
    await _together([agent.read(query, waiting) for query in snapshot.queries], _end_with_the_first)


class _Interpretation:
    """Interprets the results of reads as layers and referenced keys."""

    def __init__(
        self,
        prefixes: Sequence[str],
        queries: Sequence[Query],
        results: Sequence[ReadResult],
        settings: Settings,
    ) -> None:
        self._queries, self._results = queries, results
        self._values: dict[str, Value] = {}
        self._stored: dict[str, str | None] = {}
        self._problem: ConfigProblem | None = None
        #: Keys that are referred to but not read yet.
        self.unread: list[KvGet] = []
        try:
            self._interpret(prefixes, settings)
        except ConfigProblem as problem:
            self._problem = problem

    def _interpret(self, prefixes: Sequence[str], settings: Settings) -> None:
        found = [
            [(key, _value(key, entry)) for key, entry in result.value] for result in self._layers()
        ]
        self._values = merge(zip(prefixes, found, strict=True), settings.separator)
        for query, result in zip(self._queries, self._results, strict=True):
            if isinstance(query, KvGet):
                key, entry = query.key.decode(), result.value
                self._stored[key] = (
                    None
                    if entry is None
                    else as_text(_value(query.key, entry), f"the value of {key}")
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
        self.unread = [KvGet(key=path.encode(), reveals=True) for path in sorted(paths) if path]

    def _layers(self) -> list[ReadResult]:
        pairs = zip(self._queries, self._results, strict=True)
        return [result for query, result in pairs if isinstance(query, KvList)]

    def snapshot(self, index: int) -> Snapshot:
        results = self._results
        meta = ReadResult(
            index=index,
            value=None,
            known_leader=all(each.known_leader for each in results),
            last_contact_ms=max(each.last_contact_ms for each in results),
            filtered=max(each.filtered for each in results),
        )
        return Snapshot(self._values, self._stored, self._problem, tuple(self._queries), meta)


def _value(key: bytes, entry: KvEntry) -> bytes:
    """Return the value of an entry. Raises `ConfigProblem` for a hidden secret."""
    if not isinstance(entry.value, SecretValue):
        return entry.value
    if not entry.value.plain:
        name = key.decode("utf-8", "replace")
        raise ConfigProblem(f"the value of {name} is secret, and the token lacks read-secret")
    # A secret has no references: an error about one would quote a part of the secret.
    return entry.value.plain.replace(b"${", b"$${")


async def _read(agent: Agent, queries: Sequence[Query], options: ReadOptions) -> list[ReadResult]:
    tasks = await _together([agent.read(query, options) for query in queries])
    return [task.result() for task in tasks]


Reads = list[asyncio.Task[ReadResult]]


async def _together(
    reads: Iterable[Coroutine[Any, Any, ReadResult]],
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
