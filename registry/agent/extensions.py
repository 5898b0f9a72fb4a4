"""What a built-in feature can add to an agent."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import TYPE_CHECKING

import msgspec

from registry.plugins.features import FeatureHook

if TYPE_CHECKING:  # features import this module before the agent opens its ports
    from registry.agent.api.actor import Actor
    from registry.agent.facade import AgentFacade
    from registry.agent.local.anti_entropy import SyncStep
    from registry.agent.lookups import InstanceLookup
    from registry.agent.telemetry.server_gauges import MeasureState
    from registry.config.values import AgentConfig
    from registry.plugin_api import Configurations, Drains, Leases, Releases, Timeline
    from registry.server.reading.query_cache import QueryCache
    from registry.state.machine import StateMachine
    from registry.values.catalog import Check
    from registry.values.metric_specs import MetricSpec


class AgentExtension(msgspec.Struct, frozen=True, kw_only=True):
    """What one feature adds to one agent. The agent calls each function when it needs the part."""

    #: Each runs from the start of the front ends until the agent stops. A failure ends the agent.
    tasks: Sequence[Callable[[AgentFacade], Coroutine[None, None, None]]] = ()
    #: Each creates work for every full sync. Its argument returns the facade, which exists by then.
    sync_steps: Sequence[Callable[[Callable[[], AgentFacade]], SyncStep]] = ()
    #: For front ends such as DNS, by the kind of name, such as "query".
    lookups: Mapping[str, InstanceLookup] = msgspec.field(default_factory=dict)
    #: Each creates a cache for the agent's server. A server needs them before its `server_hook`.
    query_caches: Sequence[Callable[[StateMachine], QueryCache]] = ()
    #: They run on a server when its metrics are read and the state has changed.
    state_gauges: Sequence[MeasureState] = ()
    #: Creates `api.configurations` for a plugin, or for the client of its route.
    configurations: Callable[[Actor], Configurations] | None = None
    #: The same for `api.releases`.
    releases: Callable[[Actor], Releases] | None = None
    #: The same for `api.drains`.
    drains: Callable[[Actor], Drains] | None = None
    #: The same for `api.timeline`.
    timeline: Callable[[Actor], Timeline] | None = None
    #: The same for `api.leases`.
    leases: Callable[[Actor], Leases] | None = None
    #: Each returns warnings for a client that has written these checks, which have definitions.
    check_warnings: Sequence[Callable[[AgentFacade, Sequence[Check]], Awaitable[list[str]]]] = ()
    #: All metrics that the feature can record, for the reference in the manual.
    metrics: Sequence[MetricSpec] = ()


#: Called by each part of the agent that uses a field, so it must create nothing itself.
agent_hook: FeatureHook[[AgentConfig], AgentExtension] = FeatureHook("registry_agent")
