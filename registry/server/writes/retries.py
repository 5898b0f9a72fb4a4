"""The step that retries a write if a concurrent write has invalidated its permission check."""

from collections.abc import Iterable
from typing import Any, Final

from registry.server.writes.steps import Proceed, Write, WriteStep
from registry.state.acl.rechecked import OVERTAKEN
from registry.state.base import Command

#: The attempts that a command gets if concurrent writes keep invalidating its permission check.
_ATTEMPTS: Final = range(3)


def retry_step(commands: Iterable[type[Command]]) -> WriteStep:
    """Return the retry step for the `commands` whose permissions depend on the state."""
    kinds = tuple(kind for kind in commands if kind.is_contested)
    return WriteStep("retry", kinds, _retry)


async def _retry(write: Write, proceed: Proceed) -> Any:
    for _ in _ATTEMPTS:
        if (result := await proceed(write)) is not OVERTAKEN:
            break
    return result
