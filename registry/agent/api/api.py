"""`AgentApi`: all parts of the API for one actor."""

import asyncio
import math
from collections.abc import Callable
from functools import cached_property
from typing import get_args

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.agent.api.actor import Actor
from registry.agent.api.catalog import AgentCatalog, AgentHealth
from registry.agent.api.certificates import AgentCertificates
from registry.agent.api.keys import AgentKeys
from registry.agent.api.local import AgentServices
from registry.agent.api.sessions import AgentSessions
from registry.agent.api.snapshots import AgentSnapshots
from registry.agent.api.store import AgentStore
from registry.agent.extensions import AgentExtension, agent_hook
from registry.agent.facade import AgentFacade
from registry.errors import NotFound, Rejected
from registry.plugin_api import (
    Api,
    Configurations,
    Consistency,
    Drains,
    Leases,
    PluginStore,
    Releases,
    Timeline,
)
from registry.runtime.fairness.call_budget import CallBudget
from registry.state.base import ReadOptions, WriteOrigin


class AgentApi:
    """Implements `registry.plugin_api.Api`."""

    def __init__(self, actor: Actor) -> None:
        self._actor = actor
        self.kv = AgentKeys(actor)
        self.catalog = AgentCatalog(actor)
        self.health = AgentHealth(actor)
        self.agent = AgentServices(actor)
        self.sessions = AgentSessions(actor)
        self.snapshots = AgentSnapshots(actor)
        self.certificates = AgentCertificates(actor)

    @cached_property
    def configurations(self) -> Configurations:
        return self._of_feature(lambda each: each.configurations, "serves no configurations")

    @cached_property
    def releases(self) -> Releases:
        return self._of_feature(lambda each: each.releases, "serves no configurations")

    @cached_property
    def timeline(self) -> Timeline:
        return self._of_feature(lambda each: each.timeline, "has no timeline")

    @cached_property
    def drains(self) -> Drains:
        return self._of_feature(lambda each: each.drains, "does not support drains")

    @cached_property
    def leases(self) -> Leases:
        return self._of_feature(lambda each: each.leases, "does not support leases")

    def _of_feature[T](
        self, part: Callable[[AgentExtension], Callable[[Actor], T] | None], lack: str
    ) -> T:
        agent = self._actor.agent
        for extension in agent.plugins.from_features(agent_hook, agent.config):
            if create := part(extension):
                return create(self._actor)
        raise NotFound(f"this agent {lack}: see its setting plugins.disable")

    def using(
        self,
        *,
        datacenter: str | None = None,
        consistency: Consistency | None = None,
        max_age_s: float | None = None,
        reason: str | None = None,
        token: str | None = None,
    ) -> Api:
        actor = self._actor
        options = actor.options
        origin = actor.origin
        is_cached = actor.is_cached
        if datacenter is not None:
            options = replace(
                options, datacenter=datacenter.lower() or actor.agent.config.datacenter
            )
        if consistency is not None:
            if consistency not in get_args(Consistency):
                raise Rejected(f"unknown consistency {consistency!r}")
            is_cached = consistency == "cached"
            options = replace(
                options, mode="stale" if consistency == "cached" else consistency, max_stale_ms=None
            )
        if max_age_s is not None:
            if not 0 < max_age_s < 1e9:
                raise Rejected(f"max_age_s must be a positive number of seconds, not {max_age_s!r}")
            options = replace(options, max_stale_ms=math.ceil(max_age_s * 1000))
        if reason is not None:
            origin = replace(origin or WriteOrigin(), reason=reason)
        token = actor.token if token is None else token
        return AgentApi(
            replace(actor, options=options, origin=origin, token=token, is_cached=is_cached)
        )

    async def permissions(self) -> Permissions:
        return await self._actor.permissions()


def api_of_plugin(agent: AgentFacade, plugin: str) -> Api:
    """Return the `context.api` of a plugin. Call it on the agent's event loop."""
    return AgentApi(_plugin_actor(agent, plugin))


def store_of_plugin(agent: AgentFacade, plugin: str) -> PluginStore:
    """Return the `context.store` of a plugin. Call it on the agent's event loop."""
    return AgentStore(_plugin_actor(agent, plugin), plugin)


def _plugin_actor(agent: AgentFacade, plugin: str) -> Actor:
    return Actor(
        agent=agent,
        loop=asyncio.get_running_loop(),
        budget=agent.part(CallBudget),
        caller=("plugins", plugin),
        token=None,
        declared=lambda: agent.plugins.declared_permissions(plugin),
        reaches=lambda subject, name: None,  # `block_endpoints` and audits do not apply to plugins
        origin=WriteOrigin(identity=f"plugin:{plugin}"),
        options=ReadOptions(datacenter=agent.config.datacenter),
    )
