"""The pipeline through which the leader passes each write of a client. `write_steps` lists it."""

from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Final

from registry.errors import NotLeader
from registry.server.consensus import Consensus
from registry.server.expiry import SessionExpiry
from registry.server.extensions import ServerExtension, ServerParts
from registry.server.restores import prepare_restore
from registry.server.writes.disabled_features import refusing_steps
from registry.server.writes.new_nodes import wait_for_node
from registry.server.writes.proposals import Proposer
from registry.server.writes.reencryption import reencryption
from registry.server.writes.retries import retry_step
from registry.server.writes.steps import Proceed, Write, WriteStep, preparation
from registry.server.writes.validation import Validation
from registry.state.backup.restore import SwitchState
from registry.state.base import Command, Refused
from registry.state.kv import KeyCommand
from registry.state.machine import SCHEMA
from registry.state.sessions import SessionCreate, SessionRenew

_NO_DRY_RUN: Final = Refused("only plain writes and transactions have a dry run", "bad-request")


def write_steps(
    server: ServerParts,
    features: Sequence[ServerExtension],
    proposer: Proposer,
    sessions: SessionExpiry,
) -> list[WriteStep]:
    """The steps of a client's write, in their order. `Proposer.finish` then puts it into the log.

    No plugin or feature sees a write before it is authorized.
    """
    machine = server.state.machine
    restore = partial(prepare_restore, machine, require_level=proposer.require_level)
    guards = [step for each in features for step in each.guards]
    preparations = [
        preparation("prepare restore", SwitchState, restore),
        reencryption(server.state, server.secrets),
        *(step for each in features for step in each.preparations),
    ]
    prepared = tuple(kind for step in preparations for kind in step.commands)
    node_name = server.settings.facts.node_name
    missing = refusing_steps(SCHEMA.needed_steps, [*guards, *preparations], node_name)
    validation = Validation(
        validators=lambda: server.plugins().validators, authorize=server.authorize
    )
    for_node = partial(wait_for_node, machine, server.members.pool)
    return [
        retry_step(SCHEMA.commands),
        server.authorize,
        WriteStep("check level", prepared, proposer.check_level),
        *missing,
        WriteStep("validate", (KeyCommand,), validation.run),
        *guards,
        *preparations,
        WriteStep("wait for the node", (SessionCreate,), for_node),
        WriteStep("renew in memory", (SessionRenew,), sessions.renew),
    ]


class WritePipeline:
    """Runs each write through the steps that cover its command, and then through `last`."""

    def __init__(self, consensus: Consensus, steps: Sequence[WriteStep], last: Proceed) -> None:
        self._consensus = consensus
        self._steps = steps
        self._last = last
        self._chains: dict[type[Command], Proceed] = {}

    def write[T](self, command: Command[T], token: str) -> Awaitable[T | Refused]:
        """Return the result of the command. Raises `NotLeader` unless this server leads."""
        if not self._consensus.is_leader:
            raise NotLeader(self._consensus.leader_id)
        is_dry_run = command.origin is not None and command.origin.is_dry_run
        if is_dry_run and not command.has_dry_run:
            return _ready(_NO_DRY_RUN)
        kind = type(command)
        return (self._chains.get(kind) or self._chain(kind))(Write(command, token, is_dry_run))

    def _chain(self, kind: type[Command]) -> Proceed:
        proceed = self._last
        for step in reversed(self._steps):
            if issubclass(kind, step.commands):
                proceed = _before(step, proceed)
        self._chains[kind] = proceed
        return proceed


def _before(step: WriteStep, proceed: Proceed) -> Proceed:
    run = step.run
    return lambda write: run(write, proceed)


async def _ready(result: Refused) -> Refused:
    return result
