"""The contract of `registry.hooks.ExternalLog` as a pytest class, for the plugins of log engines.

Usage, in a test module of the engine, with `asyncio_mode = "auto"` of pytest-asyncio:

    from registry.testing.log_engine import LogEngineContract

    class TestMyEngine(LogEngineContract):
        @pytest.fixture
        def open_log(self, settings):
            return lambda name: MyLog(settings, name)

Each call of `open_log` stands for another server, so its result has its own connections. The tests
use new names and close the logs; they can share one running engine. They cannot restart the engine
or cut its connections: the plugin's own tests must show durability and reconnection.
"""

import asyncio
import random
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import ClassVar

import pytest

from registry.hooks import AppendRefused, EngineDescription, ExternalLog, Item, LogTrimmed

APPEND_ENTRIES_MAX = 256
APPEND_BYTES_MAX = (11 << 20) // 10
READ_BYTES_MAX = 8 << 20
ITEM_BYTES_MAX = 1 << 20

_LONG_S = 600.0  # the TTL of a claim that must outlast the test
_PATIENCE_S = 20.0  # time limit for an expected event, generous for busy machines

#: Delays after which calls are cancelled, chosen to hit each stage from connecting to answering.
_CANCEL_AFTER_S = (0, 0.0002, 0.001, 0.002, 0.004, 0.008, 0.016)

#: A function that opens another connection to the test's log, as another server would. An optional
#: name suffix selects a different log.
Connect = Callable[..., ExternalLog]


@asynccontextmanager
async def new_log(open_log: Callable[[str], ExternalLog]) -> AsyncIterator[Connect]:
    """Yield a `Connect` for a new log with a realistic name. Close its connections at the end."""
    name = f"{uuid.uuid4()}-1-0123456789ab"
    async with AsyncExitStack() as stack:

        def connect(suffix: str = "") -> ExternalLog:
            log = open_log(name + suffix)
            stack.push_async_callback(log.close)
            return log

        yield connect


async def read_all(log: ExternalLog, first: int = 1) -> list[bytes]:
    entries: list[bytes] = []
    while found := await log.read(first + len(entries)):
        assert all(isinstance(entry, bytes) for entry in found)
        assert sum(map(len, found)) <= READ_BYTES_MAX
        entries += found
    return entries


async def _fill(log: ExternalLog, *batches: Sequence[bytes]) -> ExternalLog:
    """Let the holder "a" claim an empty log and append the batches."""
    assert await log.claim("a", _LONG_S) == 1
    first = 1
    for batch in batches:
        await log.append(1, first, batch)
        first += len(batch)
    return log


async def _is_taken(append: Awaitable[None]) -> bool:
    try:
        await append
    except AppendRefused:
        return False
    return True


async def _returns_within(limit_s: float, call: Awaitable[object]) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            await call
        return True
    return False


def _now_s() -> float:
    return asyncio.get_running_loop().time()


