"""Adds the administration of access control to an agent."""

from __future__ import annotations

from collections.abc import Coroutine, Iterator
from typing import TYPE_CHECKING

from registry.hooks import hookimpl

if TYPE_CHECKING:
    from registry.agent.facade import AgentFacade
    from registry.http.api import Routes
    from registry.server.extensions import ServerExtension, ServerParts
    from registry.state.schema import Schema


@hookimpl
def registry_state(schema: Schema) -> None:
    from registry.features.acl import consul_records
    from registry.features.acl.state import bootstrap, explaining, legacy, login, policies, tokens

    schema.add(bootstrap, explaining, legacy, login, policies, tokens, consul_records)


@hookimpl
def registry_endpoints() -> list[Routes]:
    from registry.features.acl.http import (
        cluster,
        explain,
        legacy,
        login,
        oidc,
        policies,
        rules,
        templates,
        tokens,
    )

    modules = cluster, explain, legacy, login, oidc, policies, rules, templates, tokens
    return [module.routes for module in modules]


@hookimpl
def registry_server(server: ServerParts) -> list[ServerExtension]:
    from registry.features.acl.server import extension

    return [extension(server)]


@hookimpl
def registry_agent_tasks(agent: AgentFacade) -> Iterator[Coroutine[None, None, None]]:
    if agent.used_permissions is not None:
        from registry.features.acl.usage_reports import report_usage

        yield report_usage(agent.used_permissions)
