"""Puts the audit log around the HTTP requests of an agent with `audit.enabled`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from registry.hooks import hookimpl

if TYPE_CHECKING:
    from registry.agent.facade import AgentFacade
    from registry.http.pipeline import Interceptor


@hookimpl
def registry_http_interceptors(agent: AgentFacade) -> Iterator[Interceptor]:
    if agent.config.audit.enabled:
        from registry.features.audit.log import AuditLog

        yield AuditLog(agent)
