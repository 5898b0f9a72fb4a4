"""What a step of a write is. `registry.server.writes.pipeline` lists the steps, and runs them.

Steps nest like middleware: each step calls the next. So a step can refuse the write, change it,
wait, hold a lock until the write is applied, or change the result.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from registry.acl.filtered_results import tenant_of
from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.state.base import Command, Refused
from registry.state.kv import KeyWrite


class Write(msgspec.Struct, frozen=True):
    """A client's command on its way through the steps. A step passes on a copy to change it."""

    #: A step may replace the command, but only by a command of the same type.
    command: Command
    token: str = ""
    #: If True, the command is applied to a copy of the state, and is not proposed.
    is_dry_run: bool = False
    permissions: Permissions = ALL_PERMISSIONS
    #: False if the command was allowed without any permission to write (`Proposer.finish`).
    has_write_permission: bool = True
    #: The permissions that `apply` checks again (`registry.state.acl.rechecked`), or None.
    checked: set[str] | None = None
    #: The key writes that validators have accepted. Retries share this list, and skip validating
    #: them.
    validated: list[Sequence[KeyWrite]] = msgspec.field(default_factory=list)

    @property
    def tenant(self) -> str:
        """The name of this write's queue in `registry.runtime.sandbox`, by token and client."""
        return tenant_of(self.token, self.command.origin.client if self.command.origin else "")


#: Runs the later steps, and returns the result of the command or a `Refused`.
Proceed = Callable[[Write], Awaitable[Any]]


class WriteStep(msgspec.Struct, frozen=True):
    """One step of the write pipeline. It runs only for commands of the types in `commands`.

    `run(write, proceed)` returns a `Refused`, raises a `RegistryError`, or returns the result of
    `proceed(write)`. It runs on the event loop, and again if the write is retried. While it waits,
    other writes pass and the leadership may end; `proceed` then raises `NotLeader`, and the next
    leader runs all steps again. A step for frequent commands should return the awaitable of
    `proceed` without being a coroutine itself.
    """

    name: str
    commands: tuple[type[Command], ...]
    run: Callable[[Write, Proceed], Awaitable[Any]]


def preparation[C: Command](
    name: str, kind: type[C], prepare: Callable[[C], Awaitable[Command | Refused]]
) -> WriteStep:
    """Return a step that transforms the command with `prepare`, which may also refuse it."""

    async def run(write: Write, proceed: Proceed) -> Any:
        assert isinstance(write.command, kind)
        if isinstance(prepared := await prepare(write.command), Refused):
            return prepared
        return await proceed(replace(write, command=prepared))

    return WriteStep(name, (kind,), run)
