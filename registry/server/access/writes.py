"""The gate for commands. Only the leader decides, because only its state is certainly current."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, get_args

from msgspec.structs import replace

from registry.errors import NotLeader
from registry.server.validation import plugin_refusal
from registry.state.access.rechecked import OVERTAKEN, CheckedRights, Contested
from registry.state.base import Command, ReadOptions
from registry.state.txn import Txn, TxnOutcome, carries_secret

if TYPE_CHECKING:
    from registry.server.access.gate import Gate
    from registry.server.server import Server

#: How often a command is checked and proposed while other writes keep changing the owners.
_ATTEMPTS: Final = range(3)

_CONTESTED: Final = frozenset(get_args(Contested))


async def propose_checked(server: Server, gate: Gate, command: Command, token: str) -> Any:
    """Propose a command if the token allows it. Raises `PermissionDenied`, `NotLeader`."""
    driver, reader = server.driver, server.machine.reader
    if not driver.try_lease_read():
        if not driver.is_leader:
            raise NotLeader(driver.leader_id)
        await server.reads.admit(ReadOptions())  # a new leader may not have applied a revocation
    if server.secondary is not None and server.secondary.is_for_primary(command):
        return await server.secondary.primary.write(command, token)
    if gate.prepare is not None:
        await gate.prepare(token, command.ignores_token)
    clearance = gate.clearance(token, command.ignores_token)
    rights, sent = clearance.rights, command.origin
    command = replace(
        command, origin=replace(sent, accessor=rights.accessor) if sent else clearance.origin
    )
    if server.validators:
        command.authorize(rights, reader)  # a plugin must not see or answer a denied write
        secret_keys = gate.secrets.secret_keys(command)
        if refused := await plugin_refusal(server.validators, command, secret_keys):
            return refused
        rights = gate.clearance(token, command.ignores_token).rights
    secrets = gate.secrets
    for _ in _ATTEMPTS:
        checked = CheckedRights(rights) if type(command) in _CONTESTED else None
        command.authorize(checked or rights, reader)
        # A command that needs no right now may need one in `apply`, unless it only writes keys.
        writes = checked.writes if checked else None
        if not writes and type(command) is Txn:
            writes = None
        if (secrets.is_needed or carries_secret(command)) and secrets.secret_keys(command):
            result = await secrets.propose(command, rights, partial(server.propose, checked=writes))
        else:
            result = await server.propose(command, writes)
        if result is not OVERTAKEN:
            break
    result = command.visible(rights, result)
    if secrets.is_needed and isinstance(result, TxnOutcome):
        return await secrets.shown_outcome(result, rights)
    return result
