"""Measures what code costs without a clock, so that a busy machine does not change the result."""

import asyncio
import sys
import threading
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

import re2

#: RE2 cannot be interrupted. A match with more steps is counted, but does not run.
_RUN_STEPS_MAX = 100_000_000


@dataclass(slots=True)
class Work:
    """What all threads have done during a `with` block."""

    calls: int = 0  # of Python's functions and of built-in ones
    peak_bytes: int = 0  # the most that Python has allocated at one time
    pattern_characters: int = 0  # the length of the patterns that RE2 was asked to compile
    #: RE2's worst case in time and memory, which `tracemalloc` does not see: instructions times
    #: groups times the length of the text.
    match_steps: int = 0
    matches_on_loop: int = 0  # the matches that ran in the thread of an event loop


class WorkMeter:
    def __init__(self) -> None:
        self.work = Work()

    @contextmanager
    def measure(self) -> Iterator[Work]:
        self.work = work = Work()
        tracemalloc.reset_peak()
        before, _ = tracemalloc.get_traced_memory()
        yield work
        self.work = Work()
        work.peak_bytes = tracemalloc.get_traced_memory()[1] - before


@contextmanager
def work_meter(*, in_this_thread: bool = True) -> Iterator[WorkMeter]:
    """Yield a meter. It counts the calls of the threads that start later, and of this thread."""
    meter = WorkMeter()
    compile_program = re2._Regexp.__init__
    search = re2._Regexp.search
    is_open = True

    def count(frame: object, event: str, argument: object) -> None:
        if not is_open:  # a thread of a pool outlives the test
            sys.setprofile(None)
        elif event in ("call", "c_call"):
            meter.work.calls += 1

    def counted_compile(program: Any, pattern: str, options: Any) -> None:
        meter.work.pattern_characters += len(pattern)
        compile_program(program, pattern, options)

    def counted_search(program: Any, text: str) -> Any:
        steps = program.programsize * (1 + program.groups) * len(text)
        meter.work.match_steps += steps
        with suppress(RuntimeError):
            asyncio.get_running_loop()
            meter.work.matches_on_loop += 1
        return search(program, text) if steps <= _RUN_STEPS_MAX else None

    tracemalloc.start()
    threading.setprofile(count)
    sys.setprofile(count if in_this_thread else None)
    try:
        with patch.multiple(re2._Regexp, __init__=counted_compile, search=counted_search):
            yield meter
    finally:
        is_open = False
        sys.setprofile(None)
        threading.setprofile(None)
        tracemalloc.stop()


@contextmanager
def calls_per_iteration() -> Iterator[list[int]]:
    """Count this thread's function calls in each iteration of its event loop.

    Code that limits its own time makes fewer calls on a busy machine, so an upper bound holds.
    """
    calls = [0]
    handle: asyncio.Handle
    loop = asyncio.get_running_loop()

    def count(frame: object, event: str, argument: object) -> None:
        calls[-1] += event in ("call", "c_call")

    def begin_iteration() -> None:
        nonlocal handle
        calls.append(0)
        handle = loop.call_soon(begin_iteration)

    handle = loop.call_soon(begin_iteration)
    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(None)
        handle.cancel()
