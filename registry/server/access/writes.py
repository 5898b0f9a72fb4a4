"""The gate for commands. Only the leader decides, because only its state is certainly current."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, get_args

from msgspec.structs import replace

from registry.errors import NotLeader
from registry.server.validation import plugin_refusal
from registry.state.access.rechecked import OVERTAKEN, CheckedRights, Contested
from registry.state.base import Command, ReadOptions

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
    clearance = gate.clearance(token, command.ignores_token)
    rights, sent = clearance.rights, command.origin
    command = replace(
        command, origin=replace(sent, accessor=rights.accessor) if sent else clearance.origin
    )
    if server.validators:
        command.authorize(rights, reader)  # a plugin must not see or answer a denied write
        if refused := await plugin_refusal(server.validators, command):
            return refused
        rights = gate.clearance(token, command.ignores_token).rights
    for _ in _ATTEMPTS:
        checked = CheckedRights(rights) if type(command) in _CONTESTED else None
        command.authorize(checked or rights, reader)
        result = await server.propose(command, checked.writes if checked else None)
        if result is not OVERTAKEN:
            break
    return command.visible(rights, result)
