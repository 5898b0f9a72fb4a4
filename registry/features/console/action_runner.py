"""Executes actions: requests that an operator made for this agent on another agent.

Only the agent itself can remove its services permanently or start their maintenance. The web UI of
another agent therefore stores an action on the servers (`state.agent_actions`). This agent reads
its actions before each full sync; gossip hints at a new action, which starts a full sync soon.
Any member can send a hint, but only actions on the servers are executed.

This module also tells the servers the source of each service: a file or an HTTP client.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Final

from registry.agent.local.state import LocalState
from registry.agent.protocols import Backend
from registry.agent.records import FROM_FILE
from registry.errors import NotFound, RegistryError
from registry.features.console.state.agent_actions import (
    BEGIN_MAINTENANCE,
    END_MAINTENANCE,
    FILE,
    HTTP,
    REMOVE,
    ActionsOfNode,
    AgentAction,
    FinishActions,
    PendingActions,
    RegistrationSource,
    ReportSources,
)
from registry.state.base import ReadOptions

logger = logging.getLogger("registry.agent")

#: Limit of services whose source is stored: as many as fit into one write.
SOURCES_MAX: Final = 2000


class ActionRunner:
    """Executes the actions for one agent. It is a `SyncStep`.

    `files` returns the name of the file that defines each service, by service id.
    """

    def __init__(
        self, local: LocalState, backend: Backend, files: Callable[[], Mapping[str, str]]
    ) -> None:
        self._local = local
        self._backend = backend
        self._node = local.node_name
        self._options = ReadOptions(datacenter=local.config.datacenter)
        self._files = files
        self._stored_sources: dict[str, RegistrationSource] | None = None

    async def before_sync(self) -> None:
        """Execute all actions and remove them from the servers.

        This comes first, so that the sync does not register a removed service again.
        """
        found = await self._backend.read(ActionsOfNode(node=self._node), self._options)
        standing: PendingActions = found.value
        self._stored_sources = standing.sources
        done = [action.modify_index for action in standing.actions if await self._execute(action)]
        if done:
            await self._backend.write(FinishActions(node=self._node, indexes=tuple(done)))

    async def _execute(self, action: AgentAction) -> bool:
        """Execute one action. Returns False if it must be retried."""
        where = action.service_id or "(node)"
        try:
            await self._apply(action)
        except NotFound:
            logger.info("action ignored, service is gone: action=%s service=%s", action.kind, where)
        except RegistryError as error:
            message = "action failed: action=%s service=%s error=%s"
            logger.warning(message, action.kind, where, error)
            return False
        else:
            logger.info("action executed: action=%s service=%s", action.kind, where)
        return True

    async def _apply(self, action: AgentAction) -> None:
        local, service_id = self._local, action.service_id
        if action.kind == BEGIN_MAINTENANCE:
            await local.enter_maintenance(service_id, action.reason)
        elif action.kind == END_MAINTENANCE:
            await local.leave_maintenance(service_id)
        elif action.kind == REMOVE and service_id:
            await local.remove_service(service_id)
        else:
            logger.warning("action ignored, unknown kind: action=%s", action.kind)

    async def after_sync(self) -> None:
        """Store the source of each service on the servers, if it changed."""
        sources = self._sources()
        if sources == self._stored_sources:
            return
        if await self._backend.write(ReportSources(node=self._node, services=sources)) is True:
            self._stored_sources = sources

    def _sources(self) -> dict[str, RegistrationSource]:
        files, found = self._files(), dict[str, RegistrationSource]()
        for service_id, service in self._local.services.items():
            if len(found) == SOURCES_MAX:
                break
            if service.source == FROM_FILE:
                found[service_id] = RegistrationSource(FILE, files.get(service_id, ""))
            elif service.client:
                found[service_id] = RegistrationSource(HTTP, service.client)
        return found
