"""Nodes, instances and their health."""

from collections.abc import (
    Mapping,
    Sequence,
)
from typing import Any, Literal, Protocol

from registry.plugin_api.reads import Read
from registry.values.catalog import (
    Check,
    InstanceHealth,
    Node,
    Service,
)
from registry.values.leases import Lease
from registry.values.steering import Drain, Target

#: The status of a check.
Status = Literal["passing", "warning", "critical"]


class Catalog(Protocol):
    """The nodes and services of the datacenter. `Health.service` lists the instances of a service.

    Writes need "write" on the node, and on the service that they register. For a node that runs an
    agent, use `LocalServices` instead: the agent removes records that it does not know from its
    node.
    """

    def nodes(self, *, node_meta: Mapping[str, str] | None = None) -> Read[Sequence[Node]]: ...
    def services(self) -> Read[Mapping[str, Sequence[str]]]:
        """The names of the services, each with the tags of its instances."""
        ...

    def node_services(self, node: str) -> Read[Sequence[Service]]:
        """The instances on a node; empty if there is no such node."""
        ...

    async def register(
        self,
        node: Node,
        service: Service | None = None,
        checks: Sequence[Check] = (),
        *,
        skip_node_update: bool = False,
    ) -> None:
        """Add or replace these records, all or none. `skip_node_update` keeps an existing node.

        For example, a database that runs no agent:

            node = Node(node="db1", address="10.0.0.1")
            check = Check(name="up", service_id="db", status="passing")
            await api.catalog.register(node, Service(name="db", port=5432), [check])
        """
        ...

    async def deregister(self, node: str, *, service_id: str = "", check_id: str = "") -> None:
        """Remove the service if given, else the check if given, else the node."""
        ...


class Health(Protocol):
    """Instances and checks. Each needs "read" on its node and on its service."""

    def service(
        self,
        name: str,
        *,
        passing: bool = False,
        tags: Sequence[str] = (),
        node_meta: Mapping[str, str] | None = None,
    ) -> Read[Sequence[InstanceHealth]]:
        """The instances with all `tags`. Raises `PermissionDenied` without "read" on `name`."""
        ...

    def instances(self, *, shared: bool = False) -> Read[Sequence[InstanceHealth]]:
        """The instances of all services, by service name without regard to case.

        For cached reads, prefer this to reading each name in `catalog.services()`. A new service
        would have no view yet, so its read would fail in an outage. A view holds 8 MiB at most. On
        a client agent, it lags by some seconds while a large catalog keeps changing.

        `shared` returns the view's own rows instead of copies, so never change them. A route then
        gets the same list object until the view changes.
        """
        ...

    def node(self, name: str) -> Read[Sequence[Check]]:
        """The checks of a node and of its services."""
        ...

    def checks(self, status: Status | Literal["any"] = "any") -> Read[Sequence[Check]]: ...


class Drains(Protocol):
    """Drains keep instances out of discovery, whatever is registered.

    A write needs "write" on the target's service. If the target names no service, it needs "write"
    on the node, or for a zone on all nodes.
    """

    def get(self, target: Target) -> Read[Drain | None]: ...
    def list(self, service: str = "") -> Read[Sequence[Drain]]:
        """List the drains. With `service`, leave out the drains of other services."""
        ...

    async def put(self, drain: Drain, *, force: bool = False) -> None:
        """Set the drain of a target. A drain with a label never replaces an operator's drain.

        Without `force`, raises `CommandRefused` if a service would lose its last healthy instance.
        """
        ...

    async def delete(self, target: Target, *, label: str = "") -> None:
        """End the drain of a target. With a `label`, only if the drain has that label."""
        ...


class LocalServices(Protocol):
    """The services of this agent, which runs their checks and writes them to the catalog."""

    async def services(self) -> Sequence[Service]: ...
    async def service(self, service_id: str) -> Service | None:
        """Return one service, or None. Raises `PermissionDenied` if it may not be read."""
        ...

    async def register(self, definition: Mapping[str, Any]) -> None:
        """Add or replace a service with its checks, until it is deregistered or the agent stops.

        `definition` is the body of `/v1/agent/service/register`, such as
        `{"Name": "web", "Port": 80, "Check": {"CheckID": "web-alive", "TTL": "30s"}}`.
        On a server with access control, an alias check needs `using(token=…)` for its reads.
        """
        ...

    async def rerun_transforms(self, service_id: str) -> bool:
        """Run the transforms of a file's service again, on the definition as it was last read.

        The file stays the service's owner, and its checks keep their state. It needs "write" on the
        service. Returns False if no file owns the service. Raises `Rejected` if a transform fails
        or changes the id; the service then stays as it was.
        """
        ...

    async def deregister(self, service_id: str) -> bool:
        """Remove a service and its checks. Returns False if there is none.

        It also removes the service of a `ServiceSource`, until the source lists it again.
        """
        ...

    async def update_ttl(self, check_id: str, status: Status, output: str = "") -> None:
        """Report the status of a TTL check."""
        ...


class Leases(Protocol):
    """Instances without an agent, as in `/v1/lease`. Each call needs "write" on the service."""

    async def register(
        self,
        service: Service,
        *,
        ttl_s: float,
        remove_after_s: float = 60,
        status: Status = "passing",
        notes: str = "",
    ) -> None:
        """Add or replace an instance, which needs an address. If nothing differs, renew it.

        The instance's check has `status` and `notes`. After `ttl_s` without a renewal, the check
        turns critical, and `remove_after_s` later the instance is removed. `lease_check` finds
        that check in a result of `Health`.
        """
        ...

    async def renew(self, name: str, service_id: str) -> Lease | None:
        """Restart the TTL, on any agent. Returns None if the instance must register again."""
        ...

    async def get(self, name: str, service_id: str) -> Lease | None: ...
    async def deregister(self, name: str, service_id: str) -> bool:
        """Remove an instance. Returns False if there is none."""
        ...
