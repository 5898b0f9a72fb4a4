"""Calls about other datacenters."""

from typing import override

import msgspec

from registry.calls.base import Call, encode
from registry.state.acl.declarations import any_token, needs
from registry.state.catalog.coordinates import NodeCoordinate
from registry.values.fields.levels import NO_NEED, Need


class DatacenterServers(msgspec.Struct, frozen=True, array_like=True):
    """A datacenter and the network coordinates of its servers in the WAN pool."""

    name: str
    servers: tuple[NodeCoordinate, ...]


class DatacentersCall(Call[list[DatacenterServers]], frozen=True, array_like=True):
    """Asks for the datacenters that a server knows, nearest first; empty without a WAN pool."""

    rpc_name = "Catalog.ListDatacenters"
    method = "datacenters"
    authorize = any_token
    ignores_token = True


class RelayCall(Call[bytes], frozen=True, array_like=True):
    """A call that a server forwards to a server of another datacenter. Raises `NoPath`.

    `waits_ms` is how long the call itself may take there. If `repeatable` is false, the call is not
    sent to a second server when the first answer is lost.
    """

    method = "relay"
    authorize = any_token  # the other datacenter checks the token in `content`
    ignores_token = True

    datacenter: str
    relayed: str  # the method of the call itself
    content: bytes
    repeatable: bool
    waits_ms: int = 0
    #: The feature level that the relayed call needs. The relaying server must have it too, because
    #: an older server might not check it.
    need: Need = NO_NEED

    @property
    @override
    def takes_s(self) -> float:
        return self.waits_ms / 1000

    @override
    def body(self) -> bytes:
        return encode(self if self.need != NO_NEED else msgspec.structs.astuple(self)[:-1])


class FireCall(Call[None], frozen=True, array_like=True):
    """A user event for all agents of the server's datacenter. `payload` is encoded as in gossip."""

    rpc_name = "Internal.EventFire"
    is_write = True
    method = "fire"
    authorize = needs("event", "write", "name")
    repeatable = False

    name: str
    payload: bytes
