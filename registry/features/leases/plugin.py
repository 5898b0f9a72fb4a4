"""Adds leases: their state, their endpoints, the leader's timers and the agent's sync step."""

from collections.abc import Callable
from types import ModuleType
from typing import TYPE_CHECKING

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.http.extensions import HttpExtension, HttpParts, http_hook
from registry.server.extensions import ServerExtension, ServerParts, server_hook
from registry.state.extensions import state_hook

if TYPE_CHECKING:
    from registry.agent.api.actor import Actor
    from registry.agent.facade import AgentFacade
    from registry.agent.local.anti_entropy import SyncStep
    from registry.plugin_api import Leases


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.leases import state

    return [state]


@server_hook
def registry_server(server: ServerParts) -> ServerExtension:
    from registry.agent.clock import LoopClock
    from registry.features.leases.calls import HistoryCall
    from registry.features.leases.leader import LeaseKeeper
    from registry.features.leases.state import RENEWAL
    from registry.server.writes.steps import WriteStep

    keeper = LeaseKeeper(server.state, server.consensus, LoopClock())
    return ServerExtension(
        calls={HistoryCall: keeper.history},
        preparations=[WriteStep(RENEWAL.name, RENEWAL.commands, keeper.renew)],
        essential_tasks=[keeper.run],
    )


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    return AgentExtension(sync_steps=[_sync_step], leases=_leases)


def _sync_step(agent: Callable[[], AgentFacade]) -> SyncStep:
    from registry.features.leases.relay import RestoreLeases

    return RestoreLeases(agent)


def _leases(actor: Actor) -> Leases:
    from registry.features.leases.for_plugins import AgentLeases

    return AgentLeases(actor)


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.leases.endpoints import routes

    return HttpExtension(routes=[routes])
