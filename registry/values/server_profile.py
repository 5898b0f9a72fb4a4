"""What only a server itself knows, as it tells an operator who has asked another one."""

from __future__ import annotations

import msgspec


class ServerProfile(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    name: str
    #: Why the server has not answered, or "".
    error: str = ""
    #: Those that the self-checks compare. A token or a plugin's setting is "set", or missing.
    settings: dict[str, str] = {}
    #: IP address -> seconds since its last call to the server port in the protocol of a plugin.
    callers: dict[str, float] = {}
