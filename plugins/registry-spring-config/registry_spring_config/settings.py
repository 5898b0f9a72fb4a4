"""The settings of the plugins `spring-config` and `spring-refresh`."""

from ipaddress import ip_address, ip_network
from typing import Final

import msgspec

from .ciphers import Key

#: The service metadata key that gives the instance's refresh endpoint.
REFRESH_META: Final = "config-refresh"


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    #: The labels that clients may ask for. Each means the current release.
    labels: tuple[str, ...] = ("main", "master")
    #: The key for the `{cipher}` values of each repository, by the name of the repository.
    keys: dict[str, Key] = {}
    #: The repositories whose `{cipher}` values are served as they are, for clients with the key.
    decrypted_by_clients: tuple[str, ...] = ()


class RefreshSettings(msgspec.Struct, frozen=True, kw_only=True):
    #: The networks, such as "10.1.0.0/16", in which the leader asks instances to refresh.
    networks: tuple[str, ...]

    def __post_init__(self) -> None:
        for each in self.networks:
            ip_network(each)  # raises ValueError

    def covers(self, address: str) -> bool:
        return any(ip_address(address) in ip_network(each) for each in self.networks)
