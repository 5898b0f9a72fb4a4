"""The log engines: `LogInMemory` in a process of its own, behind calls that can go wrong."""

import asyncio
import copy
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

#: etcd has no standbys, and so no generations.
_ETCD = EngineDescription(host="etcd")


class Mishap(enum.Enum):
    """What can happen to one call."""

    REFUSED = "refused"  # an error, and no effect
    LOST = "lost"  # no answer, and no effect
    REPLY_LOST = "reply lost"  # an error after the effect
    LATE = "late"  # an error, and the effect much later
    DUPLICATED = "duplicated"  # the answer is that of the second copy
    SLOW = "slow"
    REPLY_SLOW = "reply slow"


class Database:
    """One host of the engines, with its logs by engine and name."""

    def __init__(self, host: str, generation: int) -> None:
        self.description = EngineDescription(host=host, generation=generation)
        self.logs: defaultdict[tuple[str, str], LogInMemory] = defaultdict(LogInMemory)
        #: The hosts that have ever appended here.
        self.writers: set[str] = set()

    def copy(self, host: str, generation: int) -> Database:
        """A standby or a backup, which receives nothing from now on."""
        other = Database(host, generation)
        for key, log in self.logs.items():
            other.logs[key] = twin = copy.copy(log)
            twin.entries, twin.items = list(log.entries), dict(log.items)
        return other


class _Call(NamedTuple):
    caller: Host
    database: Database
    key: tuple[str, str]  # engine and name of the log
    method: str
    arguments: tuple[Any, ...]
    mishap: Mishap | None
    answer: asyncio.Future[Any]


class Engines:
    """All logs of a run. In "etcd", a holder cannot renew a lease that has expired."""

    def __init__(self, host: Host) -> None:
        self.process = Process(host)
        self._scheduler = host.scheduler
        self._rng = host.rng
        self.primary = Database("db1", 1)
        #: Whether a database has lost entries, or a server was led to a wrong one.
        self.has_misled = False
        self._detours: dict[Host, Database] = {}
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
        return caller in self._detours or any(caller in rule[0] for rule in self._rules)

    def standby(self) -> Database:
        """A copy of the primary as it is now, with the generation that a promotion gives it."""
        generation = self.primary.description.generation + 1
        return self.primary.copy(f"db{generation}", generation)

    def promote(self, database: Database) -> None:
        self._scheduler.note("database promoted", database.description.host)
        self.primary = database
        self._end_connections()

    @contextmanager
    def detoured(self, callers: Sequence[Host], database: Database) -> Iterator[None]:
        """Lead the calls of these hosts to another database than the primary."""
        self._detours = dict.fromkeys(callers, database)
        self.has_misled = True
        self._end_connections()
        try:
            yield
        finally:
            self._detours = {}
            self._end_connections()

    def _database_of(self, caller: Host) -> Database:
        return self._detours.get(caller, self.primary)

    def _end_connections(self) -> None:
        for key in list(self._waiting):
            self._wake(key)

    def _wake(self, key: tuple[str, str]) -> None:
        for waiting in self._waiting.pop(key, ()):
            self._serve(waiting)

    async def call(self, key: tuple[str, str], method: str, *arguments: Any) -> Any:
        """Runs in the caller's process. A request that was sent outlives its caller."""
        caller = current_process()
        mishap = self._mishap(caller.host, method)
        answer = caller.create_future()
        if mishap is Mishap.LOST:
            await answer
        if mishap is not Mishap.REFUSED:
            database = self._database_of(caller.host)
            self._send(_Call(caller.host, database, key, method, arguments, mishap, answer))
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
        caller, database, key, method, arguments, mishap, answer = call
        if database is not self._database_of(caller):
            result: Any = ConnectionError(f"{database.description.host} closed the connection")
        elif method == "wait" and database.logs[key].end <= arguments[0]:
            if not answer.done():
                self._waiting[key].append(call)
            return
        else:
            result = self._execute(database, key, method, arguments)
        if method == "append" and result is None:
            database.writers.add(caller.name)
            self._wake(key)
        if mishap is Mishap.DUPLICATED:
            self._send(call._replace(mishap=None))
            return
        if mishap is Mishap.REPLY_LOST:
            result = ConnectionError("the reply was lost")
        arrives_s = self._scheduler.now_s + self._delay_s(is_slow=mishap is Mishap.REPLY_SLOW)
        self._scheduler.at(arrives_s, lambda: None if answer.done() else answer.set_result(result))

    def _execute(
        self, database: Database, key: tuple[str, str], method: str, arguments: tuple[Any, ...]
    ) -> Any:
        log = database.logs[key]
        log.description = database.description if key[0] == "postgres" else _ETCD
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
        self._call = engines.call
        self._key = (engine, name)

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
