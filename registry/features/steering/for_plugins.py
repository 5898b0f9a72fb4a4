"""`api.drains`: drains for plugins."""

from collections.abc import Sequence

import msgspec
from msgspec.structs import asdict

from registry.agent.api.actor import Actor
from registry.errors import CommandRefused
from registry.features.steering.endpoints import DRAINS_PATH
from registry.features.steering.state import (
    EndDrain,
    ReadDrains,
    SetDrain,
    TargetCommand,
    validate_write,
)
from registry.plugin_api import Read
from registry.values.steering import Drain, Target


class AgentDrains(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.Drains`."""

    _actor: Actor

    def get(self, target: Target) -> Read[Drain | None]:
        query = ReadDrains(target=target)
        return self._actor.read(query, self._reach, lambda rows: rows[0].drain if rows else None)

    def list(self, service: str = "") -> Read[Sequence[Drain]]:
        query = ReadDrains(service=service)
        return self._actor.read(query, self._reach, lambda rows: [each.drain for each in rows])

    async def put(self, drain: Drain, *, force: bool = False) -> None:
        outcome = await self._write(SetDrain(**asdict(drain), force=force))
        if refused := outcome.refusal:
            raise CommandRefused(refused.reason, refused.kind)

    async def delete(self, target: Target, *, label: str = "") -> None:
        await self._write(EndDrain(target=target, label=label))

    async def _write[T](self, command: TargetCommand[T]) -> T:
        actor = self._actor
        self._reach()
        with actor.explaining_denials():
            validate_write(actor.declared(), command.target)
        visible: T = command.visible(actor.declared(), await actor.write(command))
        return visible

    def _reach(self) -> None:
        self._actor.reaches("path", DRAINS_PATH)
