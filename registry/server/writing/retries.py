"""The step that starts a write again if another one has made its checks outdated."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from registry.server.writing.steps import Proceed, Write, WriteStep
from registry.state.acl.rechecked import OVERTAKEN
from registry.state.base import Command

#: How often a command is checked and proposed while other writes keep overtaking it.
_ATTEMPTS: Final = range(3)


def retry_step(commands: Iterable[type[Command]]) -> WriteStep:
    """Covers those of `commands` whose permissions depend on the state."""
    kinds = tuple(kind for kind in commands if kind.is_contested)
    return WriteStep("retry", kinds, _retry)


async def _retry(write: Write, proceed: Proceed) -> Any:
    for _ in _ATTEMPTS:
        if (result := await proceed(write)) is not OVERTAKEN:
            break
    return result
