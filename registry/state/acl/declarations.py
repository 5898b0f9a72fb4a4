"""Short declarations of the permissions that commands, queries and calls need.

    class ListNodes(Query):
        authorize = any_token
        visible = rows_where(may_read_node)

`registry.state.catalog.permissions` has the rules for nodes, services and checks.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from registry.acl.permissions import Decision, Permission, Permissions
from registry.errors import PermissionDenied
from registry.storage.store import Reader


def validate_declared(kind: type, base: type, *methods: str) -> None:
    """Raise `TypeError` if `kind` only inherits one of the methods from `base`."""
    for name in methods:
        if getattr(kind, name) is getattr(base, name):
            raise TypeError(f"{kind.__name__} must declare `{name}`: see {__name__}")


# Declarations of `authorize`


def any_token(self: Any, permissions: Permissions, reader: Reader) -> None:
    """Each known token may ask, also the anonymous one."""


def servers_only(self: Any, permissions: Permissions, reader: Reader) -> None:
    """No token may ask. A server's own tasks do not pass the authorizer."""
    raise PermissionDenied


def needs(resource: str, access: str, field: str = "") -> Callable[..., None]:
    """One permission is needed. `field` is the field with the name, if the resource has names."""

    def authorize(self: Any, permissions: Permissions, reader: Reader) -> None:
        name = getattr(self, field) if field else ""
        # Not `validate`, to save a call in each read.
        if not permissions.allows(resource, name, access):
            text = name if isinstance(name, str) else name.decode("utf-8", "surrogateescape")
            raise PermissionDenied(decision=permissions.explain(Permission(resource, text, access)))

    return authorize


def hides_name(permissions: Permissions, resource: str, name: str) -> bool:
    """Rules respect letter case and the catalog ignores it, so `DB` also asks for `db`."""
    return not all(permissions.would_allow(resource, it, "read") for it in (name, name.lower()))


def validate_stored(permissions: Permissions, resource: str, name: str, access: str) -> None:
    """Like `Permissions.validate`, for a name that comes from the state and not from the caller.

    The error has the name and the rule only if the token may read that name.
    """
    if permissions.enforced.would_allow(resource, name, "read"):
        permissions.validate(resource, name, access)
    elif not permissions.allows(resource, name, access):
        permission = Permission(resource, "<hidden>", access)
        raise PermissionDenied(decision=Decision(permission, False, permissions.accessor, "", ""))


# Declarations of `visible`


def unfiltered(self: Any, permissions: Permissions, value: Any) -> Any:
    """The value needs no filter: `authorize` covers all of it, or the query filters as it reads."""
    return value


def rows_where(may_read: Callable[[Permissions, Any], bool]) -> Callable[..., Any]:
    """The value is a list, of which only the readable rows remain."""

    def visible(self: Any, permissions: Permissions, value: list[Any]) -> list[Any]:
        return [row for row in value if may_read(permissions, row)]

    return visible
