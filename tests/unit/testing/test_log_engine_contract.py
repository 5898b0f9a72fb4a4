"""The engine in memory keeps the contract of log engines, and broken copies of it do not."""

import asyncio
import inspect
import selectors
from typing import Any

import pytest

from registry.hooks import AppendRefused
from registry.testing import memory_engine
from registry.testing.log_engine import LogEngineContract, new_log

SOURCE = inspect.getsource(memory_engine)
CHECK = "(epoch, first) != (self.epoch, self.end + 1)"
TAKE = "self.holder = h"
ADD = "self.entries += entries"
PAUSE = "await asyncio.sleep"

#: Part of a test's name -> a text in the engine, and a replacement that this test must notice.
DEFECTS = {
    "renewal_keeps": ("self.expires_s = now_s", "self.epoch += 1; self.expires_s = now_s"),
    "new_connection": ("self.logs.setdefault(name, LogInMemory())", "LogInMemory()"),
    "free_at_once": ("now_s + ttl_s", "now_s + (ttl_s or 1)"),
    "only_the_holder": ("if holder != self.holder", "if ttl_s and holder != self.holder"),
    "never_ends_early": ("now_s + ttl_s", "now_s + ttl_s * 0.8"),
    "latest_ttl": ("now_s + ttl_s", "self.expires_s or now_s + ttl_s"),
    "is_fenced": (CHECK, "first != self.end + 1"),
    "racing_claims": (TAKE, f"{PAUSE}(0); {TAKE}"),
    "racing_takeovers": ("now_s + ttl_s", "now_s + ttl_s * 4"),
    "unknown_log": ("not epoch or ", ""),
    "next_position": (CHECK, "epoch != self.epoch or first <= self.end"),
    "repeated_append": (CHECK, "self.trimmed < first <= self.end"),
    "racing_appends": (ADD, f"{PAUSE}(0); {ADD}"),
    "after_a_takeover": (ADD, f"{PAUSE}(0); {ADD}"),
    "largest_appends": (ADD, "self.entries += [entry[: 1 << 20] for entry in entries]"),
    "any_position": ("[start:stop]", "[0 if start < 4 else start : stop]"),
    "finished_append": (ADD, "asyncio.get_running_loop().call_soon(self.entries.extend, entries)"),
    "is_bounded": (" and size < _READ_BYTES", ""),
    "trim_deletes": ("raise LogTrimmed", "return []"),
    "earlier_append": ("while self.end <= after", "if True"),
    "at_the_end_waits": ("while self.end <= after", "while self.end < after"),
    "miss_no_append": ("await self._appended", f"{PAUSE}(0.001); await self._appended"),
    "whole_or_absent": (ADD, f"{ADD}[:128]; {PAUSE}(0.001); {ADD}[128:]"),
    "after_cancelled": ("self.trimmed = to", f"{PAUSE}(0.001); self.trimmed = to"),
    "close_ends": (
        "def close(self) -> None:",
        "def close(self) -> None:\n        self.expires_s = 0",
    ),
    "are_separate": ("setdefault(name,", "setdefault(name[:40],"),
    "any_value": ("Item(value, self", "Item(value[:-1], self"),
    "compares_the_version": ("version not in (None, present)", "version and version != present"),
    "compares_the_epoch": ("self.epoch or None", "self.epoch"),
    "racing_puts": ("self.puts += 1", f"{PAUSE}(0); self.puts += 1"),
    "never_repeats": ("self.puts += 1", "self.puts = present + 1"),
    "lists_a_prefix": ("key.startswith(prefix)", "prefix in key"),
    "to_one_log": ("setdefault(name,", "setdefault(name[:40],"),
    "names_the_host": ('host="memory"', ""),
}
TESTS = [name for name in vars(LogEngineContract) if name.startswith("test_")]


class SkippingSelector(selectors.SelectSelector):
    """Advances a clock instead of waiting."""

    now_s = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        if timeout is None:
            raise RuntimeError("the test waits forever")
        self.now_s += timeout
        return []


def run(test: str, source: str) -> None:
    module: dict[str, Any] = {}
    exec(source, module)

    async def main() -> None:
        async with new_log(module["MemoryEngine"]().open) as connect:
            await getattr(LogEngineContract(), test)(connect)

    selector = SkippingSelector()
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selector)) as runner:
        runner.get_loop().time = lambda: selector.now_s
        runner.run(main())


@pytest.mark.parametrize("test", TESTS)
def test_the_engine_in_memory_passes(test: str) -> None:
    run(test, SOURCE)


@pytest.mark.parametrize("test", TESTS)
def test_a_broken_engine_fails(test: str) -> None:
    [(text, replacement)] = [defect for part, defect in DEFECTS.items() if part in test]
    assert SOURCE.count(text) == 1
    with pytest.raises((AssertionError, pytest.fail.Exception, AppendRefused)):
        run(test, SOURCE.replace(text, replacement))