class LogEngineContract:
    """Subclass this, and give it the fixture `open_log`."""

    #: The TTL of the claims that tests let expire. Raise it if the engine has a higher minimum.
    ttl_s: ClassVar[float] = 0.4

    @pytest.fixture
    async def connect(self, open_log: Callable[[str], ExternalLog]) -> AsyncIterator[Connect]:
        async with new_log(open_log) as connect:
            yield connect

    async def _take_over(self, log: ExternalLog, holder: str) -> int:
        """Keep trying to claim the log for three times `ttl_s`. Returns the epoch, or 0."""
        for _ in range(30):
            if epoch := await log.claim(holder, _LONG_S):
                return epoch
            await asyncio.sleep(self.ttl_s / 10)
        return 0

    # -- claims ------------------------------------------------------------------------------

    async def test_a_renewal_keeps_the_epoch(self, connect: Connect) -> None:
        log = connect()
        rival = connect()
        for _ in range(3):
            assert await log.claim("a", _LONG_S) == 1
            assert await rival.claim("b", _LONG_S) == 0
            # a claim belongs to the holder's name, not to its connection
            assert await log.claim("c", _LONG_S) == 0

    async def test_a_holder_continues_on_a_new_connection(self, connect: Connect) -> None:
        await _fill(connect(), [b"1"])
        await connect().append(1, 2, [b"2"])
        assert await connect().claim("a", _LONG_S) == 1
        assert await connect().claim("a", 0) == 0
        assert await connect().claim("b", _LONG_S) == 2

    async def test_a_released_claim_is_free_at_once(self, connect: Connect) -> None:
        logs = {"a": connect(), "b": connect()}
        for epoch, holder in enumerate("abab", 1):
            assert await logs[holder].claim(holder, _LONG_S) == epoch
            assert await logs[holder].claim(holder, 0) == 0

    async def test_only_the_holder_releases_a_claim(self, connect: Connect) -> None:
        log = connect()
        rival = connect()
        assert await rival.claim("b", 0) == 0
        assert await rival.claim("b", _LONG_S) == 1
        assert await rival.claim("b", 0) == 0
        assert await log.claim("a", _LONG_S) == 2
        assert await rival.claim("b", 0) == await log.claim("b", 0) == 0
        assert await rival.claim("c", _LONG_S) == 0
        await log.append(2, 1, [b"1"])

    async def test_a_claim_never_ends_early(self, connect: Connect) -> None:
        log = connect()
        rival = connect()
        renewed_s = _now_s()
        assert await log.claim("a", self.ttl_s) == 1
        for _ in range(5):
            await asyncio.sleep(self.ttl_s / 3)
            if await rival.claim("b", _LONG_S):
                break  # the machine has stalled, so the claim may rightly have expired
            renewed_s = _now_s()
            assert await log.claim("a", self.ttl_s)
        assert await self._take_over(rival, "b")
        assert _now_s() >= renewed_s + self.ttl_s

    async def test_the_holders_latest_ttl_counts(self, connect: Connect) -> None:
        log = connect()
        rival = connect()
        assert await log.claim("a", self.ttl_s)
        assert await log.claim("a", _LONG_S)
        for _ in range(4):
            assert await rival.claim("b", self.ttl_s) == 0
            await asyncio.sleep(self.ttl_s / 2)

    async def test_a_paused_holder_is_fenced(self, connect: Connect) -> None:
        paused = connect()
        rival = connect()
        await _fill(paused, [b"1"])
        assert await paused.claim("a", self.ttl_s) == 1
        assert await self._take_over(rival, "b") == 2
        assert not await _is_taken(paused.append(1, 2, [b"late"]))
        assert await paused.claim("a", self.ttl_s) == 0
        await rival.append(2, 2, [b"2"])
        assert not await _is_taken(paused.append(1, 3, [b"late"]))
        assert await read_all(paused) == [b"1", b"2"]

    async def test_one_of_racing_claims_wins(self, connect: Connect) -> None:
        logs = {holder: connect() for holder in "abcd"}
        for epoch in range(1, 6):
            names = {f"{holder}{epoch}": log for holder, log in logs.items()}
            found = await asyncio.gather(*(log.claim(name, _LONG_S) for name, log in names.items()))
            assert sorted(found) == [0, 0, 0, epoch]
            winner = list(names)[found.index(epoch)]
            await names[winner].claim(winner, 0)

    async def test_one_of_racing_takeovers_wins(self, connect: Connect) -> None:
        assert await connect().claim("a", self.ttl_s) == 1
        found = await asyncio.gather(*(self._take_over(connect(), name) for name in "bcd"))
        assert sorted(found) == [0, 0, 2]

    # -- appends -----------------------------------------------------------------------------

    async def test_an_unknown_log_is_empty_and_has_no_epoch(self, connect: Connect) -> None:
        log = connect()
        assert not await log.read(1)
        for epoch in (0, 1):
            assert not await _is_taken(log.append(epoch, 1, [b"1"]))
        assert not await log.read(1)

    async def test_an_append_needs_the_epoch_and_the_next_position(self, connect: Connect) -> None:
        log = await _fill(connect(), [b"1", b"2"])
        for epoch, first in [(0, 3), (2, 3), (1, 1), (1, 2), (1, 4)]:
            assert not await _is_taken(log.append(epoch, first, [b"x", b"y", b"z"]))
        await log.append(1, 3, [b"3"])
        assert await read_all(log) == [b"1", b"2", b"3"]

    async def test_a_repeated_append_is_refused(self, connect: Connect) -> None:
        log = await _fill(connect(), [b"1"])
        assert not await _is_taken(log.append(1, 1, [b"1"]))
        await log.append(1, 2, [b"2"])
        await log.trim(1)
        assert not await _is_taken(log.append(1, 1, [b"1"]))
        assert await read_all(log, 2) == [b"2"]

    async def test_one_of_racing_appends_wins(self, connect: Connect) -> None:
        log = await _fill(connect())
        logs = [log, log, connect(), connect()]
        first = 1
        batches = [[b"%d" % count] * count for count in range(1, 5)]
        for _ in range(10):
            calls = [each.append(1, first, batches[at]) for at, each in enumerate(logs)]
            taken = await asyncio.gather(*map(_is_taken, calls))
            assert sum(taken) == 1
            batch = batches[taken.index(True)]
            assert await read_all(log, first) == batch
            first += len(batch)

    async def test_no_append_lands_after_a_takeover(self, connect: Connect) -> None:
        old = await _fill(connect())
        new = connect()
        first = 1

        async def take(log: ExternalLog, holder: str, first: int) -> list[bytes]:
            assert await log.claim(holder, _LONG_S)
            return await read_all(log, first)

        for epoch in range(1, 21):
            await old.claim("ba"[epoch % 2], 0)
            is_taken, seen = await asyncio.gather(
                _is_taken(old.append(epoch, first, [b"x"])), take(new, "ab"[epoch % 2], first)
            )
            assert seen == await read_all(new, first) == [b"x"] * is_taken
            old, new, first = new, old, first + is_taken

    async def test_the_largest_appends_fit(self, connect: Connect) -> None:
        noise = random.Random(1).randbytes
        many = [noise(APPEND_BYTES_MAX // APPEND_ENTRIES_MAX) for _ in range(APPEND_ENTRIES_MAX)]
        large = noise(APPEND_BYTES_MAX)
        await _fill(connect(), many, [large])
        is_equal = await read_all(connect()) == [*many, large]
        assert is_equal  # compared beforehand, because pytest would take minutes to show a diff

    # -- reads and trimming ------------------------------------------------------------------

    async def test_a_read_starts_at_any_position(self, connect: Connect) -> None:
        entries = [b"", b"\x00", bytes(range(256)), b"", *(b"%d" % at for at in range(16))]
        await _fill(connect(), entries[:4], entries[4:5], entries[5:16], entries[16:])
        reader = connect()
        for first in (*range(len(entries) + 2, 0, -1), 1 << 40):
            assert await read_all(reader, first) == entries[first - 1 :]

    async def test_a_read_sees_each_finished_append(self, connect: Connect) -> None:
        log = await _fill(connect())
        reader = connect()
        for position in range(1, 21):
            assert not await reader.read(position)
            await log.append(1, position, [b"%d" % position])
            assert list(await reader.read(position)) == [b"%d" % position]

    async def test_a_read_is_bounded(self, connect: Connect) -> None:
        sizes = [1] * 3 + [1 << 20] * 9
        await _fill(connect(), *([bytes(size)] for size in sizes))
        assert [len(entry) for entry in await read_all(connect())] == sizes

    async def test_trim_deletes_only_up_to_its_position(self, connect: Connect) -> None:
        log = await _fill(connect(), [b"1", b"2"], [b"3", b"4"], [b"5"])
        reader = connect()
        for to in (3, 3, 1):
            await log.trim(to)
            for first in (1, 2):
                with pytest.raises(LogTrimmed):
                    await reader.read(first)
            with suppress(LogTrimmed):
                assert await read_all(reader, 3) == [b"3", b"4", b"5"]
            assert await read_all(reader, 4) == [b"4", b"5"]
        await log.trim(4)
        with pytest.raises(LogTrimmed):
            await reader.read(4)
        await log.append(1, 6, [b"6"])
        assert await read_all(reader, 5) == [b"5", b"6"]

    # -- waits -------------------------------------------------------------------------------

    async def test_a_wait_returns_for_an_earlier_append(self, connect: Connect) -> None:
        log = await _fill(connect(), [b"1"], [b"2", b"3"])
        reader = connect()
        await log.trim(1)
        for after in (2, 2, 1, 0):
            assert await _returns_within(_PATIENCE_S, reader.wait(after))

    async def test_a_wait_at_the_end_waits(self, connect: Connect) -> None:
        log = await _fill(connect(), [b"1", b"2"])
        for _ in range(2):  # twice, because the first timeout may hit while still connecting
            for _ in range(5):
                if not await _returns_within(self.ttl_s / 2, log.wait(2)):
                    break
            else:
                pytest.fail("`wait` always returns early, so followers would poll")

    async def test_waits_miss_no_append(self, connect: Connect) -> None:
        log = connect()
        reader = connect()

        async def follow(follower: ExternalLog, position: int) -> None:
            while not await follower.read(position):
                await follower.wait(position - 1)

        async def write(position: int, delay_s: float) -> None:
            await asyncio.sleep(delay_s)
            await log.append(await log.claim("a", _LONG_S), position, [b"x"])

        for position, delay_s in enumerate(_CANCEL_AFTER_S[::-1] * 4, 1):
            followers = [follow(each, position) for each in (reader, reader, log)]
            everything = asyncio.gather(*followers, write(position, delay_s))
            assert await _returns_within(_PATIENCE_S, everything)
            await _returns_within(delay_s, reader.wait(position))

    # -- items -------------------------------------------------------------------------------

    async def test_an_item_needs_no_claim_and_keeps_any_value(self, connect: Connect) -> None:
        log = connect()
        reader = connect()
        previous = 0
        assert await reader.get("a/b-1.c") is None
        for value in (b"", b"\x00", b"\x00", random.Random(1).randbytes(ITEM_BYTES_MAX)):
            version = await log.put("a/b-1.c", value)
            is_equal = await reader.get("a/b-1.c") == Item(value, version)
            assert is_equal
            assert version > previous
            previous = version
        assert not await log.read(1)
        assert await log.claim("a", _LONG_S) == 1

    async def test_a_put_compares_the_version(self, connect: Connect) -> None:
        log = connect()
        assert await log.put("key", b"x", version=1) == 0
        first = await log.put("key", b"1", version=0)
        await log.put("other", b"x")
        second = await log.put("key", b"2", version=first)
        for wrong in (0, first, second + 1):
            assert await log.put("key", b"x", version=wrong) == 0
        assert await log.get("key") == Item(b"2", second)

    async def test_a_put_compares_the_epoch(self, connect: Connect) -> None:
        log = connect()
        for epoch in (0, 1):
            assert await log.put("key", b"x", epoch=epoch) == 0
        version = await log.put("key", b"1", epoch=await log.claim("a", _LONG_S))
        await log.claim("a", 0)
        assert await connect().claim("b", _LONG_S) == 2
        for key in ("key", "new"):
            assert await log.put(key, b"x", epoch=1) == await log.put(key, b"x", epoch=3) == 0
        assert await log.put("key", b"x", epoch=1, version=version) == 0
        assert await log.put("key", b"x", epoch=2, version=0) == 0
        assert await log.versions("") == {"key": version}
        assert await log.put("key", b"2", epoch=2, version=version) > version

    async def test_one_of_racing_puts_wins(self, connect: Connect) -> None:
        logs = [connect() for _ in range(4)]
        version = 0
        for _ in range(5):
            calls = [log.put("key", b"%d" % at, version=version) for at, log in enumerate(logs)]
            found = await asyncio.gather(*calls)
            assert found.count(0) == 3
            version = max(found)
            assert await logs[0].get("key") == Item(b"%d" % found.index(version), version)

    async def test_a_deleted_item_never_repeats_a_version(self, connect: Connect) -> None:
        log = connect()
        await log.delete("key")
        old = await log.put("key", b"1")
        other = await log.put("key/1", b"x")
        await log.delete("key")
        assert await log.get("key") is None
        assert await log.versions("") == {"key/1": other}
        assert await log.put("key", b"x", version=old) == 0
        assert await log.put("key", b"2", version=0) > old

    async def test_versions_lists_a_prefix(self, connect: Connect) -> None:
        log = await _fill(connect(), [b"1"], [b"2"])
        keys = ["a", "a-b", "a.b", "a/", "a/1", "a/z/z", "a0", "b/a/", "claim", "end", "epoch"]
        written = {key: await log.put(key, b"x") for key in keys}
        await log.trim(1)
        for prefix in ("", "a", "a.", "a/", "a/1", "z"):
            wanted = {key: written[key] for key in keys if key.startswith(prefix)}
            assert await log.versions(prefix) == wanted
        await log.append(await log.claim("a", _LONG_S), 3, [b"3"])

    async def test_items_belong_to_one_log(self, connect: Connect) -> None:
        log = connect()
        other = connect("0")
        version = await log.put("key", b"1")
        assert not await other.versions("")
        assert await other.put("key", b"x", version=0)
        await other.delete("key")
        assert await log.get("key") == Item(b"1", version)

    async def test_a_description_names_the_host(self, connect: Connect) -> None:
        description = await connect().describe()
        assert isinstance(description, EngineDescription)
        assert description.host

    # -- cancelling and closing --------------------------------------------------------------

    async def test_a_cancelled_append_is_whole_or_absent(self, connect: Connect) -> None:
        log = await _fill(connect())
        entries = list[bytes]()
        for limit_s in _CANCEL_AFTER_S:
            first = len(entries) + 1
            batch = [b"%d" % at for at in range(first, first + APPEND_ENTRIES_MAX)]
            await _returns_within(limit_s, log.append(1, first, batch))
            await _is_taken(log.append(1, first, batch))
            entries += batch
            assert await read_all(log) == entries

    async def test_calls_work_after_cancelled_ones(self, connect: Connect) -> None:
        log = await _fill(connect(), *([b"%d" % at] for at in range(1, 10)))
        for to, limit_s in enumerate(_CANCEL_AFTER_S, 1):
            for call in (log.read(8), log.claim("b", _LONG_S), log.wait(9), log.trim(to)):
                await _returns_within(limit_s, call)
            async with asyncio.timeout(_PATIENCE_S):
                assert await read_all(log, 9) == [b"9"]
                assert await log.claim("a", _LONG_S) == 1
                await log.wait(8)
                await log.trim(to)
            with pytest.raises(LogTrimmed):
                await log.read(to)

    async def test_close_ends_tasks_and_keeps_claim_and_entries(self, connect: Connect) -> None:
        tasks = asyncio.all_tasks()
        await connect().close()  # closing a log that was never used must work
        log = await _fill(connect(), [b"1"])
        await _returns_within(self.ttl_s / 4, log.wait(1))
        await log.close()
        if left := asyncio.all_tasks() - tasks:
            assert not (await asyncio.wait(left, timeout=_PATIENCE_S))[1]
        rival = connect()
        assert await rival.claim("b", _LONG_S) == 0
        assert await read_all(rival) == [b"1"]

    async def test_logs_are_separate(self, connect: Connect) -> None:
        log = await _fill(connect(), [b"1"], [b"2"], [b"3"])
        others = [await _fill(connect(suffix), [b"x"], [b"y"]) for suffix in ("0", "-1")]
        await log.trim(2)
        await log.claim("a", 0)
        assert await read_all(log, 3) == [b"3"]
        for other in others:
            assert await read_all(other) == [b"x", b"y"]
            assert await other.claim("b", _LONG_S) == 0
