"""The step in which the validators of plugins check writes of keys, after the token was checked.

A validator refuses a write by raising `WriteRefused`; the client gets its text and status. Any
other exception is a failure of the plugin, and the validator's `on_failure` decides. Nothing of
this is replicated: the log contains only the accepted writes.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any

import msgspec

from registry.enums import RefusalKind
from registry.errors import Unavailable
from registry.hooks import KvValidator, KvWrite, Origin, WriteRefused
from registry.server.writes.steps import Proceed, Write, WriteStep
from registry.state import base
from registry.state.base import Refused
from registry.state.kv import KeyCommand, KeyWrite

#: The error kind that carries the status of a refusal to the HTTP layer.
_KINDS: dict[int, RefusalKind] = {400: "bad-request", 403: "forbidden"}

DELETE_TREE = "delete-tree"


class Validation(msgspec.Struct, frozen=True, kw_only=True):
    """The write step that passes a command's `key_writes` to the validators, without a lock."""

    #: Returns the current validators, which a reload may change.
    validators: Callable[[], Sequence[KvValidator]]
    #: The step that checks the token. It runs again after the validators, in case of a revocation.
    authorize: WriteStep

    def run(self, write: Write, proceed: Proceed) -> Awaitable[Any]:
        if self.validators():
            return self._validate(write, proceed)
        return proceed(write)

    async def _validate(self, write: Write, proceed: Proceed) -> Any:
        command = write.command
        assert isinstance(command, KeyCommand)
        writes = command.key_writes()
        if writes not in write.validated:
            shown = public_writes(writes, command.origin)
            if refused := await plugin_refusal(self.validators(), shown):
                return refused
            write.validated.append(writes)
        return await self.authorize.run(write, proceed)


async def plugin_refusal(
    validators: Sequence[KvValidator], writes: Sequence[KvWrite]
) -> Refused | None:
    """Return the refusal of the writes of one command, or None if all validators accept them."""
    for validator in validators:
        if any(_concerns(write, validator.prefix) for write in writes):
            try:
                await validator.validate(writes)  # async, because plugin isolation wraps it
            except WriteRefused as refusal:
                return Refused(refusal.text, _KINDS.get(refusal.status, "bad-request"))
            except Unavailable as error:
                # As a result, not as an error: agents would take an error for this server's outage.
                return Refused(str(error), "unavailable")
    return None


def public_writes(
    writes: Iterable[KeyWrite], origin: base.WriteOrigin | None
) -> tuple[KvWrite, ...]:
    """The writes in the form that plugins receive."""
    sender = public_origin(origin)
    return tuple(
        KvWrite(
            verb=each.verb,
            key=each.key.decode("utf-8", "surrogateescape"),
            value=each.value,
            flags=each.flags,
            origin=sender,
        )
        for each in writes
    )


def public_origin(origin: base.WriteOrigin | None) -> Origin | None:
    """The origin of a write in the form that plugins receive."""
    if origin is None or (origin.agent and not origin.accessor):
        return None
    return Origin(origin.client, origin.reason, origin.identity, origin.accessor)


def _concerns(write: KvWrite, prefix: str) -> bool:
    """Whether a write is under the prefix, or deletes a key tree that includes the prefix."""
    if write.verb == DELETE_TREE and prefix.startswith(write.key):
        return True
    return write.key.startswith(prefix)
