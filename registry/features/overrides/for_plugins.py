"""`api.overrides`: overrides for plugins."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from registry.agent.api.actor import Actor
from registry.errors import CommandRefused
from registry.features.overrides.endpoints import PATH
from registry.features.overrides.state import Outcome, ReadOverrides, SetOverride, validate_write
from registry.plugin_api import Read
from registry.values.overrides import Override, Target


@dataclass(frozen=True, slots=True)
class AgentOverrides:
    """Implements `registry.plugin_api.Overrides`."""

    _actor: Actor

    def get(self, target: Target) -> Read[Override | None]:
        query = ReadOverrides(target=target)
        return self._actor.read(query, self._reach, lambda rows: rows[0].override if rows else None)

    def list(self, service: str = "") -> Read[Sequence[Override]]:
        query = ReadOverrides(service=service)
        return self._actor.read(query, self._reach, lambda rows: [each.override for each in rows])

    async def put(self, override: Override, *, force: bool = False, cas: int | None = None) -> bool:
        actor, command = self._actor, SetOverride(override=override, force=force, cas=cas)
        self._reach()
        old = None if override.target.service else await self.get(override.target)
        with actor.explaining_denials():
            validate_write(actor.declared(), override, old)
        outcome: Outcome = command.visible(actor.declared(), await actor.write(command))
        if refused := outcome.refusal:
            raise CommandRefused(refused.reason, refused.kind)
        return outcome.written

    async def delete(self, target: Target, *, cas: int | None = None) -> bool:
        return await self.put(Override(target=target), cas=cas)

    def _reach(self) -> None:
        self._actor.reaches("path", PATH)
