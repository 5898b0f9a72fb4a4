"""Actions for agents (remove a service, change maintenance), and the sources of their services.

A service belongs to the agent with which it was registered: if it is only deleted from the catalog,
that agent registers it again. So an operator's request is stored here as an action. The agent
executes it when it next compares its services with the catalog, then deletes it. A gossip message
makes it do that immediately. An agent that is down finds the action when it starts again.

    orders      node, service id -> AgentAction      the latest for each instance
    sources     node             -> Sources          reported by the agent

A node has a row in `sources` once its agent has reported them.
"""

from __future__ import annotations

from typing import Final

import msgspec

from registry.acl.permissions import Permissions
from registry.state.acl.declarations import (
    has_permission,
    unfiltered,
)
from registry.state.base import (
    AgentRequest,
    Command,
    Event,
    Listener,
    Query,
    Refused,
    Transaction,
    max_index,
)
from registry.state.catalog.commands import delete_service
from registry.state.catalog.permissions import (
    may_read_service,
    validate_on_node,
    validate_owner_write,
    writes_node,
)
from registry.state.catalog.records import fold, get_node, get_service
from registry.state.tables import Table
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.bounds import Unsigned

#: The kinds of actions.
REMOVE: Final = "remove"
BEGIN_MAINTENANCE: Final = "begin-maintenance"
END_MAINTENANCE: Final = "end-maintenance"

#: An action expires after this time, the same after which the gossip pool forgets a failed node.
ACTION_TTL_MS: Final = 72 * 3600 * 1000

#: The kinds of sources.
FILE: Final = "file"
HTTP: Final = "http"

_INDEX = "orders"


class AgentAction(msgspec.Struct, frozen=True, kw_only=True):
    """An action for a service, or for the node if `service_id` is "".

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


_REQUESTS: Final = {BEGIN_MAINTENANCE: "requested", END_MAINTENANCE: "end-requested"}

ACTIONS: Final = Table("orders", AgentAction)
SOURCES: Final = Table("sources", Sources)


def actions_topic(node: str) -> Topic:
    return ("orders", fold(node))


def _mark_changed(tx: Transaction, node: str) -> None:
    tx.mark_changed(_INDEX, actions_topic(node))


def _store_action(tx: Transaction, node: str, service_id: str, kind: str, reason: str) -> None:
    """Store an action, and delete the expired ones."""
    for action in list(ACTIONS.scan(tx)):
        if action.due_ms <= tx.now_ms:
            _delete_action(tx, action)
    action = AgentAction(
        node=node,
        service_id=service_id,
        kind=kind,
        reason=reason,
        due_ms=tx.now_ms + ACTION_TTL_MS,
        modify_index=tx.index,
    )
    ACTIONS.put(tx, action, fold(node), service_id)
    _mark_changed(tx, node)


def _delete_action(tx: Transaction, action: AgentAction) -> None:
    ACTIONS.delete(tx, fold(action.node), action.service_id)
    _mark_changed(tx, action.node)


class RequestAction(AgentRequest, tag="order-give", frozen=True, kw_only=True):
    """Store an action for the agent of a node.

    Returns its index, or `Refused` if the node or service does not exist. A service to remove is
    deleted from the catalog immediately.
    """

    service_id: str = ""
    kind: str
    reason: str = ""

    is_contested = True
    has_size_limits = False

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_owner_write(permissions, reader, self.node, self.service_id)

    def apply(self, tx: Transaction) -> int | Refused:
        node = get_node(tx, self.node)
        if node is None:
            return Refused(f"there is no node {self.node}", "not-found")
        service = get_service(tx, self.node, self.service_id) if self.service_id else None
        if self.service_id and service is None:
            reason = f"there is no service with the id {self.service_id} on {node.node}"
            return Refused(reason, "not-found")
        _store_action(tx, node.node, self.service_id, self.kind, self.reason)
        if self.kind == REMOVE:
            delete_service(tx, self.node, self.service_id)
        elif self.kind in _REQUESTS:  # the change itself will have the agent as its author
            name = service.name if service else ""
            action = _REQUESTS[self.kind]
            tx.events.append(
                Event("maintenance", action, "", node.node, name, self.service_id, self.reason)
            )
        return tx.index


class FinishActions(Command, tag="order-end", frozen=True, kw_only=True):
    """Delete the actions with these indexes, which the agent has executed. Returns True."""

    node: str
    indexes: tuple[Unsigned, ...]

    has_size_limits = False
    authorize = writes_node

    def apply(self, tx: Transaction) -> bool:
        for action in list(ACTIONS.scan(tx, fold(self.node))):
            if action.modify_index in self.indexes:
                _delete_action(tx, action)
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


@Listener
def after_command(tx: Transaction) -> None:
    """Delete the sources of removed nodes. Their actions stay, because a node may return."""
    for node in tx.deleted_nodes:
        if SOURCES.get(tx, fold(node)) is not None:
            SOURCES.delete(tx, fold(node))
            _mark_changed(tx, node)


class PendingActions(msgspec.Struct, frozen=True, kw_only=True):
    """The pending actions for an agent, and the sources that it reported. `sources` is None if
    the agent has not reported any."""

    actions: tuple[AgentAction, ...] = ()
    sources: dict[str, RegistrationSource] | None = None


class ActionsOfNode(Query, tag="orders-of-node", frozen=True, kw_only=True):
    """The actions and sources of a node's agent: `PendingActions`."""

    node: str

    visible = unfiltered

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_on_node(permissions, reader, "node", self.node, "read")

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, PendingActions]:
        """The node's agent, which has write on the node, sees all. Others see their services."""
        index, found = self.run(reader)
        is_agent = has_permission(permissions, "node", self.node, "write")
        if is_agent or permissions.allows_all("service", "read"):
            return index, found

        def may_read(service_id: str) -> bool:
            if (service := get_service(reader, self.node, service_id)) is None:
                return not service_id or permissions.allows("node", self.node, "write")
            return may_read_service(permissions, service)

        actions = tuple(action for action in found.actions if may_read(action.service_id))
        sources = found.sources and {
            key: each for key, each in found.sources.items() if may_read(key)
        }
        return index, PendingActions(actions=actions, sources=sources)

    def run(self, reader: Reader) -> tuple[int, PendingActions]:
        sources = SOURCES.get(reader, fold(self.node))
        standing = PendingActions(
            actions=tuple(ACTIONS.scan(reader, fold(self.node))),
            sources=None if sources is None else sources.services,
        )
        return max_index(reader, _INDEX), standing

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (actions_topic(self.node),)
