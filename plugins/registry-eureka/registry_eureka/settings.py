"""The settings below `plugins.settings.eureka`."""

from fnmatch import fnmatchcase
from typing import Annotated

import msgspec

#: The servers' own service, which is no application.
SERVERS = "consul"


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    #: Patterns for the services that Eureka's clients can see and register, such as "shop-*".
    services: tuple[str, ...]
    #: How long a change stays in the delta. It must exceed the clients' interval between fetches.
    delta_retention_s: Annotated[float, msgspec.Meta(ge=0, le=3600)] = 180

    def covers(self, name: str) -> bool:
        """Whether a pattern in `services` matches `name`, which must be in lower case."""
        # Eureka shows names in upper case, so skip any that would change, like "ß" to "SS".
        if name == SERVERS or name.upper().lower() != name:
            return False
        # The name is also the default virtual address, in which "mine,theirs" is two names.
        if "," in name or name != name.strip():
            return False
        return any(fnmatchcase(name, each.lower()) for each in self.services)
