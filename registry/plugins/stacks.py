"""Finds the line of a plugin's code at which a thread or a task stands."""

import asyncio
import sys
from types import FrameType
from typing import Any

from registry.escapes import escape_bytes

_NO_PLUGINS = sys.stdlib_module_names | {"registry", "pluggy"}


def place_of_thread(frame: FrameType | None) -> str:
    """Return `FILE:LINE` for a thread's innermost frame, or "" if no code of a plugin runs."""
    frames = []
    while frame is not None:
        frames.append(frame)
        frame = frame.f_back
    return _place(frames[::-1])


def place_of_task(task: asyncio.Task[Any]) -> str:
    """Like `place_of_thread`, for a task that awaits something."""
    frames = []
    awaited: Any = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None):
        frames.append(frame)
        awaited = awaited.cr_await
    return _place(frames)


def _place(outermost_first: list[FrameType]) -> str:
    """Choose the plugin's innermost line, because a line of its library tells the author little.

    The plugin is the first package that the agent has called. A file that is not installed takes
    precedence, because a library's decorator or framework may come first.
    """
    frames = [each for each in outermost_first if _package(each) not in _NO_PLUGINS]
    frames = [each for each in frames if "-packages" not in each.f_code.co_filename] or frames
    own = [each for each in frames if _package(each) == _package(frames[0])]
    return escape_bytes(f"{own[-1].f_code.co_filename}:{own[-1].f_lineno}") if own else ""


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]
