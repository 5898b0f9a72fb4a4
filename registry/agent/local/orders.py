"""Executes orders: requests that an operator made for this agent on another agent.

Only the agent itself can remove its services permanently or start their maintenance. The web UI of
another agent therefore stores an order on the servers (`registry.state.catalog.orders`). This agent
reads its orders before each full sync; gossip hints at a new order, which starts a full sync soon.
Any member can send a hint, but only orders on the servers are executed.

This module also tells the servers the source of each service: a file or an HTTP client.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Final

from registry.agent.local.records import FROM_FILE
from registry.agent.local.state import LocalState
from registry.agent.protocols import Backend
from registry.errors import NotFound, RegistryError
from registry.state.base import ReadOptions
from registry.state.catalog.orders import (
    BEGIN_MAINTENANCE,
    END_MAINTENANCE,
    FILE,
    HTTP,
    REMOVE,
    AgentOrders,
    EndOrders,
    Order,
    OrdersOfNode,
    RegistrationSource,
    ReportSources,
)

logger = logging.getLogger("registry.agent")

#: Limit of services whose source is stored: as many as fit into one write.
SOURCES_MAX: Final = 2000


class Orders:
    """Executes the orders for one agent.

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

    async def execute_all(self) -> None:
        """Execute all orders and remove them from the servers. Raises `RegistryError` if none
        answers."""
        found = await self._backend.read(OrdersOfNode(node=self._node), self._options)
        standing: AgentOrders = found.value
        self._stored_sources = standing.sources
        done = [order.modify_index for order in standing.orders if await self._execute(order)]
        if done:
            await self._backend.write(EndOrders(node=self._node, indexes=tuple(done)))

    async def _execute(self, order: Order) -> bool:
        """Execute one order. Returns False if it must be retried."""
        where = order.service_id or "(node)"
        try:
            await self._apply(order)
        except NotFound:
            logger.info("order ignored, service is gone: order=%s service=%s", order.kind, where)
        except RegistryError as problem:
            message = "order failed: order=%s service=%s error=%s"
            logger.warning(message, order.kind, where, problem)
            return False
        else:
            logger.info("order executed: order=%s service=%s", order.kind, where)
        return True

    async def _apply(self, order: Order) -> None:
        local, service_id = self._local, order.service_id
        if order.kind == BEGIN_MAINTENANCE:
            await local.enter_maintenance(service_id, order.reason)
        elif order.kind == END_MAINTENANCE:
            await local.leave_maintenance(service_id)
        elif order.kind == REMOVE and service_id:
            await local.remove_service(service_id)
        else:
            logger.warning("order ignored, unknown kind: order=%s", order.kind)

    async def store_sources(self) -> None:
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
