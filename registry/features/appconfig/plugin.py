"""Adds the config server: its state, its endpoints and the leader's tasks."""

from __future__ import annotations

from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.http.extensions import HttpExtension, http_hook
from registry.plugins.features import former_plugins_hook
from registry.server.extensions import ServerExtension, ServerParts, server_hook
from registry.state.extensions import state_hook

if TYPE_CHECKING:
    from registry.agent.facade import AgentFacade


@former_plugins_hook
def registry_former_plugins() -> dict[str, str]:
    return {
        "appconfig": (
            "it is built in, has no settings, and reads the layers below config/; "
            "see `registry docs config-reference`"
        ),
        "schema": (
            "write the schema of each PREFIX to the key config/_schemas/PREFIX instead; "
            "see `registry docs config-reference`"
        ),
        "history": (
            "the servers now keep versions of the keys below config/; "
            "choose other prefixes and limits with `registry kv versioning`"
        ),
    }


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.appconfig.canaries import commands, evidence
    from registry.features.appconfig.canaries import queries as canary_queries
    from registry.features.appconfig.canaries import storage as canary_storage
    from registry.features.appconfig.layers import needs
    from registry.features.appconfig.layers import state as layers
    from registry.features.appconfig.releases import applications, applying, plans, purging, running
    from registry.features.appconfig.releases import queries as release_queries
    from registry.features.appconfig.releases import storage as release_storage
    from registry.features.appconfig.versions import queries, recording, restoring, storage

    return [
        *(layers, needs),
        *(storage, recording, restoring, queries),
        *(release_storage, applying, purging, release_queries, plans, running),
        *(canary_storage, evidence, commands, canary_queries),
        applications,
    ]


@server_hook
def registry_server(server: ServerParts) -> ServerExtension:
    from registry.features.appconfig.canaries.leader import CanaryJudge
    from registry.features.appconfig.layers.guard import LayerGuard
    from registry.features.appconfig.releases import checking as releases
    from registry.features.appconfig.versions.leader import tidy

    guard = LayerGuard(server.state, server.consensus, server.secret_keys).step()
    judge = CanaryJudge(server.state, guard, server.recorder)
    return ServerExtension(
        guards=[guard],
        preparations=[releases.step(server)],
        leader_tasks=[judge.run, partial(tidy, server.state)],
    )


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    from registry.features.appconfig.metrics import METRICS

    return AgentExtension(metrics=METRICS)


@http_hook
def registry_http(agent: AgentFacade) -> HttpExtension:
    from registry.features.appconfig.layers import endpoints as layers
    from registry.features.appconfig.releases import applications, reporting
    from registry.features.appconfig.releases import endpoints as releases
    from registry.features.appconfig.versions import endpoints as versions

    return HttpExtension(
        routes=[
            layers.create_routes(),
            versions.routes,
            releases.routes,
            applications.routes,
            reporting.create_routes(),
        ]
    )
