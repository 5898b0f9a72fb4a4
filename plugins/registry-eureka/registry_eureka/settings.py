"""The settings below `plugins.settings.eureka`."""

from __future__ import annotations

from fnmatch import fnmatchcase

import msgspec

#: The servers' own service, which is no application.
SERVERS = "consul"


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    #: Patterns for the services that Eureka's clients can see and register, such as "shop-*".
    services: tuple[str, ...]

    def covers(self, name: str) -> bool:
        """Whether a pattern matches this name, which is in lower case."""
        return name != SERVERS and any(fnmatchcase(name, each.lower()) for each in self.services)
