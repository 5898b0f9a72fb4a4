"""The markers of hooks and their implementations, and the permissions that a client can need."""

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
#: request's permissions for each object. Any other name with braces is refused.
RequiredPermission = tuple[
    Literal[
        "key", "service", "node", "session", "event", "query", "agent", "operator", "keyring", "acl"
    ],
    str,
    Literal["read", "list", "write"],
]

#: The default permission, so that a plugin that ignores access control exposes nothing.
MANAGEMENT_ONLY: RequiredPermission = ("acl", "", "write")


def validate_placeholder(owner: str, needs: object, *placeholders: str) -> None:
    """Raise `ValueError` if the name in `needs` has braces, and is none of `placeholders`.

    It would be checked literally, and so admit a token that is denied the intended name.
    """
    match needs:
        case (_, str(name), _) if ("{" in name or "}" in name) and name not in placeholders:
            raise ValueError(
                f"{owner}.needs: cannot fill in {name!r}; "
                f"the whole name must be fixed, or one of: {', '.join(placeholders)}"
            )
