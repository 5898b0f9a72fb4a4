"""The routes of the HTTP API, for commands that run without an agent."""

from typing import NamedTuple

from registry import builtins
from registry.config.values import AgentConfig
from registry.http.app import build_routes, refuse_taken_routes
from registry.http.dispatch.routing import Router
from registry.http.extensions import http_hook
from registry.plugins import Plugins


class _Agent(NamedTuple):
    config: AgentConfig
    plugins: Plugins


def default_routes() -> Router:
    """Return the routes of an agent with the default configuration and without plugins."""
    builtins.register_state()
    agent = _Agent(AgentConfig(), Plugins())
    return build_routes(builtins.from_all_features(http_hook, agent))


def try_routes(plugins: Plugins) -> None:
    """Record an error for each route of a plugin that such an agent would refuse."""
    refuse_taken_routes(plugins, default_routes())
