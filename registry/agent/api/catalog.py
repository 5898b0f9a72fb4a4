"""Implements `api.catalog` and `api.health` for plugins."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Literal

import msgspec
from msgspec.structs import replace

from registry.acl.filtered_results import Filtered
from registry.agent.api.actor import Actor
from registry.agent.api.arguments import strings
from registry.config.definition_rules import STATUSES
from registry.errors import Rejected
from registry.plugin_api import Read, Result
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.health import AllHealth, ChecksInState, NodeChecks, ServiceHealth
from registry.state.catalog.queries import ListNodes, ListServices, NodeServices
from registry.values.catalog import Check, InstanceHealth, Node, Service, aliases_of


def _require_read(actor: Actor, resource: Literal["node", "service"], name: str = "") -> None:
    """Require read access to the named node or service, or to at least one if `name` is empty."""
    actor.reaches(resource, name)
    if name:
        actor.require(resource, name, "read")
    else:
        actor.require_some(resource)


def require_service_write(actor: Actor, service: Service) -> None:
    """Require write access to each service name whose traffic the instance would receive."""
    for name in (service.name, *aliases_of(service.name, service.meta)):
        actor.require("service", name, "write")
    if destination := (service.proxy or {}).get("DestinationServiceName"):
        actor.require("service", str(destination), "write")


class AgentCatalog(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.Catalog`."""

    _actor: Actor

    def nodes(self, *, node_meta: Mapping[str, str] | None = None) -> Read[Sequence[Node]]:
        query = ListNodes(node_meta=dict(node_meta or {}))
        return self._actor.read(query, partial(_require_read, self._actor, "node"), list)

    def services(self) -> Read[Mapping[str, Sequence[str]]]:
        validate = partial(_require_read, self._actor, "service")
        return self._actor.read(ListServices(), validate, dict)

    def node_services(self, node: str) -> Read[Sequence[Service]]:
        return self._actor.read(
            NodeServices(node=node),
            partial(_require_read, self._actor, "node", node),
            lambda found: [] if found is None else found.services,
        )

    async def register(
        self,
        node: Node,
        service: Service | None = None,
        checks: Sequence[Check] = (),
        *,
        skip_node_update: bool = False,
    ) -> None:
        actor = self._actor
        actor.reaches("path", "/v1/catalog/register")
        # A plugin must always declare node:write. A token needs that right only if the registration
        # changes the node, but only the leader can tell whether it does.
        actor.require("node", node.node, "write")
        if service is not None:
            require_service_write(actor, service)
        for check in checks:
            # the check will appear among the checks of the named service
            if check.service_name and not check.service_id:
                actor.require("service", check.service_name, "write")
        if node.id and not actor.declared().allows_all("node", "write"):
            # If another node has this id, the registration renames that node and drops its
            # services. So require write access to that node too.
            renamed = (await actor.fetch(NodeServices(node=node.id))).value
            if renamed is not None:
                actor.require("node", renamed.node.node, "write")
        await actor.write(
            Register(
                node=node.node,
                id=node.id,
                address=node.address,
                datacenter=node.datacenter or actor.options.datacenter,
                tagged_addresses=node.tagged_addresses,
                node_meta=node.meta,
                locality=node.locality,
                skip_node_update=skip_node_update,
                service=service,
                checks=tuple(checks),
            )
        )

    async def deregister(self, node: str, *, service_id: str = "", check_id: str = "") -> None:
        self._actor.reaches("path", "/v1/catalog/deregister")
        self._actor.require("node", node, "write")
        await self._actor.write(Deregister(node=node, service_id=service_id, check_id=check_id))


class AgentHealth(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.Health`."""

    _actor: Actor

    def service(
        self,
        name: str,
        *,
        passing: bool = False,
        tags: Sequence[str] = (),
        node_meta: Mapping[str, str] | None = None,
    ) -> Read[Sequence[InstanceHealth]]:
        actor = self._actor
        query = ServiceHealth(
            name=name,
            passing_only=passing,
            tags=strings("tags", tags) or None,
            node_meta={**(node_meta or {})},
        )

        def validate() -> None:
            _require_read(actor, "service", name)
            actor.require_some("node")

        instances: Read[Sequence[InstanceHealth]] = actor.read(query, validate, list)

        async def run(index: int, wait_s: float) -> Result[Sequence[InstanceHealth]]:
            result = await instances.fetch(index=index, wait_s=wait_s)
            if not result.value and result.filtered is not Filtered.NO:
                # If the caller may not read the service, raise `PermissionDenied`. An empty list
                # would look as if the service were down.
                with actor.explaining_denials():
                    (await actor.permissions()).validate("service", name, "read")
            return result

        return Read(run)

    def instances(self, *, shared: bool = False) -> Read[Sequence[InstanceHealth]]:
        def validate() -> None:
            _require_read(self._actor, "service")
            self._actor.require_some("node")

        return replace(self._actor, is_shared=shared).read(AllHealth(), validate, lambda rows: rows)

    def node(self, name: str) -> Read[Sequence[Check]]:
        validate = partial(_require_read, self._actor, "node", name)
        return self._actor.read(NodeChecks(node=name), validate, list)

    def checks(self, status: str = "any") -> Read[Sequence[Check]]:
        if status not in (*STATUSES, "any"):
            raise Rejected(f"Invalid check status: {status!r}")

        def validate() -> None:
            self._actor.reaches("path", f"/v1/health/state/{status}")
            self._actor.require_some("node")

        return self._actor.read(ChecksInState(state=status), validate, list)
