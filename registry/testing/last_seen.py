"""Describes what the condition of a wait saw, for the error message after a timeout.

A condition such as `lambda: count(agent) == 3` returns only False. So its last try is traced,
and the message gets the result of `count`.
"""

import inspect
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from operator import attrgetter
from types import FrameType, SimpleNamespace
from typing import override

_CHARACTERS_MAX = 1000


class LastSeen:
    """Its text lists the results of the functions that a condition called, and its variables."""

    def __init__(self, condition: Callable[[], object]) -> None:
        function = condition.func if isinstance(condition, partial) else condition
        self._code = getattr(function, "__code__", None)
        self._values: dict[str, object] = {}
        self._variables: dict[str, object] = {}

    @contextmanager
    def tracing(self) -> Iterator[None]:
        """Call the condition in this block."""
        sys.setprofile(self._note)
        try:
            yield
        finally:
            sys.setprofile(None)

    def _note(self, frame: FrameType, event: str, result: object) -> None:
        if event != "return":
            return
        if frame.f_code is self._code:
            self._variables = dict(frame.f_locals)
        elif self._is_condition(frame.f_back) and not frame.f_code.co_name.startswith(("<", "__")):
            self._values[f"{frame.f_code.co_name}()"] = result

    def _is_condition(self, frame: FrameType | None) -> bool:
        """Return whether the frame runs the condition, or a comprehension in it."""
        return bool(frame and self._code and frame.f_code in (self._code, *self._code.co_consts))

    def _named_values(self) -> Iterator[tuple[str, object]]:
        """Yield each variable with the attributes that the source reads, such as `driver.term`."""
        source = ""
        with suppress(OSError):
            source = inspect.getsource(self._code) if self._code else ""
        for name in re.findall(r"\w+(?:\.\w+)*", source):
            with suppress(Exception):  # most words are not variables
                value = attrgetter(name)(SimpleNamespace(**self._variables))
                if not callable(value):
                    yield name, value

    @override
    def __str__(self) -> str:
        values = self._values | dict(self._named_values())
        return "".join(f"\n  last seen: {name} = {_short(value)}" for name, value in values.items())


def _short(value: object) -> str:
    text = repr(value)
    half = _CHARACTERS_MAX // 2
    return text if len(text) <= _CHARACTERS_MAX else f"{text[:half]} … {text[-half:]}"
