"""`api.leases`: leases for plugins."""

import msgspec

from registry.agent.api.actor import Actor
from registry.agent.api.catalog import require_service_write
from registry.errors import InvalidInput
from registry.features.leases.relay import LeaseRelay
from registry.features.leases.state import DeregisterLease, GetLease, RegisterLease, RenewLease
from registry.plugin_api import Status
from registry.values.catalog import Service
from registry.values.leases import REMOVE_AFTER_MS, Lease


class AgentLeases(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.Leases`."""

    _actor: Actor

    async def register(
        self,
        service: Service,
        *,
        ttl_s: float,
        remove_after_s: float = REMOVE_AFTER_MS / 1000,
        status: Status = "passing",
        notes: str = "",
    ) -> None:
        self._actor.reaches("path", "/v1/lease/register")
        self._actor.reaches("path", "/v1/catalog/register")
        require_service_write(self._actor, service)
        lease = Lease(
            service=service,
            ttl_ms=_ms(ttl_s),
            remove_after_ms=_ms(remove_after_s),
            status=status,
            notes=notes,
        )
        await self._hold(RegisterLease(lease=lease, datacenter=self._actor.options.datacenter))

    async def renew(self, name: str, service_id: str) -> Lease | None:
        self._actor.reaches("path", "/v1/lease/renew")
        self._actor.require("service", name, "write")
        return await self._hold(RenewLease(service=name, id=service_id))

    async def get(self, name: str, service_id: str) -> Lease | None:
        self._actor.reaches("service", name)
        self._actor.require("service", name, "write")
        return (await self._actor.fetch(GetLease(service=name, id=service_id))).value

    async def deregister(self, name: str, service_id: str) -> bool:
        actor = self._actor
        actor.reaches("path", "/v1/lease/deregister")
        actor.reaches("path", "/v1/catalog/deregister")
        actor.require("service", name, "write")
        valid = actor.prepared(DeregisterLease(service=name, id=service_id))
        return await actor.run(lambda: self._relay().deregister(actor.target(), valid))

    async def _hold(self, command: RegisterLease | RenewLease) -> Lease | None:
        actor = self._actor
        valid = self._actor.prepared(command)
        return await actor.run(lambda: self._relay().hold(actor.target(), valid))

    def _relay(self) -> LeaseRelay:
        return self._actor.agent.part(LeaseRelay)


def _ms(seconds: float) -> int:
    if not 0 <= seconds < 1e9:
        raise InvalidInput(f"invalid duration of a lease: {seconds!r}")
    return round(seconds * 1000)
