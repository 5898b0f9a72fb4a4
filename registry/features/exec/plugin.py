"""Runs remote jobs on an agent whose configuration allows them."""

from __future__ import annotations

from collections.abc import Coroutine, Iterator
from typing import TYPE_CHECKING

from registry.hooks import hookimpl

if TYPE_CHECKING:
    from registry.agent.facade import AgentFacade


@hookimpl
def registry_agent_tasks(agent: AgentFacade) -> Iterator[Coroutine[None, None, None]]:
    if not agent.config.disable_remote_exec:
        from registry.features.exec.jobs import RemoteExec

        yield RemoteExec(agent).run()
