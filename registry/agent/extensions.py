"""What a built-in feature can add to an agent."""

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import TYPE_CHECKING

import msgspec

from registry.plugins.features import FeatureHook

if TYPE_CHECKING:  # features import this module before the agent opens its ports
    from registry.agent.api.actor import Actor
    from registry.agent.caller import Caller
    from registry.agent.facade import AgentFacade
    from registry.agent.local.anti_entropy import SyncStep
    from registry.agent.lookups import InstanceLookup
    from registry.agent.telemetry.server_gauges import MeasureState
    from registry.agent.watches.status import Results
    from registry.config.values import AgentConfig
    from registry.plugin_api import Configurations, Drains, Leases, Releases, Timeline
    from registry.values.catalog import Check
    from registry.values.definitions import WatchDefinition
    from registry.values.telemetry.metric_specs import MetricSpec


class AgentExtension(msgspec.Struct, frozen=True, kw_only=True):
    """What one feature adds to one agent. The agent calls each function when it needs the part."""

    #: Background tasks, started with the front ends. A task that raises is called again.
    tasks: Sequence[Callable[[AgentFacade], Coroutine[None, None, None]]] = ()
    #: Factories of steps that run at each full sync. The argument returns the facade, which does
    #: not exist yet when the factory is called.
    sync_steps: Sequence[Callable[[Callable[[], AgentFacade]], SyncStep]] = ()
    #: Ways for front ends such as DNS to find instances, by the kind of name, such as "query".
    lookups: Mapping[str, InstanceLookup] = msgspec.field(default_factory=dict)
    #: Functions that measure the state. A server runs them when metrics are read after a change.
    state_gauges: Sequence[MeasureState] = ()
    #: The next five fields create the parts of the plugin API that have the same names.
    configurations: Callable[[Actor], Configurations] | None = None
    releases: Callable[[Actor], Releases] | None = None
    drains: Callable[[Actor], Drains] | None = None
    timeline: Callable[[Actor], Timeline] | None = None
    leases: Callable[[Actor], Leases] | None = None
    #: Yields the results of a watch that `reads_configuration`.
    watch_configuration: Callable[[Caller, WatchDefinition], Results] | None = None
    #: Functions that inspect the checks that an API client has written, and return warnings for it.
    check_warnings: Sequence[Callable[[Caller, Sequence[Check]], Awaitable[list[str]]]] = ()
    #: All metrics that the feature can record, for the reference in the manual.
    metrics: Sequence[MetricSpec] = ()


#: Returns a feature's `AgentExtension`. It is called several times, so it must have no side
#: effects.
agent_hook: FeatureHook[[AgentConfig], AgentExtension] = FeatureHook("registry_agent")
