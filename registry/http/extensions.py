"""What a built-in feature can add to the HTTP API."""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

import msgspec

from registry.plugins.features import FeatureHook

if TYPE_CHECKING:  # features import this module before the agent opens its ports
    from registry.agent.facade import AgentFacade
    from registry.config.values import AgentConfig
    from registry.http.api import Routes
    from registry.http.dispatch.mounts import ApiRoute
    from registry.http.dispatch.pipeline import Interceptor, RequestPipeline
    from registry.http.endpoints.stream_topics import Feed
    from registry.plugins import Plugins


class HttpParts(Protocol):
    """The parts of an agent that decide which routes it has. The agent need not be running."""

    @property
    def config(self) -> AgentConfig: ...

    @property
    def plugins(self) -> Plugins: ...


class HttpExtension(msgspec.Struct, frozen=True, kw_only=True):
    """What one feature adds to the HTTP server of one agent."""

    routes: Sequence[Routes] = ()
    #: Each creates a Starlette mount. Plugins cannot add routes below its path.
    mounts: Sequence[Callable[[RequestPipeline], ApiRoute]] = ()
    #: Factories of objects that run around every request. They are created once, not at a reload.
    interceptors: Sequence[Callable[[AgentFacade], Interceptor]] = ()
    #: Further topics of `/v1/stream`, by name.
    feeds: Mapping[str, Feed] = msgspec.field(default_factory=dict)


#: Called when the HTTP server is created, and when a reload changes the plugins in use.
http_hook: FeatureHook[[HttpParts], HttpExtension] = FeatureHook("registry_http")
