"""The log engines: `LogInMemory` in a process of its own, behind calls that can go wrong."""

from __future__ import annotations

import asyncio
import enum
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from registry.hooks import AppendRefused, EngineDescription, Item, LogTrimmed
from registry.testing.memory_engine import LogInMemory
from simulation.world.host import Host
from simulation.world.process import Process, current_process

ENGINES = ("postgres", "etcd")

#: Longer than a lease and the time limit of a call together.
_LATE_S_MAX = 7.0


class Mishap(enum.Enum):
    """What can happen to one call."""

    REFUSED = "refused"  # an error, and no effect
    LOST = "lost"  # no answer, and no effect
    REPLY_LOST = "reply lost"  # an error after the effect
    LATE = "late"  # an error, and the effect much later
    DUPLICATED = "duplicated"  # the answer is that of the second copy
    SLOW = "slow"
    REPLY_SLOW = "reply slow"


class _Call(NamedTuple):
    key: tuple[str, str]  # engine and name of the log
    method: str
    arguments: tuple[Any, ...]
    mishap: Mishap | None
    answer: asyncio.Future[Any]


class Engines:
    """All logs of a run. In "etcd", a holder cannot renew a lease that has expired."""

    def __init__(self, host: Host) -> None:
        self.process, self._scheduler, self._rng = Process(host), host.scheduler, host.rng
        self.logs: defaultdict[tuple[str, str], LogInMemory] = defaultdict(LogInMemory)
        self._rules: list[tuple[list[Host], Mishap, str, float]] = []
        self._waiting: defaultdict[tuple[str, str], list[_Call]] = defaultdict(list)

    @contextmanager
    def disturbed(
        self, callers: Iterable[Host], mishap: Mishap, method: str = "", share: float = 1
    ) -> Iterator[None]:
        """Disturb a share of the calls of one method, or of all methods."""
        self._rules.append(rule := (list(callers), mishap, method, share))
        try:
            yield
        finally:
            self._rules.remove(rule)

    def is_disturbed(self, caller: Host) -> bool:
        return any(caller in rule[0] for rule in self._rules)

    async def call(self, key: tuple[str, str], method: str, *arguments: Any) -> Any:
        """Runs in the caller's process. A request that was sent outlives its caller."""
        caller = current_process()
        mishap, answer = self._mishap(caller.host, method), caller.create_future()
        if mishap is Mishap.LOST:
            await answer
        if mishap is not Mishap.REFUSED:
            self._send(_Call(key, method, arguments, mishap, answer))
        if mishap in (Mishap.REFUSED, Mishap.LATE):
            await asyncio.sleep(self._delay_s(is_slow=False))
            raise ConnectionError(f"the call was {mishap.value}")
        if isinstance(result := await answer, Exception):
            raise result
        return result

    def _mishap(self, caller: Host, method: str) -> Mishap | None:
        for callers, mishap, only, share in self._rules:
            if caller in callers and only in ("", method) and self._rng.random() < share:
                self._scheduler.note(f"engine {method} {mishap.value}", caller.name)
                return mishap
        return None

    def _delay_s(self, *, is_slow: bool) -> float:
        return 0.0002 + self._rng.random() ** 2 * (_LATE_S_MAX if is_slow else 0.002)

    def _send(self, call: _Call) -> None:
        delay_s = self._delay_s(is_slow=call.mishap in (Mishap.SLOW, Mishap.LATE))
        self.process.call_later(delay_s, self._serve, call)

    def _serve(self, call: _Call) -> None:
        """Only `wait` would suspend, so this needs no task."""
        key, method, arguments, mishap, answer = call
        if method == "wait" and self.logs[key].end <= arguments[0]:
            if not answer.done():
                self._waiting[key].append(call)
            return
        result = self._execute(key, method, arguments)
        if method == "append":
            for waiting in self._waiting.pop(key, ()):
                self._serve(waiting)
        if mishap is Mishap.DUPLICATED:
            self._send(call._replace(mishap=None))
            return
        if mishap is Mishap.REPLY_LOST:
            result = ConnectionError("the reply was lost")
        arrives_s = self._scheduler.now_s + self._delay_s(is_slow=mishap is Mishap.REPLY_SLOW)
        self._scheduler.at(arrives_s, lambda: None if answer.done() else answer.set_result(result))

    def _execute(self, key: tuple[str, str], method: str, arguments: tuple[Any, ...]) -> Any:
        log = self.logs[key]
        self._scheduler.record(repr((method, arguments)).encode())
        if method == "claim" and key[0] == "etcd" and log.expires_s <= self.process.time():
            log.holder = ""
        if method == "append" and arguments[0] < log.epoch:
            self._scheduler.note("append of an old epoch")
        if method == "trim":
            self._scheduler.note("engine trimmed")
        conditions = dict(zip(("version", "epoch"), arguments[2:], strict=False))
        try:
            if method == "put":
                log.put(*arguments[:2], **conditions).send(None)
            getattr(log, method)(*arguments).send(None)
        except StopIteration as end:
            result = end.value
        except (AppendRefused, LogTrimmed) as refusal:
            return refusal
        return result[: self._rng.choice((1, 8, None))] if method == "read" else result


class RemoteLog:
    """Implements `registry.hooks.ExternalLog`."""

    def __init__(self, engines: Engines, engine: str, name: str) -> None:
        self._call, self._key = engines.call, (engine, name)

    async def claim(self, holder: str, ttl_s: float) -> int:
        return int(await self._call(self._key, "claim", holder, ttl_s))

    async def append(self, epoch: int, first: int, entries: Sequence[bytes]) -> None:
        await self._call(self._key, "append", epoch, first, entries)

    async def read(self, first: int) -> Sequence[bytes]:
        return list(await self._call(self._key, "read", first))

    async def wait(self, after: int) -> None:
        await self._call(self._key, "wait", after)

    async def trim(self, to: int) -> None:
        await self._call(self._key, "trim", to)

    async def get(self, key: str) -> Item | None:
        item: Item | None = await self._call(self._key, "get", key)
        return item

    async def put(
        self, key: str, value: bytes, *, version: int | None = None, epoch: int | None = None
    ) -> int:
        return int(await self._call(self._key, "put", key, value, version, epoch))

    async def delete(self, key: str) -> None:
        await self._call(self._key, "delete", key)

    async def versions(self, prefix: str) -> Mapping[str, int]:
        return dict(await self._call(self._key, "versions", prefix))

    async def describe(self) -> EngineDescription:
        description: EngineDescription = await self._call(self._key, "describe")
        return description

    async def close(self) -> None:
        """There is no connection."""
