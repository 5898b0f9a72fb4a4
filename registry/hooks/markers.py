"""The markers of hooks and their implementations, and the permissions that a client can need."""

from __future__ import annotations

from typing import Literal

import pluggy

PROJECT = "registry"

hookspec = pluggy.HookspecMarker(PROJECT)

#: Marks a function as the implementation of the hook with the same name.
hookimpl = pluggy.HookimplMarker(PROJECT)

#: The permission that a route or panel needs while access control is on: resource, name and access,
#: such as `("operator", "", "read")`. The name may be a placeholder. "{node}" is the agent's node.
#: "{argument}" is the first parameter in a route's path, the path below a mount, or the subject of
#: a panel. With "{each}", the agent only rejects unknown tokens, and your code must check the
#: request's permissions for each object.
RequiredPermission = tuple[
    Literal[
        "key", "service", "node", "session", "event", "query", "agent", "operator", "keyring", "acl"
    ],
    str,
    Literal["read", "list", "write"],
]

#: The default permission, so that a plugin that ignores access control exposes nothing.
MANAGEMENT_ONLY: RequiredPermission = ("acl", "", "write")
