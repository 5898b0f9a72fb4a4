"""The steps that depend on access control: the check of the token, and the encryption of secrets.

Only the leader decides, because only its state is certainly current.
"""

from __future__ import annotations

from collections.abc import Awaitable
from dataclasses import dataclass
from functools import partial
from typing import Any

from msgspec.structs import replace

from registry.errors import SecretUnavailable
from registry.server.acl.authorizer import Authorizer, ResolvedToken
from registry.server.acl.mixed import AclModeCheck
from registry.server.acl.secondary import SecondaryAcl
from registry.server.consensus import Consensus
from registry.server.host import ReplicatedState
from registry.server.peers.fair_calls import continue_in_turn
from registry.server.secrets.keeper import SecretKeeper
from registry.server.writing.steps import Proceed, Write, WriteStep
from registry.state.acl.rechecked import CheckedPermissions
from registry.state.base import Command, ReadOptions, Refused, max_index
from registry.state.kv import SECRETS_INDEX, KeyCommand, holds_secret, plain_over_secret
from registry.state.txn import (
    VALUE_VERBS,
    KvOperation,
    Txn,
    TxnError,
    TxnOutcome,
    carries_secret,
    value_writes,
)


@dataclass(frozen=True, slots=True)
class Authorization:
    """The first step of a server with access control."""

    consensus: Consensus
    state: ReplicatedState
    authorizer: Authorizer
    #: None in the primary datacenter.
    primary: SecondaryAcl | None

    async def run(self, write: Write, proceed: Proceed) -> Any:
        """Pass on what the token allows, and return what it may see. Raises `PermissionDenied`."""
        if not self.consensus.try_lease_read():
            await self.state.admit(ReadOptions())  # a new leader may not have applied a revocation
            await continue_in_turn(write.command)
        command, authorizer = write.command, self.authorizer
        if self.primary is not None and self.primary.is_for_primary(command):
            return await self.primary.write_in_primary(command, write.token)
        if authorizer.needs_preparation(write.token):
            await authorizer.prepare(write.token, command.ignores_token)
        write = self._authorized(write)
        result = command.visible(write.permissions, await proceed(write))
        if authorizer.secrets.is_needed and isinstance(result, TxnOutcome):
            return await authorizer.secrets.revealed_outcome(result, write.permissions)
        return result

    def _authorized(self, write: Write) -> Write:
        resolved = self.authorizer.resolved(write.token, write.command.ignores_token)
        permissions, command = resolved.permissions, _with_origin(write.command, resolved)
        checked = CheckedPermissions(permissions) if command.is_contested else None
        command.authorize(checked or permissions, self.state.machine.reader)
        # A command that needs no permission now may need one in `apply`, unless it only writes
        # keys.
        writes = checked.writes if checked else None
        if not writes and type(command) is Txn:
            writes = None
        return Write(command, write.token, write.is_dry_run, permissions, writes, write.validated)


def _with_origin(command: Command, resolved: ResolvedToken) -> Command:
    """The command with the accessor of its token, whatever accessor the caller has sent."""
    sent, accessor = command.origin, resolved.permissions.accessor
    return replace(command, origin=replace(sent, accessor=accessor) if sent else resolved.origin)


def encryption(secrets: SecretKeeper) -> WriteStep:
    run, denial = partial(encrypt, secrets), partial(_secret_denial, secrets)
    return WriteStep("encrypt", (KeyCommand,), run, denial)


def encrypt(secrets: SecretKeeper, write: Write, proceed: Proceed) -> Awaitable[Any]:
    """Pass on the command with its secrets encrypted. Raises `SecretUnavailable`."""
    command = write.command
    if (secrets.is_needed or carries_secret(command)) and secrets.secret_keys(command):
        return secrets.propose(
            command, write.permissions, lambda sealed: proceed(replace(write, command=sealed))
        )
    return proceed(write)


async def _secret_denial(secrets: SecretKeeper, write: Write) -> Refused | None:
    """What `encrypt` would refuse now."""
    command = write.command
    return secrets.refusal(command, write.permissions) if secrets.secret_keys(command) else None


def admit_without_token(
    others: AclModeCheck, state: ReplicatedState, write: Write, proceed: Proceed
) -> Awaitable[Any]:
    """The first step of a server without access control. It refuses what would need that."""
    if others.enforcing:
        others.validate_open()
    if carries_secret(write.command):
        raise SecretUnavailable("secret values need access control: set acl.enabled")
    if value_writes(write.command) and max_index(state.machine.reader, SECRETS_INDEX):
        return _protect_secrets(state, write, proceed)
    return proceed(write)


async def _protect_secrets(state: ReplicatedState, write: Write, proceed: Proceed) -> Any:
    """Refuse a new value for a secret as `apply` would, before validators and the log have it."""
    await state.admit(ReadOptions())  # a new leader first applies what others wrote
    command, reader = write.command, state.machine.reader
    if not isinstance(command, Txn):
        (only,) = value_writes(command)
        is_refused = only.value and holds_secret(reader, only.key)
        return plain_over_secret(only.key) if is_refused else await proceed(write)
    keys, trees, errors = set[bytes](), list[bytes](), list[TxnError]()  # deleted so far
    for at, op in enumerate(command.operations):
        if not isinstance(op, KvOperation) or op.key in keys or op.key.startswith(tuple(trees)):
            continue
        if op.verb == "delete-tree":
            trees.append(op.key)
        elif op.verb in ("delete", "delete-cas"):
            keys.add(op.key)
        elif op.verb in VALUE_VERBS and op.value and holds_secret(reader, op.key):
            errors.append(TxnError(at, plain_over_secret(op.key).reason))
    return TxnOutcome(errors=tuple(errors)) if errors else await proceed(write)
