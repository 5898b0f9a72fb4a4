"""Adds the backend of the web UI to the state, the server, the agent and the HTTP API."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING

from registry.config.web_ui import serves_ui
from registry.hooks import hookimpl

if TYPE_CHECKING:
    from registry.agent.facade import AgentFacade
    from registry.agent.local.anti_entropy import SyncStep
    from registry.agent.local.state import LocalState
    from registry.agent.protocols import Backend
    from registry.config.values import AgentConfig
    from registry.http.api import Routes
    from registry.http.mounts import ApiRoute
    from registry.http.pipeline import RequestPipeline
    from registry.server.reading.query_cache import QueryCache
    from registry.state.machine import StateMachine
    from registry.state.schema import Schema


@hookimpl
def registry_state(schema: Schema) -> None:
    from registry.features.console.state import (
        agent_actions,
        catalog_search,
        health,
        overview,
        search,
        times,
    )

    schema.add(agent_actions, catalog_search, health, overview, search, times)


@hookimpl
def registry_query_caches(config: AgentConfig, machine: StateMachine) -> Iterator[QueryCache]:
    from registry.features.console.health_cache import NodeHealthCache, ServiceHealthCache
    from registry.features.console.search_cache import SearchCache
    from registry.features.console.summary_cache import SummaryCache
    from registry.runtime.wall_clock import now_ms

    yield SearchCache(machine)
    yield from (ServiceHealthCache(machine, now_ms), NodeHealthCache(machine, now_ms))
    # A development agent starts empty.
    yield SummaryCache(machine, warms_up=config.ui_config.enabled and not config.dev_mode)


@hookimpl
def registry_sync_steps(
    local: LocalState, backend: Backend, service_files: Callable[[], Mapping[str, str]]
) -> Iterator[SyncStep]:
    from registry.features.console.action_runner import ActionRunner

    yield ActionRunner(local, backend, service_files)


@hookimpl
def registry_endpoints(agent: AgentFacade) -> Iterator[Routes]:
    from registry.features.console import panels
    from registry.features.console.endpoints import (
        actions,
        catalog,
        health,
        leader,
        overview,
        search,
    )

    yield from (actions.routes, catalog.routes, overview.routes, search.routes, panels.routes)
    yield from (health.routes, leader.routes)
    if serves_ui(agent.config):
        yield panels.pages_of(agent.config)
    agent.plugins.ui_panels()  # load the panels now instead of during the first page request


@hookimpl
def registry_mounts(pipeline: RequestPipeline) -> Iterator[ApiRoute]:
    if serves_ui(pipeline.agent.config):
        from registry.features.console import files

        yield files.route_of(pipeline)
