"""The settings of the plugin `spring-config`, and what it shares with `spring-refresh`."""

from __future__ import annotations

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
