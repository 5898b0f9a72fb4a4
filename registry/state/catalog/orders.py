"""Orders to agents (remove a service, change maintenance), and the sources of an agent's services.

A service belongs to the agent with which it was registered: if it is only deleted from the catalog,
that agent registers it again. So an operator's request is stored here as an order. The agent
executes it when it next compares its services with the catalog, then ends the order. A gossip
message makes it do that immediately. An agent that is down finds the order when it starts again.

    orders      node, service id -> Order            the latest for each instance
    sources     node             -> Sources          reported by the agent

A node has a row in `sources` once its agent has reported them.
"""

from __future__ import annotations

from typing import Final

import msgspec

from registry.acl.rights import Rights
from registry.state.access import (
    has_right,
    unfiltered,
)
from registry.state.access.catalog import (
    may_read_service,
    validate_on_node,
    writes_node,
)
from registry.state.base import Command, Query, Transaction, max_index
from registry.state.catalog.records import fold, get_node, get_service
from registry.state.tables import Table
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.bounds import Unsigned

#: The kinds of orders.
REMOVE: Final = "remove"
BEGIN_MAINTENANCE: Final = "begin-maintenance"
END_MAINTENANCE: Final = "end-maintenance"

#: An order expires after this time, the same after which the gossip pool forgets a failed node.
ORDER_TTL_MS: Final = 72 * 3600 * 1000

#: The kinds of sources.
FILE: Final = "file"
HTTP: Final = "http"

_INDEX = "orders"


class Order(msgspec.Struct, frozen=True, kw_only=True):
    """An order for a service, or for the node if `service_id` is "".

    Agents ignore unknown kinds.
    """

    node: str
    service_id: str = ""
    kind: str
    reason: str = ""
    due_ms: int = 0
    modify_index: int = 0


class RegistrationSource(msgspec.Struct, frozen=True, array_like=True):
    """`FILE` with the path of the file, or `HTTP` with the address of the client."""

    kind: str
    detail: str = ""


class Sources(msgspec.Struct, frozen=True, kw_only=True):
    """The sources of an agent's services, by service id. A missing service was registered over HTTP
    from the agent's own machine."""

    node: str
    services: dict[str, RegistrationSource]
    modify_index: int = 0


ORDERS: Final = Table("orders", Order)
SOURCES: Final = Table("sources", Sources)


def orders_topic(node: str) -> Topic:
    return ("orders", fold(node))


def _mark_changed(tx: Transaction, node: str) -> None:
    tx.mark_changed(_INDEX, orders_topic(node))


def store_order(tx: Transaction, node: str, service_id: str, kind: str, reason: str) -> None:
    """Store an order (`commands.GiveOrder`), and delete the expired ones."""
    for order in list(ORDERS.scan(tx)):
        if order.due_ms <= tx.now_ms:
            _delete_order(tx, order)
    order = Order(
        node=node,
        service_id=service_id,
        kind=kind,
        reason=reason,
        due_ms=tx.now_ms + ORDER_TTL_MS,
        modify_index=tx.index,
    )
    ORDERS.put(tx, order, fold(node), service_id)
    _mark_changed(tx, node)


def _delete_order(tx: Transaction, order: Order) -> None:
    ORDERS.delete(tx, fold(order.node), order.service_id)
    _mark_changed(tx, order.node)


class EndOrders(Command, tag="order-end", frozen=True, kw_only=True):
    """Delete the orders with these indexes, which the agent has executed. Returns True."""

    node: str
    indexes: tuple[Unsigned, ...]

    has_size_limits = False
    authorize = writes_node

    def apply(self, tx: Transaction) -> bool:
        for order in list(ORDERS.scan(tx, fold(self.node))):
            if order.modify_index in self.indexes:
                _delete_order(tx, order)
        return True


class ReportSources(Command, tag="sources-tell", frozen=True, kw_only=True):
    """Store the sources of an agent's services. Returns False if its node is not in the catalog."""

    node: str
    services: dict[str, RegistrationSource]

    has_size_limits = False
    authorize = writes_node

    def apply(self, tx: Transaction) -> bool:
        if get_node(tx, self.node) is None:
            return False
        sources = Sources(node=self.node, services=self.services, modify_index=tx.index)
        SOURCES.put(tx, sources, fold(self.node))
        _mark_changed(tx, self.node)
        return True


def delete_sources(tx: Transaction, node: str) -> None:
    """Delete the sources of a removed node. Its orders stay, because the node may return."""
    if SOURCES.get(tx, fold(node)) is not None:
        SOURCES.delete(tx, fold(node))
        _mark_changed(tx, node)


class AgentOrders(msgspec.Struct, frozen=True, kw_only=True):
    """The open orders for an agent, and the sources that it reported. `sources` None means that the
    agent does not support orders."""

    orders: tuple[Order, ...] = ()
    sources: dict[str, RegistrationSource] | None = None


class OrdersOfNode(Query, tag="orders-of-node", frozen=True, kw_only=True):
    """The orders and sources of a node's agent: `AgentOrders`."""

    node: str

    visible = unfiltered

    def authorize(self, rights: Rights, reader: Reader) -> None:
        validate_on_node(rights, reader, "node", self.node, "read")

    def run_as(self, rights: Rights, reader: Reader) -> tuple[int, AgentOrders]:
        """The node's agent, which has write on the node, sees all. Others see their services."""
        index, found = self.run(reader)
        is_agent = has_right(rights, "node", self.node, "write")
        if is_agent or rights.allows_all("service", "read"):
            return index, found

        def may_read(service_id: str) -> bool:
            if (service := get_service(reader, self.node, service_id)) is None:
                return not service_id or rights.allows("node", self.node, "write")
            return may_read_service(rights, service)

        orders = tuple(order for order in found.orders if may_read(order.service_id))
        sources = found.sources and {
            key: each for key, each in found.sources.items() if may_read(key)
        }
        return index, AgentOrders(orders=orders, sources=sources)

    def run(self, reader: Reader) -> tuple[int, AgentOrders]:
        sources = SOURCES.get(reader, fold(self.node))
        standing = AgentOrders(
            orders=tuple(ORDERS.scan(reader, fold(self.node))),
            sources=None if sources is None else sources.services,
        )
        return max_index(reader, _INDEX), standing

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (orders_topic(self.node),)
