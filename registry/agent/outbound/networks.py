"""The addresses to which an agent may connect on behalf of others."""

from collections.abc import Iterable
from ipaddress import ip_address, ip_network

from registry.errors import Rejected
from registry.values.catalog import ip_of


class AddressNotAllowed(Rejected):
    """A host has no address in the allowed networks."""


class AllowedNetworks:
    """A list of networks. Raises `ValueError` if one is invalid.

    Loopback and link-local addresses reach the agent's own API and the cloud's metadata service,
    which hands out credentials. So they must be listed explicitly: `0.0.0.0/0` does not include
    them.
    """

    def __init__(self, cidrs: Iterable[str]) -> None:
        self._all = [ip_network(each, strict=False) for each in cidrs]
        self._local = [each for each in self._all if each.is_loopback or each.is_link_local]

    def allows(self, address: str) -> bool:
        if (packed := ip_of(address)) is None or (ip := ip_address(packed)).is_unspecified:
            return False
        networks = self._local if ip.is_loopback or ip.is_link_local else self._all
        return any(ip in each for each in networks)

    def among(self, addresses: list[str]) -> list[str]:
        """Return the allowed addresses of one host. Raises `AddressNotAllowed` if it has none."""
        if allowed := list(filter(self.allows, addresses)):
            return allowed
        raise AddressNotAllowed(f"address not allowed: {addresses[0]}")
